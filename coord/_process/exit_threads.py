"""The parts of Python's exit that have no public API. Each function has a fallback for a Python that differs.

Python runs the exit hooks of `threading`, which close all executors, then waits for non-daemon threads, and only then
runs `atexit`.

Never be the first to import `multiprocessing.util`, even through `concurrent.futures.process`. The import registers the
exit handler that waits for child processes, and so changes its order among the application's handlers.
"""

import os
import sys
import threading
from collections.abc import Callable

# `thread_pools` registers its exit hook on import. Hooks run in reverse order, so import it before coord registers its
# own hook. An import during the exit would fail.
from concurrent.futures import thread as thread_pools
from contextlib import suppress
from typing import Any

from coord._platform import forks
from coord._platform.clock import clock
from coord._platform.frames import is_executing
from coord._platform.modules import imported
from coord._platform.sleeping import sleep
from coord._process import stop_limits

_POLL_SECONDS = 0.02

#: The hook of `before_executors_close`, until it is known to precede the hook of process pools.
_early_hook: Callable[[], None] | None = None
#: When the first step of the exit started, by process ID.
_first_step_at: dict[int, float] = {}


def despite_duplicate_signals[T](step: Callable[[], T]) -> T:
    """Call an idempotent step of the exit, and start it again if a duplicate of the stop signal interrupts it.

    A signal to a process group reaches a worker directly, and again through its master. gunicorn's handler calls
    `sys.exit(0)` each time. A later signal, a KeyboardInterrupt and a failure status still interrupt the step.
    """
    deadline = _first_step_at.setdefault(os.getpid(), clock()) + stop_limits.DUPLICATE_SECONDS
    while True:
        try:
            return step()
        except SystemExit as error:
            if error.code not in (0, None) or clock() >= deadline:
                raise


def before_executors_close(hook: Callable[[], None]) -> None:
    """Call `hook` when the main thread has ended, while executors still accept work. Forked children inherit it."""
    global _early_hook
    _early_hook = hook
    with suppress(Exception):  # the exit has already started, or Python has no such hooks
        threading._register_atexit(hook)  # type: ignore[attr-defined]


def precede_process_pools() -> None:
    """Register the hook again if process pools have been imported, because the newest hook runs first."""
    global _early_hook
    if (hook := _early_hook) is not None and has_process_pools():
        before_executors_close(hook)
        _early_hook = None


def prepare_for_work() -> None:
    """Let the work that is about to start use process pools during the exit.

    They cannot be imported by then, so import them now, unless that would reorder the exit handlers.
    """
    if imported("multiprocessing.util") and not has_process_pools():
        # The import fails if this Python has no process pools, or if the exit has already started.
        with suppress(ImportError, RuntimeError), forks.importing("concurrent.futures.process"):
            import concurrent.futures.process  # noqa: F401
    precede_process_pools()


def has_process_pools() -> bool:
    """Return whether `ProcessPoolExecutor` has been imported. Its module has then registered its hook."""
    return hasattr(sys.modules.get("concurrent.futures.process"), "ProcessPoolExecutor")


def at_multiprocessing_exit(hook: Callable[[], None], priority: int) -> bool:
    """Make the exit of `multiprocessing` call `hook`. Return False if that is not possible.

    priority: higher priorities run first, and negative ones after the child processes have ended.
    """
    with suppress(Exception):
        if not (util := sys.modules["multiprocessing.util"]).is_exiting():
            util.Finalize(None, hook, exitpriority=priority)
            return True
    return False


def has_children() -> bool:
    """Return whether the exit of `multiprocessing` will wait for a child process."""
    if (multiprocessing := imported("multiprocessing")) is None:
        return False
    try:
        alive = [child for child in multiprocessing.active_children() if child.is_alive()]
    except AssertionError, ValueError:  # a child was inherited through `os.fork`, or closed by another thread
        return False
    return not all(child.daemon for child in alive)


def application_threads() -> list[threading.Thread]:
    """Return the other threads that keep the process alive."""
    exempt = threading.current_thread(), threading.main_thread()
    return [each for each in threading.enumerate() if each.is_alive() and not each.daemon and each not in exempt]


def has_application_ended() -> bool:
    """Return whether only the idle threads of executors keep the process alive. Waits briefly for busy executors.

    Other threads cannot be waited for, because they may be waiting for the main thread to pass the exit hooks.
    """
    deadline = clock() + stop_limits.EXECUTOR_SECONDS
    was_idle = False
    while threads := application_threads():
        states = set(map(_is_idle_executor, threads))
        is_idle = states == {True}
        if is_idle and was_idle:  # check twice, because a thread that has just been woken still looks idle
            break
        if None in states or (not is_idle and clock() >= deadline):
            return False
        was_idle = is_idle
        sleep(_POLL_SECONDS)
    return True


def _is_idle_executor(thread: Any) -> bool | None:
    """Return whether an executor's thread has no work, or None if `thread` is not known to belong to an executor."""
    with suppress(Exception):
        if thread in sys.modules["concurrent.futures.process"]._threads_wakeups:
            return not thread.pending_work_items
    with suppress(Exception):
        tasks = thread_pools._threads_queues[thread]
        return is_executing(thread.ident, thread_pools) and tasks.empty()
    return None
