"""The signals that stop a process, which differ between systems."""

import os
import signal
import subprocess
import sys
from typing import Any

#: Whether a signal can wake a thread that waits for a lock.
SIGNALS_END_WAITS = sys.platform != "win32"


def available(*names: str) -> tuple[signal.Signals, ...]:
    """Return the named signals, except for those that this system lacks."""
    return tuple(getattr(signal, name) for name in names if hasattr(signal, name))


#: A supervisor's requests to stop. Windows cannot deliver SIGTERM to another process, so Ctrl-Break takes its place.
TERMINATION = available("SIGTERM", "SIGBREAK")

#: Arguments for `subprocess.Popen` that keep the terminal's signals, such as Ctrl-C, from the child.
WITHOUT_TERMINAL: dict[str, Any]
if sys.platform == "win32":
    WITHOUT_TERMINAL = {"creationflags": subprocess.CREATE_NO_WINDOW}
else:
    WITHOUT_TERMINAL = {"start_new_session": True}


def set_blocked(number: int, blocked: bool) -> bool:
    """Block or unblock a signal for this thread, and return whether that changed anything. Windows has no such mask."""
    if sys.platform == "win32":
        return False
    before = signal.pthread_sigmask(signal.SIG_BLOCK if blocked else signal.SIG_UNBLOCK, [number])
    return (number in before) != blocked


def die_of(number: int) -> None:
    """End this process as if it had no handler for the signal."""
    if sys.platform == "win32":
        os._exit(128 + number)  # `os.kill` would exit with `number`, and 2 means a usage error
    signal.signal(number, signal.SIG_DFL)
    os.kill(os.getpid(), number)
