"""Stops running nodes and clients at process exit, so that other processes need not wait for their sessions to expire.

This is only a fallback. It does not run if the process is killed or terminated by an unhandled signal. SIGTERM is
handled only if the application opts in. If an elected leader's work is still running, its lock is held until it
expires.
"""

from __future__ import annotations

import atexit
import os
import signal
import sys
import threading
from typing import Protocol

from coord.errors import ConfigurationError
from coord.system.clock import clock
from coord.system.forks import WeakOrderedSet

#: Maximum time in seconds by which process exit is delayed, for all objects combined.
_SECONDS = 2.0
#: The maximum delay if a member has to leave an elastic group first.
LEAVE_SECONDS = 20.0


class Stoppable(Protocol):
    def stop(self, timeout: float) -> None: ...


_started: WeakOrderedSet[Stoppable] = WeakOrderedSet()
#: The objects that get `LEAVE_SECONDS`.
_leaving: WeakOrderedSet[Stoppable] = WeakOrderedSet()
#: The process that registered the hook. A forked child inherits the hook, and must not stop its parent's objects.
_pid = 0


def register(obj: Stoppable, *, leaves: bool = False) -> None:
    """Register an object to be stopped at exit. The first call installs the hook, so importing has no side effects.

    leaves: whether the object may have to leave an elastic group, in which case it gets more time."""
    global _pid
    if _pid != os.getpid():
        if not _pid:
            atexit.register(_stop_all)
        _pid = os.getpid()
        _started.clear()
        _leaving.clear()
    unregister(obj)
    (_leaving if leaves else _started).add(obj)


def unregister(obj: Stoppable) -> None:
    _started.discard(obj)
    _leaving.discard(obj)


def exit_on_sigterm(wanted: bool) -> None:
    """If `wanted` is true, make SIGTERM call `sys.exit`, so that `with` blocks exit and running objects are stopped.

    Does nothing if the application has its own SIGTERM handler. Raises ConfigurationError outside the main thread,
    because Python only allows the main thread to set signal handlers.
    """
    if not wanted:
        return
    if threading.current_thread() is not threading.main_thread():
        raise ConfigurationError(
            "stop_on_sigterm=True requires the main thread, because Python sets signal handlers only there. Make this "
            "call from the main thread, or call stop() from your own signal handler."
        )
    if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        signal.signal(signal.SIGTERM, _exit)


def _exit(number: int, frame: object) -> None:
    # A second signal terminates the process immediately.
    signal.signal(number, signal.SIG_DFL)
    if _pid != os.getpid():
        # There is nothing to stop, for example in a forked child. Terminate as if there were no handler.
        os.kill(os.getpid(), number)
    # Use the exit status that a shell reports for a process killed by this signal.
    sys.exit(128 + number)


def _stop_all() -> None:
    if _pid != os.getpid():
        return
    started = clock()
    for objects, seconds in ((_started, _SECONDS), (_leaving, LEAVE_SECONDS)):
        for obj in objects.all():
            obj.stop(max(0.0, started + seconds - clock()))
