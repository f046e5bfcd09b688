"""State of transfers in progress: leadership transfers, snapshots being pulled, and snapshot chunks being served."""

from dataclasses import dataclass, field

from coord._consensus.raft.messages import SnapshotMeta, SnapshotPull


@dataclass(slots=True, eq=False, repr=False)
class Transfer:
    target: str
    #: When the leader aborts the transfer. It accepts no entries in the meantime, so the transfer must be short.
    deadline: float
    notified: bool = False


@dataclass(slots=True, eq=False, repr=False)
class Pull:
    """The state of a snapshot download by this member."""

    meta: SnapshotMeta
    #: Bytes stored so far, which is also the offset of the next chunk.
    held: int
    #: When to request the next chunk, or to repeat a request that got no response.
    retry_at: float
    #: Whether the driver is storing a chunk or looking up the stored size. No request is sent until it has finished.
    storing: bool = False
    #: The term of the leader that offered it.
    term: int = 0
    #: The member that was last sent a request, when that was, and whether the response is outstanding.
    source: str = ""
    requested_at: float = float("-inf")
    awaiting_chunk: bool = False
    #: The size of the last chunk from `source`, or 0 if it has sent none.
    chunk_bytes: int = 0
    #: Members that do not have this snapshot, or do not answer.
    without: set[str] = field(default_factory=set)
    #: Members whose bytes did not match the offer.
    bad: set[str] = field(default_factory=set)
    #: The members that supplied the stored bytes. "" stands for bytes left by an earlier process.
    suppliers: set[str] = field(default_factory=set)
    #: Whether all bytes must come from one member, because an earlier attempt did not match the offer.
    alone: bool = False


@dataclass(slots=True, eq=False, repr=False)
class ChunkThrottle:
    """Counts the snapshot chunks sent in this loop iteration, and queues further requests for the next iteration."""

    iteration_at: float = float("-inf")
    chunks: int = 0
    waiting: dict[str, SnapshotPull] = field(default_factory=dict)
