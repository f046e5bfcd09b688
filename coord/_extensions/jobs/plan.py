"""The rules of `schedule`: which run may start, what is stored about the timetable, and when to check again.

This module does no I/O and reads no clock. All times are Unix timestamps from this process's wall clock.
"""

import hashlib
import math
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from coord._extensions.jobs.records import KEEP_SECONDS
from coord._records.timetable import Timetable
from coord.errors import CoordError

#: Seconds between two renewals of the timetable's key by one process.
RENEW_SECONDS = 21_600.0
#: Workers may be stopped for this many seconds without losing a missed run.
_STOP_SECONDS_MAX = 400 * 86_400.0
#: The config map accepts no TTL of a billion seconds or more.
_TTL_MAX = 9e8
#: If the timetable's key is deleted or replaced while a process is running, a due time of this age still runs.
_RECENT_SECONDS = 60.0
_KEEP_PERIODS, _KEEP_SECONDS_MIN = 100, 600.0

#: The value of the timetable's key: `when`, `tz`, `since`, `next`, `following` and `renewed`. If the run for
#: `next` is meant to start later, `start` has that time. `first` is the due time that ran because of `immediately`.
#: `undeclared` counts the hours for which workers have served without declaring the timetable.
type StoredTimetable = dict[str, Any]


class Superseded(CoordError):
    """The timetable of a set's item has been changed or removed, and this process's copy is outdated."""


class Jitter(NamedTuple):
    """Delays the runs of the job `name` by less than `seconds`. All processes compute the same delays."""

    name: str = ""
    seconds: float = 0.0

    def start(self, due: float, following: float | None) -> float:
        """Return when the run for `due` starts. That is before `following`, even if a clock change shortens a day."""
        if not self.seconds or math.isinf(due):
            return due
        digest = hashlib.blake2b(f"{self.name} {due:.3f}".encode(), digest_size=4).digest()
        return due + int.from_bytes(digest, "big") / 2**32 * min(self.seconds, (following or math.inf) - due)


_NO_JITTER = Jitter()


def keep_seconds(timetable: Timetable) -> float:
    """Return how long the records of older runs are kept."""
    return min(max(_KEEP_PERIODS * timetable.period(0.0), _KEEP_SECONDS_MIN), KEEP_SECONDS)


def key_ttl(stored: StoredTimetable, now: float) -> float:
    """Return the TTL of the timetable's config key.

    A TTL also runs while all workers are stopped, and a missed run is lost with the key. The TTL is therefore only the
    last resort for a removed schedule: see `coord._extensions.jobs.undeclared`.
    """
    return min(max(0.0, float(stored["next"] or now) - now) + _STOP_SECONDS_MAX, _TTL_MAX)


def parse(value: object) -> StoredTimetable | None:
    """Return `value` if it is a valid stored timetable, or None if it is absent or malformed."""
    if not isinstance(value, dict) or "next" not in value:
        return None
    times = value.get("since"), value.get("renewed"), 0 if value["next"] is None else value["next"]
    return value if all(isinstance(time, int | float) and 0 <= time < 1e11 for time in times) else None


def next_fields(timetable: Timetable, due: float | None, jitter: Jitter = _NO_JITTER) -> StoredTimetable:
    """Return the fields that describe the next run, at `due`. They are stored so that readers need no time zone
    database."""
    following = None if due is None else timetable.after(due)
    start = {"start": jitter.start(due, following)} if jitter.seconds and due is not None else {}
    return {"next": due, "following": following, **start}


def _with_next(stored: StoredTimetable, timetable: Timetable, due: float | None, jitter: Jitter) -> StoredTimetable:
    return {field: stored[field] for field in stored if field != "start"} | next_fields(timetable, due, jitter)


def completed(
    timetable: Timetable,
    stored: StoredTimetable | None,
    due: float,
    now: float,
    *,
    ran: bool,
    jitter: Jitter = _NO_JITTER,
) -> StoredTimetable | None:
    """Return the new value of the stored timetable after a run has completed. `due` is the run's due time.

    `ran` is true if this process's timer performed the run.
    """
    if stored is None or stored["next"] is None:
        return stored
    # Only a host whose clock is ahead writes a `next` beyond the first due time from now. It would silence the alert.
    if stored["next"] > due and not (ran and stored["next"] > (timetable.after(now) or math.inf)):
        return stored
    return _with_next(stored, timetable, timetable.after(due), jitter)


def is_replaced(stored: StoredTimetable, others: Iterable[StoredTimetable | None], due: float, now: float) -> bool:
    """Return whether a timetable in `others` replaced `stored` before the time `due`.

    A replacement counts only if it is not overdue itself.
    """
    return any(
        other["renewed"] > stored["renewed"] and other["since"] < due and now < (other["next"] or 0)
        for other in filter(None, others)
    )


class SchedulePlan:
    """The state of one schedule in one process, while the coordinator is running.

    A check calls `start`, then `refreshed` and `accept` for the timetable's key, then `pending`, and optionally runs
    the job and calls `finish`. Between checks, the timer calls `advance`.
    """

    def __init__(
        self, timetable: Timetable, grace: float | None, jitter: Jitter = _NO_JITTER, *, immediately: bool = False
    ) -> None:
        self._timetable, self._grace, self._jitter, self._immediately = timetable, grace, jitter, immediately
        #: When the last check started.
        self._now = -math.inf
        #: The newest due time whose start has come, and the first one after it. Jitter delays their starts.
        self._due = self._following = self.due_start = self.next_start = math.inf
        #: The due time to which neither `grace` nor the jitter applies.
        self._first: object = None
        #: No run has fewer seconds than this in which it may start.
        self.window_min = max(0.0, min(grace or math.inf, timetable.period_floor - jitter.seconds))
        #: The due time that needs nothing more from this process. This is not a high-water mark, which would block all
        #: runs after the clock has been ahead.
        self._finished = -math.inf
        #: The `since` that the key had at the last check, and the one that applies here.
        self._stored_since: float | None = None
        self._since = math.inf
        #: When this process last made sure that the key is renewed.
        self._renewed: float | None = None
        #: The `renewed` that this check has read before a conflict, or -1 if the key was absent.
        self._seen: float | None = None

    def upkeep_at(self, now: float) -> float:
        """Return when a check is needed even if no run is pending, as after a start or after the clock was set back."""
        return -math.inf if self._renewed is None or now < self._now else self._renewed + RENEW_SECONDS

    def window(self, since: float) -> float:
        """Return for how many seconds after the time `since` the pending run may start.

        If its grace period is over by then, return the time that is left to report that.
        """
        end = self._grace_end()
        return max(0.0, min(end if since <= end else math.inf, self.next_start) - since)

    def _grace_end(self) -> float:
        return math.inf if self._grace is None or self._due == self._first else self.due_start + self._grace

    def start(self, now: float) -> None:
        """Start a check at the time `now`."""
        self._now, self._seen = now, None
        self.advance(now)

    def advance(self, now: float) -> None:
        """Move to the newest due time whose run may start at the time `now`."""
        if self.next_start <= now:
            self._move_to(self._following)  # for a cron expression, this is much faster than `latest`
        if not self.due_start <= now < self.next_start:
            self._move_to(self._timetable.latest(now))
            if now < self.due_start:
                self._move_to(self._timetable.latest(self._due - 0.001))

    def _move_to(self, due: float | None) -> None:
        after = self._timetable.after
        following = after(self._now if due is None else due)
        self._due, self._following = -math.inf if due is None else due, math.inf if following is None else following
        self.due_start = self._due if due == self._first else self._jitter.start(self._due, following)
        is_delayed = self._jitter.seconds and following is not None and following != self._first
        self.next_start = self._jitter.start(self._following, after(self._following)) if is_delayed else self._following

    def refreshed(
        self, stored: StoredTimetable | None, was_replaced: Callable[[StoredTimetable, float, float], bool]
    ) -> StoredTimetable:
        """Return the updated value for the timetable's config key. `stored` is the key's current value.

        `was_replaced(stored, due, now)` returns whether `due` was skipped because another timetable applied instead.
        """
        timetable, now, since, jitter = self._timetable, self._now, self._since_for(stored), self._jitter
        seen, self._seen = self._seen, -1 if stored is None else stored["renewed"]
        if stored is None:
            created = {"when": timetable.when, "tz": timetable.tz, "since": since, "renewed": now}
            if self._immediately and self._renewed is None and (first := timetable.latest(now)):
                return created | next_fields(timetable, first) | {"since": first - 0.001, "first": first, "start": now}
            return created | next_fields(timetable, timetable.after(since), jitter)
        if since < self._due <= stored["since"]:
            stored = _with_next(stored | {"since": since}, timetable, self._due, jitter)
        if self._renewed is None and stored["next"] != stored.get("first", -1):
            is_catching_up = (stored["next"] or math.inf) <= self._due and self.due_start < now - _RECENT_SECONDS
            if is_catching_up and was_replaced(stored, self._due, now):
                # A rollback. The job has not missed a run, so this timetable counts as new.
                stored = _with_next(stored | {"since": now}, timetable, timetable.after(now), jitter)
            elif jitter.seconds or "start" in stored:  # a deployment may have changed the jitter
                stored = _with_next(stored, timetable, stored["next"], jitter)
        # A start renews the key, because the alert follows the timetable that was renewed last. Workers that start
        # together share that renewal, or each would repeat its write until all the others have succeeded.
        if self._renewed is None:
            renews = seen in (None, stored["renewed"])
        else:
            renews = self._is_renewal_due() and not self._renewed < stored["renewed"] <= now
        return {**stored, "renewed": now} if renews else stored

    def accept(self, stored: StoredTimetable) -> None:
        """Record that the value returned by `refreshed` is now stored in the config map."""
        self._since, self._stored_since = self._since_for(stored), stored["since"]
        if self._is_renewal_due():
            self._renewed = self._now
        if (first := stored.get("first")) != self._first:
            self._first, self.due_start, self.next_start = first, math.inf, math.inf
            self.advance(self._now)
        # The key outlives a record that another timetable of the same job has superseded.
        if self._due <= self._since or self.is_done_in(stored):
            self.finish()

    def is_done_in(self, stored: StoredTimetable | None) -> bool:
        """Return whether the value of the timetable's key shows that the pending run has completed."""
        return stored is not None and stored["next"] == self._following

    def pending(self) -> float | None:
        """Return the due time of the pending run, or None if there is no pending run.

        This process should start that run unless another process starts it first.
        """
        return None if self._due == self._finished or math.isinf(self._due) else self._due

    def may_start(self, now: float) -> bool:
        """Return whether a run for the pending due time may start at the time `now`."""
        return self.due_start <= now < self.next_start and now <= self._grace_end()

    def is_missed(self) -> bool:
        """Return whether the grace period of the pending run was already over when this check started."""
        return not self.may_start(self._now)

    def finish(self) -> None:
        """Record that this process has nothing more to do for the pending due time."""
        self._finished = self._due

    def _is_renewal_due(self) -> bool:
        return self._renewed is None or not self._renewed <= self._now < self._renewed + RENEW_SECONDS

    def _since_for(self, stored: StoredTimetable | None) -> float:
        """Return the cutoff time. This process skips all runs that are due at or before the cutoff.

        A `since` in the future comes from a clock that is ahead, and must not block this process. But this clock may be
        the wrong one, so `refreshed` corrects the key only once a due time is affected.
        """
        now = self._now
        if stored is not None and stored["since"] <= now:
            return float(stored["since"])
        if stored is not None and stored["since"] == self._stored_since:
            return min(self._since, now)
        recent = now - _RECENT_SECONDS
        if self.due_start > recent:  # jitter may have delayed the start of an older due time
            recent = min(recent, self._due - 0.001)
        return min(now, max(self._since, self._finished, recent))
