"""Stores the `Seen` values that have been recorded for one hold, or for one run of a job.

The values are kept in sets, to which threads and signal handlers can add without a mutex.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Protocol

from coord._client.lease import Lease
from coord._features.running.consequences import JOB, Seen
from coord._platform.forks import WeakOrderedSet

if TYPE_CHECKING:
    from coord._client.loop import Loop

#: Returns increasing numbers, which order the ends of terms and the starts of runs across coordinators.
next_moment: Callable[[], int] = partial(next, itertools.count())


class _Hold(Protocol):
    name: str

    @property
    def was_granted(self) -> bool: ...

    @property
    def has_ended(self) -> bool: ...


class HoldLosses:
    """The ways in which the application has seen the loss of one hold, on any thread."""

    #: The run of the job that the hold was passed to.
    run: RunLosses | None = None

    def __init__(self) -> None:
        self.seen: set[Seen] = set()
        #: The ids of the threads that have seen that the work under the hold must stop.
        self.threads: set[int] = set()

    def seen_by(self, thread: int) -> set[Seen]:
        """Return the `Seen` values that apply to a function that runs on `thread`."""
        return self.seen | {Seen.END_ON_OWN_THREAD} if thread in self.threads else self.seen


class RunLosses:
    """The losses that one run has seen. It does not refer to the coordinator, as a context may outlive the run."""

    def __init__(self, loop: Loop, lease: Lease, is_stopping: Callable[[], bool], *, takes_hold: bool) -> None:
        self._is_stopping = is_stopping
        self._lease = lease
        self._instance = loop.local.own.instance
        self._started_at = loop.clock()
        self._moment = next_moment()
        self.has_returned = False
        #: Whether a timer performs the run.
        self.is_in_background = False
        #: By the `id` of each `Skipper` below the job's decorator: whether it ran the body, or None before a call.
        self.guards: dict[int, bool | None] = {}
        # A function that takes a `hold` argument may learn of the end of its session from a rejected token.
        self._seen = {Seen.WATCHER} if takes_hold else set()
        #: The holds that the function has requested.
        self._holds: WeakOrderedSet[_Hold] = WeakOrderedSet()

    def record_request(self, hold: _Hold) -> None:
        if not self.has_returned:
            self._holds.add(hold)

    def open_holds(self) -> list[_Hold]:
        """Return the holds that the function has acquired, and that have not ended."""
        return [hold for hold in self._holds.all() if hold.was_granted and not hold.has_ended]

    def record_loss(self) -> None:
        if not self.has_returned:
            self._seen.add(Seen.LOSS)
            if self._is_stopping():
                self._seen.add(Seen.LOSS_AT_STOP)

    def record_watcher(self) -> None:
        if not self.has_returned:
            self._seen.add(Seen.WATCHER)

    def close(self) -> None:
        """Stop recording, because the function has ended."""
        self.has_returned = True

    def started_before(self, moment: float) -> bool:
        return self._moment < moment

    def is_replaced_by(self, loop: Loop, session: int) -> bool:
        """Return whether `session`, which belongs to `loop`, has replaced the session in which the run started."""
        return self._instance == loop.local.own.instance and session != self._lease.session

    @property
    def allows_new_hold(self) -> bool:
        """Whether the run can still count if its hold is replaced."""
        return not self._seen & JOB.prevents_resumption

    def may_have_seen(self, moment: int) -> bool:
        """Return whether the function has seen a loss, which may be the one that happened at `moment`."""
        return Seen.LOSS in self._seen and self.started_before(moment)

    def may_be_unfinished(self, now: float) -> bool:
        """Return whether the function may have returned early because of a loss, so that the run must not count."""
        was_invalid = not self._lease.is_valid(now) or self._lease.invalid_at >= self._started_at
        if was_invalid and self._seen & JOB.voids_result_after_outage:
            return True
        return bool(self._seen & JOB.voids_result_at_stop)

    def await_verdict(self, loop: Loop) -> None:
        """If the function has seen a loss, block until the lease has been renewed or has run out.

        A function may return as soon as an outage starts, while its lease is still valid. A success that was sent at
        that time would be applied after the outage.
        """
        returned_at = loop.clock()

        def is_decided() -> bool | None:
            return self._lease.confirmed_at >= returned_at or self.may_be_unfinished(loop.clock()) or None

        if self._seen & JOB.voids_result_after_outage and not is_decided():
            loop.post(loop.local.own.renew_now)
            loop.when(is_decided, returned_at + loop.engine.options.lease)
