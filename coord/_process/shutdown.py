"""Stops running nodes and clients at process exit, after their work has finished.

Other processes then need not wait for their sessions to expire. Nothing runs if the process is killed or terminated by
an unhandled signal. SIGTERM is handled only if the application opts in, or while it is in `wait()` (see `sigterm`).

An exit has two steps, which share one grace period:

1. Drain: end the background work, before Python closes executors and runs the application's exit handlers.
2. Stop: end the open blocks, release the locks and close. This runs in an ordinary exit handler, but not while Python
   waits for a child process.

coord never runs the application's exit handlers. The drain cannot wait for the application's threads, because they may
be waiting for the main thread to end. If one of the private hooks in `exit_threads` is missing, work finishes without
executors, or a session is left to expire.
"""

from __future__ import annotations

import atexit
import os
import signal
import sys
import threading
import weakref
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from functools import wraps
from typing import ParamSpec, Protocol, TypeVar

from coord._logs.logs import Log
from coord._platform import green_threads
from coord._platform.clock import clock
from coord._platform.forks import WeakOrderedSet
from coord._platform.modules import imported
from coord._platform.signals import TERMINATION, die_of
from coord._process import exit_threads, frameworks, stop_limits, uwsgi
from coord.errors import ConfigurationError

_log = Log("coord.host")
_P = ParamSpec("_P")
_T = TypeVar("_T")

#: Above the priority of all finalizers of `multiprocessing` itself, because the work may need its queues and pools.
_BEFORE_FINALIZERS = 100
_AFTER_CHILDREN = -1


class Stoppable(Protocol):
    def draining(self) -> AbstractContextManager[Callable[[float], None]]:
        """Tell the background work to stop. Yields a function that waits for it. The object stays usable."""

    def begin_finishing(self) -> None:
        """Tell the running work to stop, without blocking."""

    def finish(self, timeout: float) -> None:
        """Wait for the running work."""

    def signal_blocks(self) -> None:
        """Signal the open blocks of locks and refuse new ones, without blocking."""

    def end_blocks(self, timeout: float) -> None:
        """Wait for the open blocks."""

    def keep_held_locks(self, timeout: float) -> None:
        """Make `stop` leave the session open if a lock is still held after `timeout` seconds."""

    def stop(self, timeout: float) -> None: ...


_started: WeakOrderedSet[Stoppable] = WeakOrderedSet()
#: The objects that may have to leave an elastic group, and so get `stop_limits.LEAVE_SECONDS` to stop.
_leaving: WeakOrderedSet[Stoppable] = WeakOrderedSet()
#: The process that registered the hook. A forked child inherits the hook, and must not stop its parent's objects.
_pid = 0
_has_main_ended = False
_precedes_process_pools = False
#: When the first step of the exit started.
_exit_started: float | None = None
#: When the exit started to wait for the work.
_grace_started: float | None = None


def register(obj: Stoppable, *, leaves: bool = False) -> None:
    """Register an object to be stopped at exit. The first call installs the hook, so importing has no side effects.

    leaves: whether the object may have to leave an elastic group, in which case it gets more time."""
    global _pid, _has_main_ended, _exit_started, _grace_started
    if _pid != os.getpid():
        if not _pid:
            _hook_into_exit()
            _warn_if_exit_aborts()
        _pid = os.getpid()
        _has_main_ended = False
        _exit_started = None
        _grace_started = None
        _started.clear()
        _leaving.clear()
        _hook_into_child_exit()
    unregister(obj)
    (_leaving if leaves else _started).add(obj)


def unregister(obj: Stoppable) -> None:
    _started.discard(obj)
    _leaving.discard(obj)


def is_exiting() -> bool:
    """Return whether the main thread has reached the end of the program."""
    return _has_main_ended or not threading.main_thread().is_alive()


def grace_seconds(waited: float = 0.0) -> float:
    """Return how long a stop without a timeout may wait for the work, given how long the exit has already waited.

    waited: the seconds since a plugin started the shutdown.
    """
    if _grace_started is not None:
        waited = max(waited, clock() - _grace_started)
    return stop_limits.grace(waited)


def prepare_for_work() -> None:
    """Let the work that is about to start use process pools during the exit."""
    exit_threads.preload_process_pools()
    precede_process_pools()


def precede_process_pools() -> None:
    """Register the hook again if process pools have been imported, because the newest hook runs first."""
    global _precedes_process_pools
    if _pid and not _precedes_process_pools and exit_threads.has_process_pools():
        exit_threads.before_executors_close(_on_main_ended)
        _precedes_process_pools = True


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
    for number in TERMINATION:
        if signal.getsignal(number) == signal.SIG_DFL:
            signal.signal(number, _exit)


def _exit(number: int, frame: object) -> None:
    # A second signal terminates the process immediately.
    signal.signal(number, signal.SIG_DFL)
    if _pid != os.getpid():
        # There is nothing to stop, for example in a forked child. Terminate as if there were no handler.
        die_of(number)
    # Use the exit status that a shell reports for a process killed by this signal.
    sys.exit(128 + number)


def _hook_into_exit() -> None:
    exit_threads.before_executors_close(_on_main_ended)
    atexit.register(_stop_after_children)
    # The first finalizer registers the handler that deletes each `TemporaryDirectory`. That handler must run after the
    # last job has ended, even if the job started after the drain.
    weakref.finalize(_started, bool).detach()
    atexit.register(_finish_before_finalizers)


def _warn_if_exit_aborts() -> None:
    # Werkzeug closes its socket without stopping the greenlet that polls it, and any wait during the exit resumes that
    # greenlet. Werkzeug offers no way to stop it.
    if frameworks.is_reloaded_werkzeug_server() and green_threads.aborts_on_closed_socket():
        _log.warning(
            "A reload may abort this development server with 'libev: I/O watcher with invalid fd'. This version of "
            "gevent fails on Werkzeug's closed socket while coord stops. Upgrade to gevent 25.8.1 or later."
        )


def _hook_into_child_exit() -> None:
    """Install exit hooks in a child of `multiprocessing` or Celery, which ends with `os._exit` and skips `atexit`."""
    # `is_multiprocessing_child` would miss an orphan, and the child of a fork server.
    if (process := imported("multiprocessing.process")) and process.parent_process():
        exit_threads.at_multiprocessing_exit(_on_main_ended, _BEFORE_FINALIZERS)
        exit_threads.at_multiprocessing_exit(_stop_after_threads, _AFTER_CHILDREN)
    if signals := imported("celery.signals"):
        signals.worker_process_shutdown.connect(_stop_all, weak=False)


def _stop_after_threads() -> None:
    """Stop all objects once the application's threads have ended. Before Python 3.13, finalizers run earlier."""

    def wait_and_stop() -> None:
        while threads := exit_threads.application_threads():
            threads[0].join()
        _stop_all()

    if _running() and not exit_threads.has_application_ended():
        # Not on this thread: an executor's threads end only after the finalizers have returned.
        threading.Thread(target=wait_and_stop, name="coord-exit", daemon=False).start()
    else:
        _stop_all()


def _running() -> list[Stoppable]:
    return _started.all() + _leaving.all() if _pid == os.getpid() else []


def _survives_duplicate_stop(step: Callable[_P, _T]) -> Callable[_P, _T]:
    """Make an idempotent step of the exit start again if a duplicate of the stop signal interrupts it.

    A signal to a process group reaches a worker directly, and again through its master. gunicorn's handler calls
    `sys.exit(0)` each time. A later signal, a KeyboardInterrupt and a failure status still interrupt the step.
    """

    @wraps(step)
    def run(*args: _P.args, **kwargs: _P.kwargs) -> _T:
        global _exit_started
        if _exit_started is None:
            _exit_started = clock()
        deadline = _exit_started + stop_limits.DUPLICATE_SECONDS
        while True:
            try:
                return step(*args, **kwargs)
            except SystemExit as error:
                if error.code not in (0, None) or clock() >= deadline:
                    raise

    return run


def _on_main_ended() -> None:
    """Drain now, unless threads of the application continue and may rely on the work."""
    global _has_main_ended, _grace_started
    if _has_main_ended:
        return
    _has_main_ended = True
    uwsgi.begin_exit()
    try:
        if _running() and _survives_duplicate_stop(exit_threads.has_application_ended)():
            _drain()
        else:
            atexit.register(_drain)  # the newest handler runs first, once those threads have ended
    except BaseException as error:
        # Usually Ctrl-C. If this hook raised, Python would neither close executors nor wait for threads.
        _grace_started = clock() - stop_limits.GRACE_SECONDS
        _log.warning("The exit stopped waiting for running work, because of %r.", error)


def _drain() -> None:
    global _grace_started
    if _grace_started is not None:
        return
    _grace_started = clock()
    _drain_by(_grace_started + stop_limits.GRACE_SECONDS)


@_survives_duplicate_stop
def _drain_by(deadline: float) -> None:
    with ExitStack() as stack:
        for wait in [stack.enter_context(obj.draining()) for obj in _running()]:
            wait(max(0.0, deadline - clock()))


def _finish_before_finalizers() -> None:
    if exit_threads.has_children():
        _drain()  # finishing would also give up a leadership that a child may rely on
    else:
        _finish_all()


@_survives_duplicate_stop
def _finish_all() -> float:
    """Finish all work. Returns when the grace period started."""
    global _grace_started
    deadline = clock() + grace_seconds()
    if _grace_started is None:
        _grace_started = clock()
    for obj in _running():
        obj.begin_finishing()
    for obj in _running():
        obj.finish(max(0.0, deadline - clock()))
    return _grace_started


def _stop_after_children() -> None:
    """Stop all objects once `multiprocessing` has joined the child processes, which may work under their locks."""
    if not (exit_threads.has_children() and exit_threads.at_multiprocessing_exit(_stop_all, _AFTER_CHILDREN)):
        _stop_all()


def stop_before_death() -> None:
    """Stop all objects, although the application's threads continue until the process dies."""
    # Those threads may work under a lock of the main thread, and the application has had no chance to end them.
    threads = set(threading.enumerate()) - {threading.current_thread()}
    _stop_all(keeps_locks=any(not thread.name.startswith("coord-") for thread in threads))


def _stop_all(*, keeps_locks: bool = False, **signal_arguments: object) -> None:
    if not _running():
        return
    deadline = clock() + grace_seconds()
    started = _finish_all()
    _end_blocks_by(deadline)
    if keeps_locks:
        deadline = clock() + stop_limits.RELEASE_SECONDS
        for obj in _running():
            obj.keep_held_locks(max(0.0, deadline - clock()))
    now = clock()
    _stop_by(_started, now + stop_limits.for_closing_at_exit(has_elastic_member=bool(_leaving.all())))
    _stop_by(_leaving, now + stop_limits.for_closing(None, now - started, stop_limits.LEAVE_SECONDS))


@_survives_duplicate_stop
def _end_blocks_by(deadline: float) -> None:
    """Wait for the blocks of all objects together, so that they do not use up the time for closing."""
    for obj in _running():
        obj.signal_blocks()
    for obj in _running():
        obj.end_blocks(max(0.0, deadline - clock()))


@_survives_duplicate_stop
def _stop_by(objects: WeakOrderedSet[Stoppable], deadline: float) -> None:
    for obj in objects.all():
        obj.stop(max(0.0, deadline - clock()))
