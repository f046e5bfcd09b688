"""Changes to a member's durable state that are not on disk yet. `RaftState` collects them into `Persist` commands."""

from collections import deque
from dataclasses import dataclass, field

from coord._consensus.raft.batch import Batch
from coord._consensus.raft.messages import HardState, Persist, Send, SnapshotMeta


@dataclass(slots=True, kw_only=True)
class PendingWrites:
    """Collects the changes for the next `Persist` command.

    Also tracks earlier `Persist` commands until the driver confirms them.
    """

    #: A snapshot that replaces the whole log.
    reset: SnapshotMeta | None = None
    #: The log index from which the disk must drop entries.
    truncate: int | None = None
    #: Batches appended since the last `Persist`.
    appended: list[Batch] = field(default_factory=list)
    #: Messages that may be sent only once all changes so far are durable.
    deferred_sends: list[Send] = field(default_factory=list)

    #: The term and vote that were last given to the driver to write.
    saved: HardState
    #: Sequence number of the last `Persist`.
    seq: int = 0
    #: Unconfirmed writes, oldest first, as (command, time issued minus `RaftState.paused_seconds`, log epoch, last log
    #: index).
    in_flight: deque[tuple[Persist, float, int, int]] = field(default_factory=deque)
