"""Keeps the set of Paxos acceptors (the roster) in sync with the Raft voters. This runs on the leader.

A new voter becomes an acceptor after its promotion. A voter stops being an acceptor before it is removed or demoted,
because it may shut down immediately afterwards and the roster change may need it for the old majority.
"""

import math

from coord._consensus.machine import commands
from coord._consensus.machine.roster import MemberId, Roster
from coord._consensus.paxos.engine import Paxos
from coord._consensus.raft.batch import encode_entry
from coord._consensus.raft.membership import DEMOTE, REMOVE, REPLACE, MemberChange, placeholder_name
from coord._consensus.raft.membership_changes import objection
from coord._member.state import ReplicaState

#: Seconds for which a member is excluded from the acceptors after the last request to remove or demote it.
_LEAVING_SECONDS = 10.0


class RosterChanges:
    def __init__(self, member: ReplicaState) -> None:
        self._member = member
        self._leaving, self._leaving_until = "", -math.inf
        self._demoting = False
        #: Term and log index of the last step that was proposed.
        self._proposed = (0, 0)

    def advance(self, paxos: Paxos) -> bool:
        """Propose the next change to the set of acceptors, if any. Return whether a change was proposed."""
        member = self._member
        core, roster = member.core, member.machine.roster
        if not self._is_settled() or not core.accepting:
            return False
        if member.now > self._leaving_until or self._leaving not in core.membership.members:
            self._leaving = ""
        step = self._step(self._leaving, bool(roster.incoming) and paxos.rescanned(roster.epoch))
        if step is roster:
            return False
        self._proposed = core.term, core.propose(member.now, [encode_entry(commands.set_roster(step))])
        return True

    def objection(self, change: MemberChange) -> str:
        """Return why this membership change must wait, or "" if it can proceed."""
        member = self._member
        core, roster = member.core, member.machine.roster
        if self._demoting and self._leaving not in core.voters:
            self._leaving = ""  # the demotion is complete, so another member may leave or this one may return
        in_use = roster.epoch or self._proposed[0] == core.term
        if (
            not in_use
            or change.kind not in (DEMOTE, REMOVE, REPLACE)
            or not core.is_established_leader
            or objection(core.membership, change)
        ):
            return ""
        leaving = change.name if change.kind != REPLACE else ""
        if self._is_settled() and not roster.incoming and not self._step(leaving).incoming:
            return ""
        present = [(seat.name, seat.incarnation) for seat in roster.seats if seat.number in roster.acceptors]
        if not (self._can_decide(self._voters(leaving)) and self._can_decide(present)):
            return "" if change.force else "too few register acceptors are responding. Restart them or force it"
        if leaving and self._leaving in ("", leaving):
            self._leaving, self._leaving_until = leaving, member.now + _LEAVING_SECONDS
            self._demoting = change.kind == DEMOTE
        return "the registers are being copied to their new acceptors"

    def abandon(self, name: str) -> None:
        """Stop preparing to remove or demote `name`, so that changes to other members are not blocked."""
        if self._leaving == name:
            self._leaving = ""

    def _is_settled(self) -> bool:
        """Return whether this member is the leader and has applied all membership and roster changes in its log."""
        core, applied = self._member.core, self._member.machine.applied_index
        if core.leading is None:
            return False
        start = max(core.leading.term_start, core.history.latest_index)
        caught_up = applied >= start and (core.term, applied) >= self._proposed
        return core.is_established_leader and caught_up and not core.membership.outgoing

    def _step(self, leaving: str, rescanned: bool = False) -> Roster:
        members = self._member.core.membership.members
        known = [(name, record.incarnation) for name, record in members.items() if record.incarnation]
        return self._member.machine.roster.towards(known, self._voters(leaving) or self._voters(""), rescanned)

    def _voters(self, without: str) -> list[MemberId]:
        """Return all voters except the member named `without`. A placeholder voter stays in the roster until its
        successor is promoted."""
        membership = self._member.core.membership
        voters = [(name, record.incarnation) for name, record in membership.members.items() if record.voter]
        voters += [
            (placeholder_name(placeholder), int(placeholder.rpartition(" ")[2], 16))
            for placeholder in membership.placeholders
        ]
        return [who for who in voters if who[0] != without]

    def _can_decide(self, acceptors: list[MemberId]) -> bool:
        member, timeout = self._member, self._member.options.election_timeout[1]
        there = [who[0] for who in acceptors if member.core.membership.has(*who)]
        return 2 * sum(name == member.core.name or member.silence(name) <= timeout for name in there) > len(acceptors)
