"""At the end of the process, stops the nodes and clients that still run, so that nobody waits for their sessions' ttl.

It is a backstop, and no more: nothing runs when a process is killed, or ends by a signal that nobody handles. SIGTERM
is handled for programs that ask for it. Work of elected leaders that is still running keeps its lock until that lapses.

What must not live here: what stopping means.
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
from coord.system.forks import Living

#: Seconds by which it delays the end of the process at most, for all objects together.
_SECONDS = 2.0
#: The same if a member has to leave an elastic group first.
LEAVE_SECONDS = 20.0


class Stops(Protocol):
    def stop(self, timeout: float) -> None: ...


_started: Living[Stops] = Living()
#: The objects that get `LEAVE_SECONDS`.
_leaving: Living[Stops] = Living()
#: The process that registered it: a forked child inherits the registration, and must not stop its parent's objects.
_pid = 0


def mind(one: Stops, *, leaves: bool = False) -> None:
    """Have `one` stopped at the end. The hook is set by the first call: importing changes nothing.

    leaves: it may have to leave an elastic group, and gets more time."""
    global _pid
    if _pid != os.getpid():
        if not _pid:
            atexit.register(_stop_all)
        _pid = os.getpid()
        _started.clear()
        _leaving.clear()
    forget(one)
    (_leaving if leaves else _started).add(one)


def forget(one: Stops) -> None:
    _started.discard(one)
    _leaving.discard(one)


def exit_on_sigterm(wanted: bool) -> None:
    """If that is `wanted`, SIGTERM ends this process as `sys.exit` does from now on: `with` statements end, and what
    still runs is stopped. If the program has a handler of its own, that one decides, and nothing changes.
    ConfigurationError on another thread than the main one, where Python sets no handler."""
    if not wanted:
        return
    if threading.current_thread() is not threading.main_thread():
        raise ConfigurationError(
            "stop_on_sigterm=True: Python sets signal handlers on the main thread only; do this there, or call stop() "
            "from a handler of your own"
        )
    if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        signal.signal(signal.SIGTERM, _exit)


def _exit(number: int, frame: object) -> None:
    # A second signal ends the process at once.
    signal.signal(number, signal.SIG_DFL)
    if _pid != os.getpid():
        # There is nothing to stop, as in a forked child: end as without this handler.
        os.kill(os.getpid(), number)
    # What a shell reports for a process that ended by this signal.
    sys.exit(128 + number)


def _stop_all() -> None:
    if _pid != os.getpid():
        return
    began = clock()
    for objects, seconds in ((_started, _SECONDS), (_leaving, LEAVE_SECONDS)):
        for one in objects.all():
            one.stop(max(0.0, began + seconds - clock()))
