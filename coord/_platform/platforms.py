"""Checks that coord can run on this operating system."""

from __future__ import annotations

import sys
from importlib.util import find_spec

from coord.errors import Unsupported


def is_supported() -> bool:
    return sys.platform != "win32" and find_spec("fcntl") is not None


def check_platform() -> None:
    """Raise Unsupported on a system that is not POSIX. Call it before importing a module that needs POSIX."""
    if not is_supported():
        raise Unsupported(
            "coord does not run on Windows. It needs POSIX file locks and Unix sockets. Run it in WSL (Windows "
            "Subsystem for Linux) or in a Linux container."
        )


def is_command() -> bool:
    """Return whether this process is starting as the `coord` command."""
    program = next(iter(getattr(sys, "argv", ())), "")
    if program == "-m" and len(sys.orig_argv) > len(sys.argv):  # Python is still importing the module's package
        program = sys.orig_argv[-len(sys.argv)]
    return program.rpartition("/")[2] in ("coord", "coord.cli")
