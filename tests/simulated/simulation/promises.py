"""Checks that the state which a message promises is on the sender's disk when the message is sent.

The checker reads the simulated disk, not the sender's view of it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord._consensus.raft.messages import (
    Append,
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    LeaderPersisted,
    Message,
    Propose,
    ReadResponse,
    SnapshotChunk,
    SnapshotOffer,
    Unknown,
    VoteRequest,
    VoteResponse,
)
from coord._consensus.raft.roles import CANDIDATE
from coord._consensus.wire.peer_messages import (
    AnyMessage,
    ChangeRequest,
    ChangeResponse,
    Introduction,
    Keepalive,
    KeepaliveResponse,
)
from coord.testing.process import SimProcess
from simulated.simulation.truth import Truth

if TYPE_CHECKING:
    from simulated.simulation.simulator import GroupSimulation

#: These messages promise nothing about the sender's disk.
_HARMLESS = (Propose, Keepalive, SnapshotChunk, Unknown, Introduction, ChangeRequest, ChangeResponse)
#: Only a leader sends these messages.
_LEADERS_WORDS = (Append, Heartbeat, LeaderPersisted, SnapshotOffer, KeepaliveResponse)


class Promises:
    def __init__(self, sim: GroupSimulation, truth: Truth) -> None:
        self._sim = sim
        self._truth = truth
        #: By (term, candidate's name): the disks whose members granted their pre-vote.
        self._would_vote: dict[tuple[int, str], set[int]] = {}
        #: The highest term that each disk's member has sent.
        self._told: dict[int, int] = {}

    def sending(self, process: SimProcess, to: str, message: AnyMessage) -> None:
        own = process.replica.identity.incarnation
        kind, view = type(message), self._sim.disks[process.name].view
        if kind is VoteRequest or kind is VoteResponse:
            self._on_vote_message(process, to, message)
        elif kind is AppendResponse and message.success:
            self._on_acknowledgement(process, message.index, message.term)
        elif kind is HeartbeatResponse and message.term == process.replica.core.term:
            self._on_verified(process, message.verified)
        elif kind is LeaderPersisted:
            self._truth.require(
                message.index <= max(view.last, snapshot_of(process)),
                f"P2: announces {message.index} as durable, but its disk ends at {view.last}",
                process,
            )
            self._truth.require(
                process.replica.reads_until <= process.replica.now,
                "P4: lets a follower commit while it serves lease reads",
                process,
            )
        elif kind is ReadResponse and message.index:
            self._truth.require(
                message.index <= self._truth.committed,
                "P4: answers a read with an uncommitted index",
                process,
            )
        commit = message.index if kind is ReadResponse else message.commit if kind in (Append, Heartbeat) else 0
        if commit > process.replica.machine.applied_index:
            self._truth.require(
                process.replica.reads_until <= process.replica.now,
                "P4: announces a commit that its lease reads do not see yet",
                process,
            )
        if isinstance(message, _LEADERS_WORDS):
            leader = self._truth.leaders.get(message.term)
            self._truth.require(
                leader == own, f"sends {kind.__name__} in term {message.term}, in which it is not the leader", process
            )
        # A pre-vote carries a future term.
        if kind in _HARMLESS or getattr(message, "pre", False):
            return
        self._truth.require(
            message.term <= view.hard_state.term,
            f"P3: sends term {message.term}, but its disk has term {view.hard_state.term}",
            process,
        )
        self._truth.require(
            message.term >= self._told.get(own, 0) or bool(self._sim.atlas.harm(process.name)),
            f"P3: sends term {message.term} after it has sent term {self._told.get(own)}",
            process,
        )
        self._told[own] = message.term

    def _on_vote_message(self, process: SimProcess, to: str, message: Message) -> None:
        truth, name, own = self._truth, process.member, process.replica.identity.incarnation
        if isinstance(message, VoteRequest):
            if message.pre:
                return
            candidate = name
            core = process.replica.core
            if (core.role, core.term) == (CANDIDATE, message.term):
                # Otherwise the request waited for the disk for so long that the campaign is over.
                self._may_stand(process, message)
        else:
            assert isinstance(message, VoteResponse)
            if not message.granted:
                return
            if message.pre:
                self._would_vote.setdefault((message.term, to), set()).add(own)
                return
            candidate = to
        before = truth.votes.setdefault((message.term, own), candidate)
        truth.require(
            before == candidate, f"P1: voted for {before} in term {message.term}, now for {candidate}", process
        )
        kept = self._sim.disks[process.name].view.hard_state
        truth.require(
            kept.term > message.term or (kept.term == message.term and kept.vote.partition(" ")[0] == candidate),
            f"P1: votes for {candidate} in term {message.term}, but its disk has {kept}",
            process,
        )

    def _may_stand(self, process: SimProcess, message: VoteRequest) -> None:
        truth, own = self._truth, process.replica.identity.incarnation
        membership = truth.configs.of(process)[1]
        truth.require(
            truth.configs.may_lead(process),
            f"campaigns in term {message.term}, but is not a voter in {membership}",
            process,
        )
        log, expect = process.replica.core.log, self._sim.knobs.expect
        if not log.last_index and process.name in self._sim.initial_members:
            count = len(self._would_vote.get((message.term, process.member), set()) | {own})
            truth.require(
                count >= min(expect, len(self._sim.initial_members)),
                f"bootstraps a group with only {count} pre-votes (pitfall 50)",
                process,
            )
        if not message.transfer:
            willing = self._would_vote.get((message.term, process.member), set()) | {own}
            truth.require(
                truth.configs.is_quorum(membership, willing),
                f"campaigns in term {message.term} with pre-votes from only {sorted(willing)}",
                process,
            )

    def _on_acknowledgement(self, process: SimProcess, index: int, term: int) -> None:
        """P2: an acknowledged entry is on disk, and matches the leader's entry."""
        truth, view = self._truth, self._sim.disks[process.name].view
        on_disk = view.term_at(index)
        in_snapshot = index <= snapshot_of(process)
        truth.require(
            on_disk is not None or index < view.base or in_snapshot,
            f"P2: acknowledges {index}, but its disk ends at {view.last}",
            process,
        )
        leader = self._sim.leader_of(term)
        if leader is None:
            return
        log, to = leader.replica.core.log, leader.name
        truth.require(
            index <= log.last_index, f"P2: acknowledges {index}, but {to}'s log ends at {log.last_index}", process
        )
        theirs = log.term_at(index)
        truth.require(
            on_disk is None or theirs is None or on_disk == theirs or in_snapshot,
            f"P2: acknowledges {index}, whose term is {on_disk} on its disk but {theirs} at {to}",
            process,
        )

    def _on_verified(self, process: SimProcess, index: int) -> None:
        """Check that the logs match up to the index in a heartbeat response. The entries need not be durable."""
        leader = self._sim.leader_of(process.replica.core.term)
        if leader is None:
            return
        theirs, ours = leader.replica.core.log.term_at(index), process.replica.core.log.term_at(index)
        self._truth.require(
            None in (theirs, ours) or theirs == ours,
            f"wrongly reports that its log matches {leader.name}'s up to {index}",
            process,
        )


def snapshot_of(process: SimProcess) -> int:
    snapshot = process.replica.core.snapshot
    return snapshot.index if snapshot is not None else 0
