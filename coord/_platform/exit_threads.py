"""Runs the exit handlers once the application has ended, before `concurrent.futures` starts to refuse work.

Python runs the exit hooks of `threading`, which close all executors, then waits for non-daemon threads, and only then
runs `atexit`. It has no public hook for the first step.
"""

from __future__ import annotations

import atexit
import sys
import threading
import time
from collections.abc import Callable

# Both modules register their hooks on import, and hooks run in reverse order. An import during the exit would fail.
from concurrent.futures import process as process_pools
from concurrent.futures import thread as thread_pools
from contextlib import suppress
from multiprocessing import util
from typing import Any

from coord._platform.clock import clock

#: Seconds to wait for busy executors. After that, their tasks count as threads of the application.
_BUSY_SECONDS = 3.0
_POLL_SECONDS = 0.02

_has_run_handlers = False


def is_exiting() -> bool:
    """Return whether the main thread has ended, or is running the exit handlers."""
    return _has_run_handlers or not threading.main_thread().is_alive()


def before_executors_close(hook: Callable[[], None]) -> None:
    """Call `hook` when the main thread has ended, while executors still accept work. Forked children inherit it."""
    with suppress(RuntimeError, AttributeError):  # the exit has already started, or Python has no such hooks
        threading._register_atexit(hook)  # type: ignore[attr-defined]


def run_exit_handlers() -> bool:
    """Run and unregister the `atexit` handlers, before executors close. Return False if that is not safe yet."""
    global _has_run_handlers
    # Before Python 3.13, a child of `multiprocessing` has its parent's handlers, and starts its own exit earlier.
    if util.is_exiting() or not has_application_ended():
        return False
    # This handler waits for all children, and those of a process pool end only when it closes.
    join_children = util._exit_function  # type: ignore[attr-defined]
    atexit.unregister(join_children)
    _has_run_handlers = True
    atexit._run_exitfuncs()
    atexit.register(join_children)
    return True


def application_threads() -> list[threading.Thread]:
    """Return the other threads that keep the process alive."""
    exempt = threading.current_thread(), threading.main_thread()
    return [each for each in threading.enumerate() if each.is_alive() and not each.daemon and each not in exempt]


def has_application_ended() -> bool:
    """Return whether only the idle threads of executors keep the process alive. Waits briefly for busy executors.

    Other threads cannot be waited for, because they may be waiting for the main thread to pass the exit hooks.
    """
    deadline, was_idle = clock() + _BUSY_SECONDS, False
    while threads := application_threads():
        states = set(map(_is_idle_executor, threads))
        is_idle = states == {True}
        if is_idle and was_idle:  # twice, because a thread that has just been woken still looks idle
            break
        if None in states or (not is_idle and clock() >= deadline):
            return False
        was_idle = is_idle
        time.sleep(_POLL_SECONDS)
    return True


def _is_idle_executor(thread: Any) -> bool | None:
    """Return whether an executor's thread has no work, or None if `thread` does not belong to an executor."""
    if thread in process_pools._threads_wakeups:
        return not thread.pending_work_items
    if (tasks := thread_pools._threads_queues.get(thread)) is None:
        return None
    frame = sys._current_frames().get(thread.ident)
    return frame is not None and frame.f_globals is vars(thread_pools) and tasks.empty()
