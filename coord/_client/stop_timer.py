"""Decides when the work under a lock must stop, because the session's lease has been invalid for too long.

A holder cannot distinguish an outage of its group from a partition, during which the lock passes on after the
lock-delay. The first half of that delay is left for the lease to recover, and the second half for the work to stop.

Setting `stopping` at the end of the lease would cancel work in shorter outages, and setting it at the end of the delay
would leave no time for cleanup. A shorter `session_grace` is not a substitute, because a process that abandons its
session releases locks whose synchronous work is still running.
"""

import math
from collections.abc import Iterable

from coord._client.lease import JEOPARDY, SUSPENDED, Lease
from coord._client.lock_request import LockRequest
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord.options import Options

#: Seconds that a process gets to renew its lease after a pause, once its group has had time to elect a leader.
_RENEWAL_SECONDS = 2.0
#: The longest interval between two checks while renewals are overdue. A check that runs late reveals a pause.
_CHECK_SECONDS = 0.5


class StopTimer:
    """Calls `LockRequest.on_overdue` for the holds of one process. Runs on the loop's thread."""

    def __init__(self, options: Options) -> None:
        #: When `check` must run next. It must also run whenever the lease's state changes.
        self.due = math.inf
        #: A check that is this late counts as a pause. Any pause that alone can exhaust a lease is at least this long.
        self._pause_seconds = min(_RENEWAL_SECONDS, options.lease - options.jeopardy)
        #: How long a pause postpones the signal. The group may have been paused too, as on a laptop. Its leader then
        #: steps down, and the next election can start a whole timeout later.
        self._recovery_seconds = options.election_timeout[1] + _RENEWAL_SECONDS
        self._checked_at = -math.inf
        self._resumed_at = -math.inf
        #: A hold is overdue, but this process has just resumed. Further pauses must not postpone its signal forever.
        self._is_postponing = False

    def check(self, lease: Lease, requests: Iterable[LockRequest], now: float) -> None:
        """Signal the overdue holds among `requests`, and set `due`."""
        expected_at = min(self.due, lease.changes_at(max(self._checked_at, lease.confirmed_at)))
        self._checked_at = now
        self.due = math.inf
        was_postponing = self._is_postponing
        self._is_postponing = False
        if lease.state(now) not in (JEOPARDY, SUSPENDED):
            return
        if now - expected_at >= self._pause_seconds and not was_postponing:
            self._resumed_at = now
        for request in requests:
            if (on_overdue := request.on_overdue) is None or request.lease is not lease:
                continue
            overdue_at = lease.valid_until + request.delay / NANOSECONDS / 2
            signal_at = max(overdue_at, self._resumed_at + self._recovery_seconds)
            if now >= signal_at:
                request.on_overdue = None
                on_overdue()
            else:
                self._is_postponing |= now >= overdue_at
                self.due = min(self.due, signal_at, now + _CHECK_SECONDS)
