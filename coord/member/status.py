"""What a member has heard about its group: whether there is a leader and a majority, and how old its own state is.

All of it may be out of date a moment later. What must not live here: anything that changes something.
"""

from __future__ import annotations

from coord.engine.turn import Turn
from coord.machine.state_machine import Machine
from coord.member.freshness import Freshness
from coord.member.refusals import Refusals
from coord.member.registers import Registers
from coord.raft.core import Core
from coord.raft.quorum import majority
from coord.raft.roles import LEADER

#: Seconds for which the first plain read of a restarted member waits until its copy is up to date.
FIRST_COPY_SECONDS = 1.0


class ReplicaStatus(Turn):
    """The part of a replica that others ask."""

    core: Core
    freshness: Freshness
    refusals: Refusals
    registers: Registers
    machine: Machine
    #: The end of a leader's read lease: until then the local state is the group's newest, for a reader that looks at
    #: the clock first and then at the state. Not while entries wait to be applied, of which others may hear first.
    reads_until = float("-inf")
    #: When each member was last heard.
    _heard: dict[str, float]

    @property
    def can_send(self) -> bool:
        return self.core.leader is not None

    @property
    def is_lone(self) -> bool:
        return self.core.lone

    def handed_over(self) -> str | None:
        """How the transfer ended: "" it worked, else why not; None while it is under way."""
        leading = self.core.leading
        if leading is None:
            return "" if self.core.leader is not None else None
        return None if leading.transfer_state is not None else leading.transfer_failure or "it was given up"

    def age(self, now: float) -> float:
        """Return an upper bound on the staleness of the local state, in seconds. From any thread."""
        return max(0.0, now - self.freshness.fresh_at)

    def is_loading(self, now: float) -> bool:
        """Return whether reads must wait: this member has no data yet, and its group can be reached. For one election
        timeout after the start the group counts as reachable, because connections take time. From any thread."""
        if not self.freshness.is_blank:
            return False
        is_new = now < self.freshness.started_at + max(FIRST_COPY_SECONDS, self.options.election_timeout[1])
        return is_new or bool(self.refusals.reason or self.refusals.elsewhere) or not self.lacks_majority()

    def lacks_majority(self) -> bool:
        """Return whether no leader is known and no majority was heard within an election timeout."""
        if self.quorum_ok():
            return False
        membership = self.core.membership
        return len(membership.members) - len(self.silent_members()) < majority(len(membership.voters))

    def group_time(self) -> int:
        """Cluster time as this member knows it now, nanoseconds; a follower may be a keepalive behind."""
        core = self.core
        return max(self.machine.time, core.cluster_time() if core.role == LEADER else core.clock_base)

    def quorum_ok(self) -> bool:
        """As far as this member knows: there is a leader, and if it is this one, a majority follows it."""
        core = self.core
        if core.role == LEADER:
            return core.leads_surely and self.now - core.quorum_contact() <= self.options.election_timeout[1]
        return core.leader is not None

    def may_decide(self) -> bool:
        """Whether the group can still decide anything, as far as this member knows: it runs, and a majority is left."""
        quorums, ghosts, gone = self.core.quorums, self.core.membership.ghosts, self.core.gone
        return self.failure is None and all(
            sum(name not in gone and name not in ghosts for name in voters) >= majority(len(voters))
            for voters in quorums
        )

    @property
    def under_way(self) -> int:
        """How many commands are expected to be decided soon."""
        core = self.core
        own, uncommitted = self.unanswered, core.log.last_index - core.commit
        if (paxos := self.registers.paxos) is not None and paxos.proposer.active:
            return own + len(paxos.proposer.active)
        return 0 if core.leader is None else own if own > uncommitted else uncommitted

    def silence(self, name: str) -> float:
        """Seconds since member `name` was last heard from; infinite when never."""
        return self.now - self._heard.get(name, float("-inf"))

    def silent_members(self) -> list[str]:
        """Members not heard from within an election timeout."""
        patience = self.options.election_timeout[1]
        return [name for name in self.core.others if self.silence(name) > patience]
