"""Keeps restarted voters from reviving a group that was recovered without them.

Voters that return together may form a majority of the old group, and would elect a leader before they notice the
recovered group. A restarted member therefore does not campaign until every address in DNS has responded, or a timeout
has passed. If a former member responds from another group, the wait continues, and `recovery` makes this member rejoin.

Raft ends the wait as soon as there is a leader or a vote request. The sender has kept running or has completed its own
check, and a working majority must not lose its writes to a minority that has recovered.

A sole voter never waits. If a majority restarts together while a listed host is silent or DNS fails, the election takes
the whole timeout, which is 30 s by default.
"""

import math

from coord._consensus.wire.frame import Identity, same_cluster
from coord._member.elastic.survivor_scan import EXPECTED_TIMEOUTS, SurvivorScan
from coord._member.state import ReplicaState


class RestartCheck:
    """Decides when a member that has started with the data of a group may campaign."""

    def __init__(self, replica: ReplicaState) -> None:
        self._replica = replica
        self._timeout = EXPECTED_TIMEOUTS * replica.options.election_timeout[1]
        #: When this member would have campaigned without the check.
        self._election_due = replica.core.election.due
        #: The name of a former member that has responded from another group. Its later silence changes nothing.
        self._moved = ""

    @property
    def is_pending(self) -> bool:
        """Whether this member still waits for the responses that decide the check."""
        return self._replica.core.election.is_suspended and not self._moved

    def on_report(self, sender: Identity) -> None:
        """Record the sender of a probe response if a recovery has moved it from this member's group to another."""
        replica = self._replica
        record = replica.core.membership.members.get(sender.name)
        is_foreign = sender.group_number and not same_cluster(sender, replica.identity)
        if is_foreign and record is not None and record.incarnation == sender.incarnation:
            self._moved = sender.name

    def advance(self, scan: SurvivorScan, waited: float) -> str:
        """End the wait if possible, `waited` seconds after it started. Return the reason if it delays an election."""
        replica = self._replica
        core = replica.core
        if not core.election.is_suspended:
            return ""
        if self._moved:
            return (
                f"{self._moved} has recovered the group without this member, which is waiting to join the recovered "
                "group. If that group is permanently lost, restart this member"
            )
        is_late = replica.now >= self._election_due
        if waited < self._timeout and (unanswered := scan.unanswered_reason()):
            reason = (
                f"this member has restarted, and checks for up to {self._timeout:g} s whether its group was recovered "
                f"without it: {unanswered}"
            )
            return reason if is_late else ""
        core.suspend_campaigns(False)
        # A stopped timer means that `Refusals` has found the recovered group.
        if is_late and core.election.due < math.inf:
            core.schedule_election(replica.now + core.rng.uniform(0, replica.options.heartbeat))
        return ""
