"""What a member has heard about its group: whether there is a leader and a majority, and how old its own state is.

All of it may be out of date a moment later. What must not live here: anything that changes something.
"""

from __future__ import annotations

from coord.engine.turn import Turn
from coord.machine.state_machine import Machine
from coord.member.freshness import Freshness
from coord.member.registers import Registers
from coord.raft.core import Core
from coord.raft.quorum import majority
from coord.raft.roles import LEADER


class ReplicaStatus(Turn):
    """The part of a replica that others ask."""

    core: Core
    freshness: Freshness
    registers: Registers
    machine: Machine
    #: The end of a leader's read lease: until then the local state is the group's newest, for a reader that looks at
    #: the clock first and then at the state. Not while entries wait to be applied, of which others may hear first.
    reads_until = float("-inf")
    #: When each member was last heard.
    _heard: dict[str, float]

    def handed_over(self) -> str | None:
        """How the transfer ended: "" it worked, else why not; None while it is under way."""
        core = self.core
        if core.role != LEADER:
            return "" if core.leader is not None else None
        return None if core.transfer_state is not None else core.transfer_failure or "it was given up"

    def age(self, now: float) -> float:
        """Return an upper bound on the staleness of the local state, in seconds. From any thread."""
        return max(0.0, now - self.freshness.fresh_at)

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
