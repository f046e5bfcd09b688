"""The rules of `schedule`: which run may start, what is stored about the timetable, and when to check again.

This module does no I/O and reads no clock. All times are Unix timestamps from this process's wall clock.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Iterable
from typing import Any

from coord._consensus.wire.timetable import Timetable
from coord._features.jobs.records import KEEP_SECONDS

#: Seconds between two renewals of the timetable's key by one process.
RENEW_SECONDS = 21_600.0
_DAY = 86_400.0
#: The config map accepts no TTL of a billion seconds or more.
_TTL_MAX = 9e8
#: A process waits up to this long after a due time, so that most workers find the run started and skip the lock.
JITTER_SECONDS = 0.25
#: If the timetable's key is deleted or replaced while a process is running, a due time of this age still runs.
_RECENT_SECONDS = 60.0
_KEEP_PERIODS, _KEEP_SECONDS_MIN = 100, 600.0

#: The value of the timetable's key: `when`, `tz`, `since`, `next`, `following` and `renewed`.
StoredTimetable = dict[str, Any]


def keep_seconds(timetable: Timetable) -> float:
    """Return how long the records of older runs are kept."""
    return min(max(_KEEP_PERIODS * timetable.period(0.0), _KEEP_SECONDS_MIN), KEEP_SECONDS)


def key_ttl(stored: StoredTimetable, now: float) -> float:
    """Return the TTL of the timetable's config key.

    The key lasts for two days or until one day after the next due time, whichever is later.

    The key of a monthly job must outlast its workers. Otherwise the alert would not fire and a missed run would be
    lost.
    """
    return min(max(2 * _DAY, float(stored["next"] or now) - now + _DAY), _TTL_MAX)


def parse(value: object) -> StoredTimetable | None:
    """Return `value` if it is a valid stored timetable, or None if it is absent or malformed."""
    if not isinstance(value, dict) or "next" not in value:
        return None
    times = value.get("since"), value.get("renewed"), 0 if value["next"] is None else value["next"]
    return value if all(isinstance(time, int | float) and 0 <= time < 1e11 for time in times) else None


def next_fields(timetable: Timetable, due: float | None) -> StoredTimetable:
    """Return the `next` and `following` fields for `due`. Both are stored so that readers need no time zone
    database."""
    return {"next": due, "following": None if due is None else timetable.after(due)}


def completed(
    timetable: Timetable, stored: StoredTimetable | None, due: float, now: float, *, ran: bool
) -> StoredTimetable | None:
    """Return the new value of the stored timetable after a run has completed. `due` is the run's due time.

    `ran` is true if this process's timer performed the run.
    """
    if stored is None or stored["next"] is None:
        return stored
    # Only a host whose clock is ahead writes a `next` beyond the first due time from now. It would silence the alert.
    ahead = ran and stored["next"] > (timetable.after(now) or math.inf)
    if stored["next"] > due and not ahead:
        return stored
    return {**stored, **next_fields(timetable, timetable.after(due))}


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

    When `is_waiting` is false, the timer runs a check. It calls `start`, then `refreshed` and `accept` for the
    timetable's key, then `pending`, optionally runs the job and calls `finish`, and finally calls `wait`.
    """

    def __init__(self, timetable: Timetable, grace: float | None, seed: str) -> None:
        """Create a plan. `seed` determines the jitter, and differs between processes and between schedules."""
        self._timetable, self._grace, self._seed = timetable, grace, seed
        #: When the next check is due.
        self.wake_at = -math.inf
        #: When the last check started. The newest due time then, and the first one after it.
        self._now, self._due, self._following = -math.inf, math.inf, math.inf
        #: The due time that needs nothing more from this process. This is not a high-water mark, which would block all
        #: runs after the clock has been ahead.
        self._finished = -math.inf
        #: The `since` that the key had at the last check, and the one that applies here.
        self._stored_since: float | None = None
        self._since = math.inf
        #: When this process last made sure that the key is renewed.
        self._renewed: float | None = None

    def is_waiting(self, now: float) -> bool:
        """Return whether it is too early for the next check.

        Returns False if the clock was set back to before the last check.
        """
        return self._now <= now < self.wake_at

    def start(self, now: float) -> None:
        """Start a check at the time `now`."""
        self._now = now
        if not self._due <= now < self._following:
            due, following = self._timetable.latest(now), self._timetable.after(now)
            self._due = -math.inf if due is None else due
            self._following = math.inf if following is None else following

    def refreshed(
        self, stored: StoredTimetable | None, was_replaced: Callable[[StoredTimetable, float, float], bool]
    ) -> StoredTimetable:
        """Return the updated value for the timetable's config key. `stored` is the key's current value.

        `was_replaced(stored, due, now)` returns whether `due` was skipped because another timetable applied instead.
        """
        timetable, now, since = self._timetable, self._now, self._since_for(stored)
        if stored is None:
            first = next_fields(timetable, timetable.after(since))
            return {"when": timetable.when, "tz": timetable.tz, "since": since, **first, "renewed": now}
        if since < self._due <= stored["since"]:
            stored = {**stored, "since": since, **next_fields(timetable, self._due)}
        is_catching_up = self._renewed is None and (stored["next"] or math.inf) <= self._due < now - _RECENT_SECONDS
        if is_catching_up and was_replaced(stored, self._due, now):
            # A rollback. The job has not missed a run, so this timetable counts as new.
            stored = {**stored, "since": now, **next_fields(timetable, timetable.after(now))}
        # A start always renews the key, because the alert follows the timetable that was renewed last.
        if self._renewed is None or (self._is_renewal_due() and not self._renewed < stored["renewed"] <= now):
            stored = {**stored, "renewed": now}
        return stored

    def accept(self, stored: StoredTimetable) -> None:
        """Record that the value returned by `refreshed` is now stored in the config map."""
        self._since, self._stored_since = self._since_for(stored), stored["since"]
        if self._is_renewal_due():
            self._renewed = self._now
        # The key outlives a record that another timetable of the same job has superseded.
        if self._due <= self._since or stored["next"] == self._following:
            self.finish()

    def pending(self) -> float | None:
        """Return the due time of the pending run, or None if there is no pending run.

        This process should start that run unless another process starts it first.
        """
        return None if self._due == self._finished else self._due

    def may_start(self, now: float) -> bool:
        """Return whether a run for the pending due time may start at the time `now`."""
        return self._due <= now < self._following and (self._grace is None or now <= self._due + self._grace)

    def is_missed(self) -> bool:
        """Return whether the grace period of the pending run was already over when this check started."""
        return not self.may_start(self._now)

    def finish(self) -> None:
        """Record that this process has nothing more to do for the pending due time."""
        self._finished = self._due

    def wait(self, now: float, seconds: float | None = None) -> None:
        """End the current check, and schedule the next check.

        The next check happens at the next due time. It happens earlier if `seconds` elapse first or, without `seconds`,
        if the timetable's key must be renewed first.
        """
        other = (self._renewed or now) + RENEW_SECONDS if seconds is None else now + seconds
        longest = min(JITTER_SECONDS, (self._grace or math.inf) / 4)
        jitter = random.Random(f"{self._seed} {self._following}").uniform(0, longest)
        self.wake_at = min(self._following + jitter, other)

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
        return min(now, max(self._since, self._finished, now - _RECENT_SECONDS))
