"""Lets a group's only member skip heartbeats while it is idle.

Such a member has no follower to contact, so its heartbeats only drive housekeeping. While no work is pending and no
session is about to expire, one heartbeat a second is enough. TTLs and lock-delays have timers of their own. As soon as
there is work, the heartbeats resume on their original schedule.
"""

import math

from coord._client.lock_requests import LockRequests
from coord._member.clients.service import Service
from coord._member.membership_requests import MembershipRequests
from coord._member.state import ReplicaState

#: The longest interval between two heartbeats.
_IDLE_SECONDS = 1.0
#: With more sessions, their renewals cause most wake-ups, and are cheaper in one batch per heartbeat.
_SESSIONS_MAX = 16


class IdleHeartbeats:
    """Postpones the leader's next heartbeat, and maintains `ReplicaState.idle_until`."""

    def __init__(
        self, replica: ReplicaState, service: Service, requests: LockRequests, membership_requests: MembershipRequests
    ) -> None:
        self._replica = replica
        self._service = service
        self._requests = requests
        self._membership_requests = membership_requests
        self._heartbeat_at = -math.inf
        #: The end of the log at the last heartbeat.
        self._last_index = -1

    @property
    def has_new_entries(self) -> bool:
        return self._replica.core.log.last_index != self._last_index

    def update(self, had_heartbeat: bool) -> None:
        """Start, continue or end the idle period. Call this at the end of each full loop iteration."""
        replica = self._replica
        leading = replica.core.leading
        tasks = replica.leader_tasks
        if leading is None or tasks is None:
            replica.idle_until = None
        elif had_heartbeat:
            # The member must wake for its own session anyway.
            until = min(replica.now + _IDLE_SECONDS, replica.own.deadline())
            if replica.now < leading.heartbeat_due < until and self._is_idle() and not tasks.has_work_by(until):
                replica.idle_until = until
                replica.core.schedule_heartbeat(until)
                tasks.expect_heartbeat(until, is_idle=True)
            elif replica.idle_until is not None:
                replica.idle_until = None
                tasks.expect_heartbeat(leading.heartbeat_due, is_idle=False)
            self._heartbeat_at = replica.now
            self._last_index = replica.core.log.last_index
        elif replica.idle_until is not None:
            if not self._is_idle():
                replica.idle_until = None
                interval = replica.options.heartbeat
                regular = replica.now + interval - (replica.now - self._heartbeat_at) % interval
                replica.core.schedule_heartbeat(min(leading.heartbeat_due, regular))
            tasks.expect_heartbeat(leading.heartbeat_due, is_idle=replica.idle_until is not None)

    def _is_idle(self) -> bool:
        replica = self._replica
        leading = replica.core.leading
        # A member of an elastic group keeps looking for peers.
        if leading is None or leading.progress or self.has_new_entries or replica.seeds.voters:
            return False
        return (
            replica.machine.applied_index == self._last_index
            and len(replica.machine.sessions) <= _SESSIONS_MAX
            and not (len(replica.numbering) or len(self._membership_requests) or self._requests.needs_housekeeping)
            and self._service.is_idle()
        )
