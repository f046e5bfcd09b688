"""Decides when a member's loop iteration may take the fast path, which skips the timer checks.

Checking every timer costs about as much as replicating a write. So after a full iteration, those that only replicate
reuse its deadline. Messages, writes and reads take the same steps in both kinds of iteration.

A timer that starts in a fast iteration is not noticed until the next full one, which follows within `_FULL_HEARTBEATS`.
That is soon enough for retries and housekeeping. `FastPath.deadline` checks the few timers that can be shorter.
"""

import math

from coord._member.clients.service import Service
from coord._member.freshness import Freshness
from coord._member.snapshots import Snapshots
from coord._member.state import ReplicaState

#: Heartbeats after a full iteration during which iterations may be fast. Less than one, so that a follower's next
#: heartbeat gets a full iteration, and the work that is due around then needs no wake-up of its own.
_FAST_HEARTBEATS = 0.9
#: Heartbeats after a full iteration by which the next one is due, if there was a fast one in between.
_FULL_HEARTBEATS = 1.5


class FastPath:
    """Caches the deadline from the last full loop iteration, and tracks whether that deadline is still valid."""

    def __init__(self, replica: ReplicaState, freshness: Freshness, service: Service, snapshots: Snapshots) -> None:
        self._freshness, self._service, self._snapshots = freshness, service, snapshots
        self._replica = replica
        #: Iterations before this time may be fast.
        self.until = -math.inf
        #: When the next full iteration is due, if there is a fast one before it.
        self.full_due = -math.inf
        self._lease = replica.own.lease
        self._eventful = 0

    @property
    def is_steady(self) -> bool:
        """Whether only routine work has happened since the last full iteration, which found a steady state."""
        return self.until > -math.inf

    def start(self, due: float) -> None:
        """Enable the fast path if the member is in a steady state. `due` is the deadline for the next full loop
        iteration."""
        replica = self._replica
        core, own, now, heartbeat = replica.core, replica.own, replica.now, replica.options.heartbeat
        has_leader = core.leader is not None and (core.leading is None or core.is_established_leader)
        self.until = now + _FAST_HEARTBEATS * heartbeat if has_leader and own.is_valid else -math.inf
        self.full_due = min(due, now + _FULL_HEARTBEATS * heartbeat)
        self._lease, self._eventful = own.lease, replica.machine.complex_commands

    def stop(self) -> None:
        """Leave the fast path for the current iteration, because something other than replication has happened."""
        self.until = -math.inf

    def deadline(self) -> float | None:
        """Return the deadline for the next iteration, or None if the current iteration must leave the fast path."""
        replica = self._replica
        if replica.now >= self.until or replica.own.lease is not self._lease or self._lease.ended:
            return None
        due, tasks = self.full_due, replica.leader_tasks
        if tasks is not None:
            if replica.machine.complex_commands != self._eventful:
                # A command may have started a TTL or a lock-delay.
                self._eventful = replica.machine.complex_commands
                self.full_due = due = min(due, tasks.deadline())
            due = min(due, replica.core.deadline())  # commit notices and deferred appends
            if replica.now - self._freshness.fresh_at > replica.options.heartbeat:
                self._freshness.record_quorum()
        return min(due, self._service.due(), self._snapshots.due())
