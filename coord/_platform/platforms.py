"""Refuses the features that Windows lacks, and recognizes the program that Python runs."""

import os
import sys

from coord.errors import Unsupported

#: Whether a member can run in a helper process.
HAS_HELPER_PROCESSES = sys.platform != "win32"
#: Whether `socket.shutdown` wakes another thread that is polling the socket.
SHUTDOWN_WAKES_READER = sys.platform == "linux"
#: Whether a Unix socket is reset only if its peer closed it without reading all data.
RESET_MEANS_UNREAD = sys.platform == "linux"


def require_posix(feature: str, alternative: str) -> None:
    """Raise Unsupported on Windows. Call it before the feature has any effect.

    alternative: a remedy that works on Windows, as a sentence without its full stop.
    """
    if sys.platform == "win32":
        raise Unsupported(
            f"{feature} is not supported on Windows. Nothing was started. {alternative}, or use WSL (Windows "
            "Subsystem for Linux) or a Linux container."
        )


def program_name(path: str) -> str:
    """Return the name of the script or package at `path`, without the suffix of a launcher for Windows."""
    directory, name = os.path.split(path)
    if os.path.splitext(name)[0] == "__main__":  # a launcher is a zip archive with this module
        name = os.path.basename(directory)
    return name.removesuffix(".exe").removesuffix(".EXE").removesuffix("-script.py")


def is_command() -> bool:
    """Return whether this process is starting as the `coord` command."""
    program = next(iter(getattr(sys, "argv", ())), "")
    if program == "-m" and len(sys.orig_argv) > len(sys.argv):  # Python is still importing the module's package
        program = sys.orig_argv[-len(sys.argv)]
    return program_name(program) in ("coord", "coord.cli")


def session_id() -> int | None:
    """Return the process ID of this process's session leader, or None on Windows, which has no such sessions."""
    if sys.platform == "win32":
        return None
    return os.getsid(0)
