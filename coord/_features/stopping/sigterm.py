"""Lets the running work finish if SIGTERM arrives during an endless `wait()`, in a program that has no handler for it.

The process still ends by that signal, as it would without coord, so neither `finally` clauses nor exit handlers run.
Raising SystemExit instead would leave the process alive for as long as any other thread runs.
"""

import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache

from coord._features.stopping import exits, procedure
from coord._logs import logs
from coord._platform import forks
from coord._platform.signals import TERMINATION, die_of, set_blocked
from coord._process import server, stop_limits

#: Seconds between two checks for the signal. The handler only records it: under gevent, a handler may run in the hub,
#: which cannot block, or in the greenlet of a job, which an exception would end.
POLL_SECONDS = 0.25

_received: list[int] = []
#: The threads that are forking, and have blocked SIGTERM for that time.
_forking: set[int] = set()


@contextmanager
def stopping_first() -> Iterator[Callable[[], bool] | None]:
    """Defer SIGTERM until the block ends. Then stop all coordinators, and end the process by that signal.

    Yields a function that returns whether the signal has arrived, after which the block must end. Yields None and does
    nothing outside the main thread, or if the signal is handled or ignored.
    """
    if threading.current_thread() is not threading.main_thread() or server.handles_sigterm():
        yield None
        return
    _install_fork_hooks()
    try:
        for number in TERMINATION:
            if signal.getsignal(number) == signal.SIG_DFL:
                with suppress(ValueError):  # a subinterpreter cannot handle signals
                    signal.signal(number, _record)
        yield lambda: bool(_received)
    finally:
        _restore_default()
        if _received:
            _stop_and_die(_received[0])


def _record(number: int, frame: object) -> None:
    _received.append(number)
    _restore_default()  # a second signal terminates the process immediately


def _restore_default() -> None:
    for number in TERMINATION:
        if signal.getsignal(number) is _record:  # another handler may have installed its own
            signal.signal(number, signal.SIG_DFL)


def _stop_and_die(number: int) -> None:
    try:
        # Other threads may work under a lock of the main thread, and the application has had no chance to end them.
        threads = set(threading.enumerate()) - {threading.current_thread()}
        keeps_locks = any(not thread.name.startswith("coord-") for thread in threads)
        procedure.stop_for_exit(exits.running, keeps_locks=keeps_locks)
        logs.flush(stop_limits.FINAL_SECONDS)
        for stream in (sys.stdout, sys.stderr):
            with suppress(AttributeError, OSError, ValueError):  # the stream is missing, broken or closed
                stream.flush()
    finally:
        die_of(number)
        os._exit(128 + number)  # a container's first process is immune to signals that it does not handle


@cache
def _install_fork_hooks() -> None:
    """Give a child the default action, so that `Process.terminate` ends the child of a job."""
    forks.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_reset_in_child)


def _block() -> None:
    # Python discards a signal that a child handles before its fork hooks have run.
    if signal.getsignal(signal.SIGTERM) is _record and set_blocked(signal.SIGTERM, True):
        _forking.add(threading.get_ident())


def _unblock() -> None:
    if threading.get_ident() in _forking:
        _forking.discard(threading.get_ident())
        set_blocked(signal.SIGTERM, False)


def _reset_in_child() -> None:
    _received.clear()
    _restore_default()
    _unblock()
    _forking.clear()
