"""Hands the due items of a set to the timer, and lets their runs wait for a slot. Runs on the loop's thread.

The timer gets an item only when it is due or triggered, so an idle item costs little more than the copy of its key.
"""

import math
from collections import OrderedDict
from collections.abc import Callable, Collection
from heapq import nsmallest
from typing import Protocol

from coord._client.lock_request import GRANTED, LockRequest
from coord._client.loop import Loop
from coord._consensus.names import items_prefix, shown_job
from coord._extensions.jobs.check import ScheduleCheck
from coord._extensions.jobs.definition import Schedule
from coord._extensions.jobs.plan import Jitter, parse
from coord._extensions.jobs.sets.definition import SKEW_SECONDS, SetDefinition
from coord._features.config.followed import RETRY_SECONDS, Followed, value_of
from coord._features.locks.hold import Hold
from coord._features.locks.hold_state import request_of, state_of
from coord._features.locks.lock import new_request
from coord._features.locks.timeouts import has_outage
from coord._logs.logs import Log
from coord._records.job_items import job_at, timetable_path
from coord._records.stored_values import number_in
from coord._records.timetable import SCHEDULES
from coord.errors import ConfigurationError

_log = Log("coord.jobs")

#: Seconds for which changes are collected before the timer handles them.
_CHANGES_SECONDS = 0.02
#: Items that the timer gets in one loop iteration. The loop must keep renewing the session.
_BATCH = 100
#: Seconds for which a slot is kept while this process cannot start a run, as when its event loop is busy.
_UNUSED_SECONDS = 1.0
#: A process stops running a set while this many of its cancelled runs have not returned.
_STUCK_MAX = 100


class FeedOwner(Protocol):
    """The timer, as its feeds use it."""

    def declare(self, name: str, schedule: Schedule | None) -> None: ...
    def is_unreported(self, problem: object) -> bool: ...
    def tick_in(self, seconds: float) -> None: ...


class Feed:
    def __init__(self, timer: FeedOwner, loop: Loop, definition: SetDefinition) -> None:
        self.definition = definition
        self._timer = timer
        self._loop = loop
        prefix = SCHEDULES + items_prefix(definition.name)
        loss = f"Schedule set {definition.name!r} cannot run"
        self.keys = Followed(definition.caller, loop, prefix, self._on_change, loss)
        #: By job name: the revision of each item's key, and the next start of the items that the timer does not have.
        self._revisions: dict[str, int] = {}
        self._starts: dict[str, float] = {}
        self._first_start = math.inf
        #: The revision of the copy at the last comparison.
        self._compared = 0
        #: The jobs whose run waits for a slot, oldest first, each with the time from which that is reported.
        self.waiting: OrderedDict[str, float] = OrderedDict()
        self.stuck: list[ScheduleCheck] = []
        #: The latest time at which a timetable was written, by its writer's clock.
        self._written_at = 0.0
        #: Each worker has one request in the semaphore's queue, so the workers take turns.
        self._slot: Hold | None = None
        self._request_at = -math.inf

    @property
    def has_more_items_than_slots(self) -> bool:
        """Whether a higher `max_running` could help. Each item has at most one run at a time."""
        return len(self._revisions) > self.definition.job.slots

    def _on_change(self) -> None:
        if self.keys.revision != self._compared:  # a subscription also reports progress without a change
            self._timer.tick_in(_CHANGES_SECONDS)

    def update(self, now: float, triggered: Collection[str]) -> None:
        """Apply the changed keys, and declare the items that are due at the time `now`, or are triggered."""
        self._compare()
        if not has_outage(self.definition.caller):  # an outage has its own message
            self._report(now)
        for name in triggered:
            if name in self._starts:
                self._declare(name)
            elif name in self.waiting:
                self.waiting.move_to_end(name, last=False)
        if self._first_start <= now:
            for _, name in nsmallest(_BATCH, ((at, name) for name, at in self._starts.items() if at <= now)):
                self._declare(name)
            self._first_start = min(self._starts.values(), default=math.inf)
        self._timer.tick_in(self._first_start - now)

    def _report(self, now: float) -> None:
        name = self.definition.name
        self.stuck = [check for check in self.stuck if check.is_stuck]
        if len(self.stuck) >= _STUCK_MAX:
            if self._timer.is_unreported((name, "stuck")):
                _log.error(
                    "Schedule set %r cannot run in this process, because %d of its cancelled runs have not returned. "
                    "Restart this process, and add timeouts to the function's blocking calls.",
                    name,
                    len(self.stuck),
                )
        elif now > next(iter(self.waiting.values()), now) and self._timer.is_unreported((name, "late")):
            _log.warning(
                "Schedule set %r has %d runs that wait for a slot, and the first is late. If runs hang, use `coord job "
                "cancel` and set a time_limit.%s",
                name,
                len(self.waiting),
                " Unless the group was unavailable, raise max_running." if self.has_more_items_than_slots else "",
            )
        if self._written_at > now + SKEW_SECONDS:
            if self._timer.is_unreported((name, "clock")):
                _log.warning(
                    "Items of schedule set %r were last written by a clock that is %.0f s ahead of this one, and may "
                    "not run until then. Correct the wrong clock, and call set() for each item again.",
                    name,
                    self._written_at - now,
                )
            self._written_at = 0.0

    def _compare(self) -> None:
        if (paths := self.keys.take_changes()) is None:
            paths = [*map(timetable_path, self._revisions), *(path for path, _ in self.keys.items())]
        for path in paths:
            if not (name := job_at(path)):
                continue
            if (record := self.keys.get(path)) is None:
                self._forget(name)
            elif record.revision != self._revisions.get(name):
                self._forget(name)
                self._revisions[name] = record.revision
                self._starts[name] = self._start_of(name, value_of(record))
                self._first_start = min(self._first_start, self._starts[name])
        self._compared = self.keys.revision

    def _start_of(self, name: str, value: object) -> float:
        if (stored := parse(value)) is None or stored["next"] is None:
            return math.inf
        self._written_at = max(self._written_at, stored["renewed"])
        jitter = 0.0 if stored["next"] == stored.get("first") else self.definition.jitter
        return Jitter(name, jitter).start(stored["next"], number_in(stored.get("following")))

    def _declare(self, name: str) -> None:
        del self._starts[name]
        if (stored := parse(value_of(self.keys.get(timetable_path(name))))) is None or stored["next"] is None:
            return
        try:
            self._timer.declare(name, self.definition.item(name, stored))
        except ConfigurationError as error:  # this machine may lack the time zone
            if self._timer.is_unreported((self.definition.name, str(error))):
                _log.error("Schedule %s cannot run in this process: %s", shown_job(name), error)

    def _forget(self, name: str) -> None:
        if self._revisions.pop(name, None) is not None and self._starts.pop(name, None) is None:
            self.waiting.pop(name, None)
            self._timer.declare(name, None)

    def close(self) -> None:
        self.keys.close()
        self._compare()
        self.release_slot()

    # -- slots

    def take_slot(self, is_ready: Callable[[], bool]) -> Hold | None:
        """Return a slot for a waiting run if this process has one, and `is_ready()`. Otherwise, request a slot."""
        loop = self._loop
        if (slot := self._slot) is None or state_of(slot).has_ended:
            self._slot = None
            if loop.clock() >= self._request_at and len(self.stuck) < _STUCK_MAX and is_ready():
                self._slot = new_request(self.definition.job.new_slot(0), loop, self._on_answer)
                request = request_of(self._slot)
                loop.post(lambda: loop.local.requests.acquire(request))
        elif request_of(slot).notified:
            if slot.held() and is_ready():
                self._slot = None
                return slot
            if loop.clock() >= request_of(slot).granted_at + _UNUSED_SECONDS:
                self.release_slot()
        return None

    def release_slot(self) -> None:
        if self._slot is not None:
            state_of(self._slot).withdraw_or_release()
        self._slot = None

    def _on_answer(self, request: LockRequest) -> None:
        if self._slot is not None and request is request_of(self._slot) and request.outcome != GRANTED:
            self._slot = None
            self._request_at = self._loop.clock() + RETRY_SECONDS
            name = self.definition.name
            if self._timer.is_unreported((name, "slot")):
                is_mismatch = isinstance(request.error, ConfigurationError)
                reason = "other workers are using another max_running" if is_mismatch else request.error
                _log.warning("Schedule set %r cannot start a run in this process now, and will retry: %s", name, reason)
        self._timer.tick_in(0.0)
