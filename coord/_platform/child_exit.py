"""Detects the exit of a child process, and ties a child's lifetime to its parent's."""

import subprocess
import sys
from collections.abc import Callable

from coord._platform import forks
from coord._platform.posix import os, signal

_PR_SET_PDEATHSIG = 1


def has_ended(process: subprocess.Popen[bytes]) -> bool:
    """Return whether the process has exited. The process is not reaped, so its PID cannot be reused yet."""
    return os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None


def parent_exit_hook(parent: int) -> Callable[[], None] | None:
    """Return a `preexec_fn` that makes Linux kill the child when `parent` exits. Returns None if unsupported."""
    if not sys.platform.startswith("linux"):
        return None
    try:
        with forks.importing("ctypes"):
            import ctypes  # optional in some Python builds

        prctl = ctypes.CDLL(None).prctl
    except ImportError, AttributeError, OSError:
        return None  # the watchdog still kills the command

    def arrange() -> None:
        prctl(_PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0)
        if os.getppid() != parent:
            # The parent exited before the prctl call.
            os.kill(os.getpid(), signal.SIGKILL)

    return arrange
