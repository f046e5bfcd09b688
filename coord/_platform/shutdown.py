"""Stops running nodes and clients at process exit, after their work has finished.

Other processes then need not wait for their sessions to expire. Nothing runs if the process is killed or terminated by
an unhandled signal. SIGTERM is handled only if the application opts in.

The work may need executors, which Python closes before it runs `atexit`. All exit handlers therefore run a step early,
in their usual order, because those of the application may use coord or tell its work to end.
"""

from __future__ import annotations

import atexit
import os
import signal
import sys
import threading
from typing import Protocol

from coord._platform import exit_threads
from coord._platform.clock import clock
from coord._platform.forks import WeakOrderedSet
from coord.errors import ConfigurationError

#: Seconds that an exit, or `stop` without a timeout, waits for running work. With `STOP_SECONDS`, this stays below the
#: 30 s that gunicorn and Kubernetes allow by default.
FINISH_SECONDS = 20.0
#: Seconds that `stop` without a timeout may then take to close, and that an exit may take for all objects combined.
STOP_SECONDS, _EXIT_SECONDS = 5.0, 2.0
#: If a member has to leave an elastic group, closing may last until this many seconds after the start of the stop.
LEAVE_SECONDS = 20.0
#: Above the priority of all finalizers of `multiprocessing` itself, because the work may need its queues and pools.
_FINALIZER_PRIORITY = 100


class Stoppable(Protocol):
    def begin_finishing(self) -> None:
        """Tell the running work to stop, without blocking."""

    def finish(self, timeout: float) -> None:
        """Wait for the running work."""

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
            exit_threads.before_executors_close(_exit_early)
            atexit.register(_stop_all)
        _pid = os.getpid()
        _started.clear()
        _leaving.clear()
        _hook_into_child_exit()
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


def _hook_into_child_exit() -> None:
    """Cover the children of `multiprocessing` and Celery, which end with `os._exit` and so skip `atexit`."""
    if (util := sys.modules.get("multiprocessing.util")) and sys.modules["multiprocessing.process"].parent_process():
        util.Finalize(None, _stop_after_threads, exitpriority=_FINALIZER_PRIORITY)
    if signals := sys.modules.get("celery.signals"):
        signals.worker_process_shutdown.connect(_stop_all, weak=False)


def _stop_after_threads() -> None:
    """Stop all objects once the application's threads have ended. Before Python 3.13, finalizers run earlier."""

    def wait_and_stop() -> None:
        while threads := exit_threads.application_threads():
            threads[0].join()
        _stop_all()

    if not exit_threads.has_application_ended():
        # Not on this thread: an executor's threads end only after the finalizers have returned.
        threading.Thread(target=wait_and_stop, name="coord-exit", daemon=False).start()
    else:
        _stop_all()


def _exit_early() -> None:
    """Run the exit handlers now, unless threads of the application continue and may rely on the work."""
    if _pid == os.getpid() and (_started.all() or _leaving.all()) and exit_threads.run_exit_handlers():
        _stop_all()  # since Python 3.13, a child of `multiprocessing` does not inherit this handler


def _stop_all(**signal_arguments: object) -> None:
    if _pid != os.getpid():
        return
    started, everything = clock(), _started.all() + _leaving.all()
    for obj in everything:
        obj.begin_finishing()
    for obj in everything:
        obj.finish(max(0.0, started + FINISH_SECONDS - clock()))
    now = clock()
    for objects, deadline in (
        (_started, now + _EXIT_SECONDS),
        (_leaving, max(now + STOP_SECONDS, started + LEAVE_SECONDS)),
    ):
        for obj in objects.all():
            obj.stop(max(0.0, deadline - clock()))
