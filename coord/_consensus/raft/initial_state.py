"""The state that a member starts with, before it receives any message."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from coord._consensus.raft.batch import MEMBERSHIP, Batch
from coord._consensus.raft.log import RaftLog
from coord._consensus.raft.membership import Membership, MembershipHistory, membership_in
from coord._consensus.raft.messages import HardState, SnapshotMeta


@dataclass(slots=True, eq=False, repr=False)
class InitialState:
    """The state read from the member's disk. The defaults describe an empty disk."""

    #: The membership as of the snapshot, or else the initial membership. For a joining member, the other members that
    #: it knows of.
    membership: Membership
    membership_index: int = 0
    hard_state: HardState = field(default_factory=HardState)
    snapshot: SnapshotMeta | None = None
    batches: Sequence[Batch] = ()
    #: The commit index as last recorded, at most the last log index (pitfall 43).
    commit: int = 0
    #: Why this member may have lost durable state, or "". A damaged member never votes or acknowledges entries.
    damage: str = ""
    #: How many members, including this one, must agree to the group's first leader. 0 means all members, or a majority
    #: after one election timeout.
    expect: int = 0


def log_of(start: InitialState) -> RaftLog:
    """Return the recovered log. It may start before the snapshot. If there are no batches, it starts at the
    snapshot."""
    snapshot = start.snapshot
    if not start.batches:
        return RaftLog(snapshot.index, snapshot.term, snapshot.time) if snapshot else RaftLog(0, 0, 0)
    base = start.batches[0].first - 1
    if snapshot is not None and base == snapshot.index:
        return RaftLog(base, snapshot.term, snapshot.time, start.batches)
    return RaftLog(base, 0 if base == 0 else None, 0, start.batches)


def history_of(start: InitialState, log: RaftLog) -> MembershipHistory:
    """Return all memberships in the log. The latest one is in effect even if it is uncommitted (pitfall 24)."""
    history = MembershipHistory(start.membership_index, start.membership)
    for batch in log.between(log.first_index, log.last_index):
        if batch.kind == MEMBERSHIP and batch.first > start.membership_index:
            history.append(batch.first, membership_in(batch))
    return history
