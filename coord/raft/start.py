"""What a member knows when it starts, before it has heard anything.

What must not live here: reading it from a disk (`coord.storage`), what follows from it (`coord.raft.core`).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from coord.raft.batch import MEMBERSHIP, Batch
from coord.raft.log import Log
from coord.raft.membership import Membership, MembershipHistory, membership_in
from coord.raft.messages import HardState, SnapshotMeta


@dataclass(slots=True, eq=False, repr=False)
class Start:
    """What was read from the member's disk; the defaults are those of an empty one."""

    #: The membership as of the snapshot, or else the one that the group is founded with. For a member that joins a
    #: group: the members it knows of, without itself.
    membership: Membership
    membership_index: int = 0
    hard_state: HardState = field(default_factory=HardState)
    snapshot: SnapshotMeta | None = None
    batches: Sequence[Batch] = ()
    #: The commit index as last recorded, at most the last log index (trap 43).
    commit: int = 0
    #: Why this member may have forgotten a promise; it then never votes and acknowledges nothing. "" when it has not.
    damage: str = ""
    #: How many members, this one included, must agree to the group's first leader; 0: all of them, or after an election
    #: timeout a majority.
    expect: int = 0


def log_of(start: Start) -> Log:
    """The log as recovered. It may reach back before the snapshot; without batches it begins at the snapshot."""
    snapshot = start.snapshot
    if not start.batches:
        return Log(snapshot.index, snapshot.term, snapshot.time) if snapshot else Log(0, 0, 0)
    base = start.batches[0].first - 1
    if snapshot is not None and base == snapshot.index:
        return Log(base, snapshot.term, snapshot.time, start.batches)
    return Log(base, 0 if base == 0 else None, 0, start.batches)


def history_of(start: Start, log: Log) -> MembershipHistory:
    """Every membership in the log. The newest is in force, committed or not (trap 24)."""
    history = MembershipHistory(start.membership_index, start.membership)
    for batch in log.between(log.first_index, log.last_index):
        if batch.kind == MEMBERSHIP and batch.first > start.membership_index:
            history.append(batch.first, membership_in(batch))
    return history
