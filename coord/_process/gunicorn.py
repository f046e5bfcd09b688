"""Support for gunicorn, whose documented hooks are available only to its configuration file.

This module reads undocumented attributes. If one is missing, coord treats gunicorn like an unknown server.
"""

import os
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

from coord._platform import forks
from coord._platform.instances import instances
from coord._process import boot_errors

_PRELOADING = "gunicorn's master has no workers yet"


class _Run(NamedTuple):
    """A scheduled run that postpones the recycling of this worker."""

    started_at: float
    is_before_limit: bool


_recycling = forks.ForkGuard()
_runs: list[_Run] = []


def is_host() -> bool:
    """Return whether gunicorn runs this process, or the process that has forked it. Safe in a fork hook."""
    return "gunicorn.arbiter" in sys.modules and os.environ.get("SERVER_SOFTWARE", "").startswith("gunicorn")


def master_reason() -> str:
    """Return a clause for log messages if this process is gunicorn's master, or else ""."""
    for arbiter in instances("gunicorn.arbiter", "Arbiter") if is_host() and _worker() is None else ():
        # The arbiter has no `pid` while it preloads the application.
        if getattr(arbiter, "pid", os.getpid()) == os.getpid():
            # A master may serve as a fallback during a slow preload. The change of reason ends that fallback.
            has_workers = getattr(arbiter, "WORKERS", True)
            return "it is gunicorn's master" if has_workers else _PRELOADING
    return ""


def is_preloading() -> bool:
    return master_reason() == _PRELOADING


def _worker(*attributes: str) -> Any:
    """Return gunicorn's object for this worker, or None if there is no such object with all of `attributes`."""
    for worker in instances("gunicorn.workers.base", "Worker") if is_host() else ():
        if getattr(worker, "pid", None) == os.getpid() and all(hasattr(worker, name) for name in attributes):
            return worker
    return None


def is_worker() -> bool:
    return _worker() is not None


def is_live_asgi_worker() -> bool:
    """Return whether this is a worker of the class `asgi` that has not been asked to stop."""
    worker = _worker("alive")
    is_asgi = isinstance(worker, getattr(sys.modules.get("gunicorn.workers.gasgi"), "ASGIWorker", ()))
    return is_asgi and bool(worker.alive)


def has_loaded() -> bool | None:
    """Return whether this worker has loaded the application, or None if that is unknown."""
    return getattr(_worker(), "booted", None)


class _ExitHook:
    """Extends the `worker_exit` hook, which gunicorn calls while the worker's SystemExit is propagating."""

    def __init__(self, own: Callable[[Any, Any], object]) -> None:
        self._own = own

    def __call__(self, arbiter: Any, worker: Any) -> None:
        request = sys.exc_info()[1]
        try:
            self._own(arbiter, worker)
        finally:
            if isinstance(request, SystemExit) and request.code == getattr(arbiter, "WORKER_BOOT_ERROR", 3):
                error = request.__context__
                if error is not None and boot_errors.is_temporary(error) and is_worker():
                    boot_errors.end_worker(error, lambda: worker.alive)


def guard_boot() -> None:
    """If this worker is loading the application, keep a temporary error from stopping the server. Idempotent."""
    if (worker := _worker("alive", "cfg")) is not None and has_loaded() is False:
        with suppress(AttributeError, TypeError):
            if not isinstance(own := worker.cfg.worker_exit, _ExitHook):
                worker.cfg.set("worker_exit", _ExitHook(own))


def _recycled_worker() -> Any:
    return _worker("alive", "nr", "max_requests", "log")


def is_due_for_recycling() -> bool:
    """Return whether this is a gunicorn worker that is exiting, or that has handled its `max_requests`."""
    if (worker := _recycled_worker()) is None:
        return False
    # Remove what `recycling_postponed` has added. Without a limit, gunicorn itself uses `sys.maxsize`.
    return not worker.alive or worker.nr >= (worker.max_requests % sys.maxsize or sys.maxsize)


def admits_run(seconds: float) -> bool:
    """Return whether this process may start a run that is expected to take `seconds`.

    A worker that is due for recycling has no replacement until it exits, so its other schedules must continue during a
    long run. But overlapping runs must not keep it alive forever. Once the runs from before the limit have ended, it
    therefore admits only runs that are much shorter than a run in progress.
    """
    if not is_due_for_recycling():
        return True
    now = time.monotonic()
    is_waiting = any(run.is_before_limit or 2 * seconds < now - run.started_at for run in _runs.copy())
    return is_waiting and bool(_recycled_worker().alive)


@contextmanager
def recycling_postponed(seconds: float) -> Iterator[bool]:
    """Keep gunicorn's `max_requests` from ending this worker until the last of these blocks has ended.

    gunicorn replaces a worker only after it has exited, so a worker that waited for a run would stall the server.
    The block receives the result of `admits_run(seconds)`.
    """
    if (worker := _recycled_worker()) is None:
        yield True
        return
    with _recycling.lock:
        worker.max_requests += sys.maxsize
        run = _Run(time.monotonic(), is_before_limit=not is_due_for_recycling())
        if is_admitted := admits_run(seconds):
            _runs.append(run)
    try:
        yield is_admitted
    finally:
        with _recycling.lock:
            if is_admitted:
                _runs.remove(run)
            worker.max_requests -= sys.maxsize
            if worker.alive and worker.nr >= worker.max_requests:
                # The worker admits no more runs, and gunicorn would notice the limit only at the next request.
                worker.log.info("Autorestarting worker after its scheduled jobs have finished.")
                os.kill(os.getpid(), signal.SIGTERM)
