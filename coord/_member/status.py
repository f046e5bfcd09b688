"""A member's view of its group: whether there is a leader and a majority, and how stale its own state is.

Every result may be out of date a moment later.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from coord._consensus.raft.quorum import majority
from coord._consensus.raft.roles import LEADER

if TYPE_CHECKING:
    from coord._member.replica import Replica

#: Seconds for which the first plain read of a restarted member waits until its copy is up to date.
FIRST_COPY_SECONDS = 1.0


class ReplicaStatus:
    """Answers queries about a replica without changing it."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        #: When the last Raft message of each member arrived. The replica records it.
        self.last_contact: dict[str, float] = {}

    def transfer_result(self) -> str | None:
        """Return "" if the leadership transfer succeeded, the reason if it failed, and None while it is in progress."""
        core = self._replica.core
        leading = core.leading
        if leading is None:
            return "" if core.leader is not None else None
        return None if leading.transfer_state is not None else leading.transfer_failure or "it was aborted"

    def age(self, now: float) -> float:
        """Return an upper bound on the staleness of the local state, in seconds. Any thread may call this."""
        return max(0.0, now - self._replica.freshness.fresh_at)

    def is_loading(self, now: float) -> bool:
        """Return whether reads must wait because this member has no data yet and its group is reachable. For one
        election timeout after startup the group is assumed to be reachable, because connecting takes time. Any thread
        may call this."""
        replica = self._replica
        if not replica.freshness.is_blank:
            return False
        if replica.seeds.voters:
            return True  # a spare never gets data, and must not report every key as absent
        is_new = now < replica.freshness.started_at + max(FIRST_COPY_SECONDS, replica.options.election_timeout[1])
        return (
            is_new or bool(replica.refusals.reason or replica.refusals.from_other_groups) or not self.lacks_majority()
        )

    def lacks_majority(self) -> bool:
        """Return whether this member has no leader and has not heard from a majority within an election timeout."""
        if self.quorum_ok():
            return False
        membership = self._replica.core.membership
        return len(membership.members) - len(self.silent_members()) < majority(len(membership.voters))

    def quorum_ok(self) -> bool:
        """Return whether this member knows of a leader. On the leader, also require recent contact with a majority."""
        replica, core = self._replica, self._replica.core
        if core.role == LEADER:
            return (
                core.is_established_leader
                and replica.now - core.quorum_contact() <= replica.options.election_timeout[1]
            )
        return core.leader is not None

    def may_decide(self) -> bool:
        """Return whether the group may still be able to commit. This is False if this member has stopped, or if a
        majority is known to be down."""
        core = self._replica.core
        placeholders, gone = core.membership.placeholders, core.gone
        return self._replica.failure is None and all(
            sum(name not in gone and name not in placeholders for name in voters) >= majority(len(voters))
            for voters in core.quorums
        )

    def silence(self, name: str) -> float:
        """Return the seconds since the last message from member `name`, or infinity if there was none."""
        return self._replica.now - self.last_contact.get(name, -math.inf)

    def silent_members(self) -> list[str]:
        """Return the members that have sent nothing within an election timeout."""
        timeout = self._replica.options.election_timeout[1]
        return [name for name in self._replica.core.others if self.silence(name) > timeout]
