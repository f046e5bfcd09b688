"""Implements the `pause`, `resume` and `trigger` methods of a decorated job.

`coord._features.jobs.once.Job` documents them.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from typing import Any

from coord._features.callables import Name
from coord._features.calls.caller import Caller
from coord._features.checks import NAME_BYTES_MAX, check_name, timeout_seconds
from coord._features.jobs import operations, triggers
from coord._features.jobs.records import DONE, RAN, JobRun, check_due
from coord._features.jobs.store import CoordinatorStore
from coord.errors import CoordError


class JobControls:
    def __init__(self, caller: Caller, name: Name) -> None:
        self._caller, self._name = caller, name

    def methods(self) -> dict[str, Callable[..., Any]]:
        return {"pause": self.pause, "resume": self.resume, "trigger": self.trigger}

    def pause(self, duration: float | None = None, *, reason: str = "", name: str | None = None) -> None:
        name, store = self._resolve(name), CoordinatorStore(self._caller)
        operations.pause(store, name, store.name, duration, reason)

    def resume(self, *, name: str | None = None) -> bool:
        name, store = self._resolve(name), CoordinatorStore(self._caller)
        return operations.resume(store, name, store.name)

    def trigger(self, *, due: datetime | None = None, again: bool = False, timeout: float | None = -1) -> JobRun:
        name, store = self._name, CoordinatorStore(self._caller)
        if not isinstance(name, str) or name not in self._caller.schedules:
            raise TypeError("Only a schedule can be triggered. To run a `once` job, call it.")
        timeout_seconds(timeout, self._caller.default_timeout)  # reject an invalid timeout before starting
        seconds = timeout_seconds(self._caller.await_start(timeout), self._caller.default_timeout)
        store.deadline = store.clock() + seconds + triggers.WITHDRAW_SECONDS
        key, attempt = triggers.trigger(store, name, store.name, check_due(name, due), bool(again), seconds)
        if attempt is not None and attempt.state != DONE:
            details = attempt.error or "its worker died or lost the lock"
            raise CoordError(f"Job {name!r} failed in {attempt.worker}: {details}\n{attempt.traceback}".rstrip())
        return JobRun(DONE if attempt is None else RAN, key)

    def _resolve(self, name: str | None) -> str:
        if callable(self._name) == (name is None):
            raise TypeError("Pass name=... if, and only if, the job's name is a function of its arguments.")
        return check_name(self._name if name is None else name, "job", NAME_BYTES_MAX)
