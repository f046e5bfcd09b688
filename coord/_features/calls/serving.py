"""Decides whether this process serves, which means that it runs schedules, leader hooks and shard functions.

A process serves unless it is told not to, or its framework says that it is not a long-lived worker. A process that does
not serve keeps checking that another process does.
"""

from __future__ import annotations

import gc
import math
import os
import random
import sys
import traceback
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from coord._platform import forks
from coord._platform.logs import Log
from coord.errors import ConfigurationError, CoordError

if TYPE_CHECKING:
    from coord._client.loop import Loop

_log = Log("coord.host")

_VARIABLE = "COORD_SERVE"
_VALUES = {"1": True, "true": True, "0": False, "false": False, "auto": None}
#: Seconds for which work may have no server before this is reported. Servers replace their workers sooner.
UNSERVED_SECONDS = 15.0
#: The same for the child of a task runner, whose parent is already running and so needs no time to start.
_CHILD_SECONDS = 3.0
#: Seconds between two checks while all work has a server, and while some has none.
_CHECK_SECONDS, _WAKE_SECONDS = 5.0, 1.0
#: The modules whose processes run tasks for their parent.
_POOLS = ("multiprocessing.pool", "multiprocessing.managers", "concurrent.futures.process", "billiard.pool")
#: Management commands that end by themselves. A custom command may be a worker.
_DJANGO_COMMANDS = frozenset(
    """check clearsessions collectstatic createsuperuser dbshell dumpdata loaddata makemigrations migrate shell
    shell_plus showmigrations""".split()  # noqa: SIM905
)


class Exemption(NamedTuple):
    """Why a process does not serve."""

    reason: str
    #: If its work has had no server for this many seconds, the process serves after all. Earlier releases let every
    #: process serve, so a program may have declared its work only there.
    fallback_after: float = math.inf
    #: Whether the fallback ends once other processes serve all of the work.
    hands_back: bool = False


class Work(Protocol):
    """Background work that runs only while `Serving.active` is true."""

    def serving_changed(self) -> None:
        """Start or stop the work. Runs on the loop's thread."""

    def unserved(self) -> list[str]:
        """Return a description of each part of the work that no other process serves. May block."""


class Serving:
    """Whether one coordinator serves. Only the loop's thread calls `add`, and the methods of its `Work`."""

    def __init__(self) -> None:
        """Raises ConfigurationError if COORD_SERVE is invalid."""
        if (value := os.environ.get(_VARIABLE, "")) and value.lower() not in _VALUES:
            raise ConfigurationError(f"{_VARIABLE}={value!r} is invalid. Set it to 1, 0 or auto.")
        #: The `serve` argument of `coord.open`.
        self.argument: bool | None = None
        #: Set by `coord.testing`, so that results do not depend on the test runner's processes or environment.
        self.always = False
        #: The coordinator was running when this process was forked, and this process has not called `start`.
        self.inherited = False
        self.reset()

    def reset(self) -> None:
        """Drop the state of the previous run of the coordinator."""
        self._loop: Loop | None = None
        self._work: dict[Work, None] = {}
        self._exemption: Exemption | None = None
        #: The exemption that is ignored because the work had no server.
        self._waived: Exemption | None = None
        self._check_at, self._unserved_since = -math.inf, math.inf
        self._wake_at = -math.inf
        #: The work that was last reported as having no server.
        self.unserved: list[str] = []

    @property
    def active(self) -> bool:
        """Whether work may run. Valid once the work has been added."""
        return self._exemption is None

    def exemption(self) -> Exemption | None:
        """Return why this process does not serve, or None if it serves."""
        if self.always:
            return None
        value = os.environ.get(_VARIABLE, "")
        wanted = _VALUES.get(value.lower()) if value else self.argument
        if wanted is not None:
            return None if wanted else Exemption(f"{_VARIABLE}={value} is set" if value else "it has serve=False")
        if self.inherited and forks.is_multiprocessing_child():
            return Exemption("it is a multiprocessing child that has not called start()", _CHILD_SECONDS)
        return _gunicorn_master() or _task_child() or _django_command()

    def add(self, work: Work, loop: Loop) -> None:
        if not loop.running:
            return
        if self._loop is not loop:
            self._loop = loop
            # A process may become a gunicorn master or a pool process after it has imported the application.
            loop.periodic_tasks.append(partial(self._refresh, loop))
            self._apply(loop)
        self._work[work] = None
        self._keep_awake(loop)

    def discard(self, work: Work) -> None:
        self._work.pop(work, None)

    def _apply(self, loop: Loop) -> None:
        if (exemption := self.exemption()) == self._waived:
            exemption = None
        if exemption == self._exemption:
            return
        self._exemption, self._unserved_since = exemption, math.inf
        self._set_unserved(loop, [])
        if exemption is not None:
            _log.info("%s runs no background work, because %s.", loop.name, exemption.reason)
        for work in list(self._work):
            work.serving_changed()

    def _keep_awake(self, loop: Loop) -> None:
        """Make the loop run its periodic tasks. An idle client with a long `session_ttl` rarely wakes by itself."""
        if not self.active and self._work and loop.clock() >= self._wake_at:
            self._wake_at = loop.clock() + _WAKE_SECONDS
            loop.later(_WAKE_SECONDS, partial(self._keep_awake, loop))

    def _refresh(self, loop: Loop) -> None:
        self._apply(loop)
        self._keep_awake(loop)
        checks = not self.active or (self._waived is not None and self._waived.hands_back)
        if checks and (self._work or self.unserved) and loop.clock() >= self._check_at:
            self._check_at, thread = math.inf, loop.executor("serving")
            thread.run(partial(self._check, loop, list(self._work)))
            thread.close()

    def _check(self, loop: Loop, work: list[Work]) -> None:
        """Look for work without a server. Runs on a separate thread, because the queries block."""
        unserved = None
        try:
            unserved = sorted({part for each in work for part in each.unserved()})
        except CoordError as error:
            _log.info("%s cannot check whether its background work has a server: %s", loop.name, error)
        finally:
            loop.post(partial(self._checked, loop, unserved))

    def _checked(self, loop: Loop, unserved: list[str] | None) -> None:
        """Act on the result of `_check`, which is None if the check failed."""
        now, exemption = loop.clock(), self._exemption
        # The jitter keeps two processes from handing the work back to each other at the same moment.
        self._check_at = now + _CHECK_SECONDS * random.SystemRandom().uniform(0.5, 1.0)
        if exemption is None and unserved == []:
            self._waived = None
            self._apply(loop)
        if exemption is None or not unserved:
            self._unserved_since = math.inf
            self._set_unserved(loop, [])
            return
        self._check_at = now
        self._unserved_since = min(self._unserved_since, now)
        arguments = ", ".join(unserved), loop.name, exemption.reason
        if now >= self._unserved_since + exemption.fallback_after:
            _log.warning(
                "No process serves %s, so %s now runs its background work, although %s. Declare the work in a "
                "long-lived worker and call start() there, or pass serve=True if this process should run it. Forked "
                "workers inherit the work only with on_fork='attach'.",
                *arguments,
            )
            self._waived = exemption
            self._apply(loop)
        elif now >= self._unserved_since + UNSERVED_SECONDS:
            self._check_at = now + _CHECK_SECONDS
            if unserved != self.unserved:
                _log.warning(
                    "No process serves %s. %s declares this work but does not run it, because %s. Start a worker "
                    "that declares it, or set COORD_SERVE=1 if this process should run it.",
                    *arguments,
                )
            self._set_unserved(loop, unserved)

    def _set_unserved(self, loop: Loop, unserved: list[str]) -> None:
        if unserved != self.unserved:
            self.unserved = unserved
            loop.engine.counters.changed()


# -- what frameworks say about this process


def _gunicorn_master() -> Exemption | None:
    for arbiter in _instances("gunicorn.arbiter", "Arbiter") if is_under_gunicorn() else ():
        # The arbiter has no `pid` while it preloads the application.
        if getattr(arbiter, "pid", os.getpid()) == os.getpid():
            # The reasons differ so that a fallback during a slow preload ends when the workers start.
            reason = "it is gunicorn's master" if arbiter.WORKERS else "gunicorn's master has no workers yet"
            return Exemption(reason, UNSERVED_SECONDS, hands_back=True)
    return None


def _task_child() -> Exemption | None:
    for name in ("multiprocessing.process", "billiard.process"):
        if (current := getattr(sys.modules.get(name), "current_process", None)) is None:
            continue
        if _target_module(current()) in _POOLS:
            return Exemption("it is a pool process", _CHILD_SECONDS)
    # A spawned child learns what it is for only after it has imported the main module. A fork server never does.
    process = sys.modules.get("multiprocessing.process")
    if process is not None and hasattr(process, "parent_process") and process.parent_process() is None:
        main = getattr(sys.modules.get("__main__"), "__name__", "")
        if main == "__mp_main__" or _is_importing_main(process.current_process()):
            return Exemption("multiprocessing has only imported the main module in it")
    # RQ sets the variable in the parent too.
    if "RQ_JOB_ID" in os.environ and any(worker.is_horse for worker in _instances("rq.worker", "BaseWorker")):
        return Exemption("it runs a single RQ job", _CHILD_SECONDS)
    return None


def _target_module(process: object) -> str:
    """Return the module of the function that `process` runs. No public attribute identifies a pool's process."""
    return getattr(getattr(process, "_target", None), "__module__", "")


def _is_importing_main(process: object) -> bool:
    """Return whether a spawned child is still importing the main module. multiprocessing has no public API for this."""
    return getattr(process, "_inheriting", False)


def _django_command() -> Exemption | None:
    command = sys.argv[1] if "django.core.management" in sys.modules and len(sys.argv) > 1 else ""
    if not os.path.basename(sys.argv[0] if command else "").startswith(("manage", "django-admin", "__main__")):
        return None
    if command.startswith("runserver") and "--noreload" not in sys.argv and os.environ.get("RUN_MAIN") != "true":
        return Exemption("it is the autoreloader of runserver")
    return Exemption(f"it runs Django's {command} command") if command in _DJANGO_COMMANDS else None


def is_under_gunicorn() -> bool:
    """Return whether this process may be gunicorn's master or one of its workers. Safe in a fork hook."""
    return "gunicorn.arbiter" in sys.modules and os.environ.get("SERVER_SOFTWARE", "").startswith("gunicorn")


def gunicorn_worker() -> Any:
    """Return gunicorn's object for this process, or None if the process is not a gunicorn worker."""
    workers = _instances("gunicorn.workers.base", "Worker") if is_under_gunicorn() else ()
    return next((worker for worker in workers if worker.pid == os.getpid()), None)


_found: dict[tuple[int, type], list[weakref.ref[Any]]] = {}


def _instances(module: str, name: str) -> list[Any]:
    """Return the instances of a framework's class, without importing the framework.

    Neither gunicorn nor RQ has a global that refers to them. The search scans the heap, so it runs once per process.
    """
    if (base := getattr(sys.modules.get(module), name, None)) is None:
        return []
    if (key := (os.getpid(), base)) not in _found:
        classes = [base]
        for each in classes:
            classes += each.__subclasses__()
        candidates = gc.get_referrers(*classes)
        # The scan misses objects that were created before a `gc.freeze()`, but their methods are on a stack.
        for top in sys._current_frames().values():
            for frame, _ in traceback.walk_stack(top):
                if str(frame.f_globals.get("__name__")).partition(".")[0] == module.partition(".")[0]:
                    candidates += frame.f_locals.values()
        _found[key] = [weakref.ref(obj) for obj in candidates if type(obj) in classes]
    return [obj for reference in _found[key] if (obj := reference()) is not None]


_recycling = forks.ForkGuard()


@contextmanager
def recycling_postponed() -> Iterator[bool]:
    """Keep gunicorn's `max_requests` from ending this worker during the block. Yields False if it is already exiting.

    gunicorn replaces a worker only after it has exited, so a worker that waited for a run would stall the server.
    """
    if (worker := gunicorn_worker()) is None:
        yield True
        return
    with _recycling.lock:
        worker.max_requests += sys.maxsize
    try:
        yield worker.alive
    finally:
        with _recycling.lock:
            worker.max_requests -= sys.maxsize
