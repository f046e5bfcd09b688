"""Stops running nodes and clients at process exit, after their work has finished.

Other processes then need not wait for their sessions to expire. Nothing runs if the process is killed or terminated by
an unhandled signal. SIGTERM is handled only if the application opts in, or while it is in `wait()` (see `sigterm`).

Each hook takes all coordinators to the next phase:

1. DRAINING, before Python closes executors and runs the application's exit handlers.
2. FINISHING, after the handlers that were registered since the first start.
3. CLOSING, in the next handler, but not while Python waits for a child process. The coordinators then close.

coord never runs the application's exit handlers. The drain cannot wait for the application's threads, because they may
be waiting for the main thread to end. If one of the private hooks in `exit_threads` is missing, work finishes without
executors, or a session is left to expire.
"""

import atexit
import os
import signal
import sys
import threading
import weakref

from coord._client.stop_state import StopPhase
from coord._features.stopping.procedure import Stoppable, advance_for_exit, exit_started_at, stop_for_exit
from coord._logs.logs import Log
from coord._platform.clock import clock
from coord._platform.forks import WeakOrderedSet
from coord._platform.modules import imported
from coord._platform.own_threads import new_thread
from coord._platform.signals import TERMINATION, die_of
from coord._process import exit_threads, server, stop_limits
from coord.errors import ConfigurationError

_log = Log("coord.host")

#: Above the priority of all finalizers of `multiprocessing` itself, because the work may need its queues and pools.
_BEFORE_FINALIZERS = 100
_AFTER_CHILDREN = -1

_started: WeakOrderedSet[Stoppable] = WeakOrderedSet()
#: The process that registered the hook. A forked child inherits the hook, and must not stop its parent's objects.
_pid = 0
_has_main_ended = False


def register(backend: Stoppable) -> None:
    """Register a backend to be stopped at exit. The first call installs the hook, so importing has no side effects."""
    global _pid, _has_main_ended
    if _pid != os.getpid():
        if not _pid:
            _hook_into_exit()
        _pid = os.getpid()
        _has_main_ended = False
        _started.clear()
        _hook_into_child_exit()
    unregister(backend)
    _started.add(backend)


def unregister(backend: Stoppable) -> None:
    _started.discard(backend)


def running() -> list[Stoppable]:
    return _started.all() if _pid == os.getpid() else []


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


def _hook_into_child_exit() -> None:
    """Install exit hooks in a child of `multiprocessing`, Celery or uWSGI, which may end without calling `atexit`."""
    server.at_skipped_exit(_stop_without_python_exit)
    # `is_multiprocessing_child` would miss an orphan, and the child of a fork server.
    if (process := imported("multiprocessing.process")) and process.parent_process():
        exit_threads.at_multiprocessing_exit(_on_main_ended, _BEFORE_FINALIZERS)
        exit_threads.at_multiprocessing_exit(_stop_after_threads, _AFTER_CHILDREN)
    if signals := imported("celery.signals"):
        signals.worker_process_shutdown.connect(_stop_all, weak=False)


def _stop_without_python_exit() -> None:
    server.begin_exit()
    _stop_all()


def _stop_after_threads() -> None:
    """Stop all objects once the application's threads have ended."""

    def wait_and_stop() -> None:
        while threads := exit_threads.application_threads():
            threads[0].join()
        _stop_all()

    if running() and not exit_threads.has_application_ended():
        # Not on this thread: an executor's threads end only after the finalizers have returned.
        new_thread(wait_and_stop, name="coord-exit", daemon=False).start()
    else:
        _stop_all()


def _on_main_ended() -> None:
    """Drain now, unless threads of the application continue and may rely on the work."""
    global _has_main_ended
    if _has_main_ended:
        return
    _has_main_ended = True
    server.begin_exit()
    try:
        if bool(running()) and exit_threads.despite_duplicate_signals(exit_threads.has_application_ended):
            _drain()
        else:
            atexit.register(_drain)  # the newest handler runs first, once those threads have ended
    except BaseException as error:
        # Usually Ctrl-C. If this hook raised, Python would neither close executors nor wait for threads.
        exit_started_at[os.getpid()] = clock() - stop_limits.GRACE_SECONDS
        _log.warning("The exit stopped waiting for running work, because of %r.", error)


def _drain() -> None:
    if os.getpid() not in exit_started_at:
        advance_for_exit(running(), StopPhase.DRAINING)


def _finish_before_finalizers() -> None:
    if exit_threads.has_children():
        _drain()  # finishing would also give up a leadership that a child may rely on
    else:
        advance_for_exit(running(), StopPhase.FINISHING)


def _stop_after_children() -> None:
    """Stop all objects once `multiprocessing` has joined the child processes, which may work under their locks."""
    if not (exit_threads.has_children() and exit_threads.at_multiprocessing_exit(_stop_all, _AFTER_CHILDREN)):
        _stop_all()


def _stop_all(**signal_arguments: object) -> None:
    if running():
        stop_for_exit(running)
