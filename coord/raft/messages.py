"""Raft's messages, and the commands that the core gives its driver: plain typed values, nothing else.

They are made per batch or per round, never per entry, so clarity wins over speed here. `coord.wire.peer_codec` turns
them into bytes; `coord.raft.core` decides when and why a message is sent. Other messages between members are in
`coord.wire.peer_messages`.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from coord.raft.batch import Batch
from coord.raft.membership import Membership

# ---------------------------------------------------------------------------------------------------------------------
# Between members. Every message carries the sender's term.


@dataclass(slots=True)
class VoteRequest:
    """A candidate asks for a vote in `term`; with `pre`, only asks whether it would get one (dissertation 9.6)."""

    term: int
    last_index: int
    last_term: int
    pre: bool = False
    #: The leader handed over to this candidate, so voters may grant the vote although they still hear that leader.
    transfer: bool = False
    priority: int = 0


@dataclass(slots=True)
class VoteResponse:
    """`term` is the requested one when a pre-vote is granted, the voter's own otherwise (trap 10)."""

    term: int
    granted: bool
    pre: bool = False


@dataclass(slots=True)
class Append:
    """Whole consecutive batches that follow (prev_index, prev_term); may carry none, as a probe."""

    term: int
    prev_index: int
    prev_term: int
    commit: int
    #: The leader's newest round; see `coord.raft.read_index`.
    round: int
    batches: list[Batch] = field(default_factory=list)


@dataclass(slots=True)
class AppendResponse:
    term: int
    success: bool
    #: Success: the log index up to which the append proved that the logs agree. Failure: the refused `prev_index`.
    index: int
    round: int
    #: Failure: where the leader may look next; the follower's newest entry of a term not above `prev_term`.
    hint_index: int = 0
    hint_term: int = 0
    disk_slow: bool = False


@dataclass(slots=True)
class Heartbeat:
    """The leader is alive, and has committed up to `commit`. The follower commits only entries that it is known to
    share with this leader (trap 17)."""

    term: int
    commit: int
    round: int


@dataclass(slots=True)
class HeartbeatResponse:
    term: int
    round: int
    #: How far this follower's log is known to agree with the leader's. It begins anew in each term and at each restart.
    verified: int
    disk_slow: bool = False


@dataclass(slots=True)
class LeaderPersisted:
    """The leader has its log on disk up to `index`, and forms a quorum with the recipient, which may commit those
    entries once they are on its own disk. Since version 3."""

    term: int
    index: int


@dataclass(slots=True)
class ReadRequest:
    """A follower asks for an index at which its reads `number` and earlier are linearizable."""

    term: int
    number: int


@dataclass(slots=True)
class ReadResponse:
    """`index` 0: refused; ask again, perhaps another leader."""

    term: int
    number: int
    index: int


@dataclass(slots=True)
class Propose:
    """A follower forwards what its callers proposed. `number` is that of the first entry in its `stream`, so that the
    leader takes them in order and without a gap (first in, first out). `stream` is random, and drawn anew whenever the
    follower starts over."""

    term: int
    stream: int
    number: int
    #: Each as `encode_entry` made it.
    entries: list[bytes] = field(default_factory=list)


@dataclass(slots=True)
class ProposeResponse:
    """The leader has taken all entries of `stream` numbered below `expected`; `accepting` False: no more for now."""

    term: int
    stream: int
    expected: int
    accepting: bool


@dataclass(slots=True)
class TimeoutNow:
    """The leader hands leadership over: campaign at once, provided that your log ends at `last_index`."""

    term: int
    last_index: int


@dataclass(slots=True)
class TransferRefused:
    term: int
    reason: str


@dataclass(slots=True)
class SnapshotOffer:
    """Your log ends before mine begins: pull this snapshot."""

    term: int
    round: int
    meta: SnapshotMeta


@dataclass(slots=True)
class SnapshotPull:
    """Send me the bytes of snapshot `index` from `offset` on. An `offset` at the very end says: I have all of them, and
    they do not match the offer."""

    term: int
    index: int
    offset: int


@dataclass(slots=True)
class SnapshotChunk:
    term: int
    index: int
    offset: int
    data: bytes


@dataclass(slots=True)
class Unknown:
    """Tells a sender why this member refuses its messages: it does not count as the member of its name, or belongs to
    another group. For the sender's log and its user; never answered."""

    term: int
    reason: str


Message = (
    VoteRequest
    | VoteResponse
    | Append
    | AppendResponse
    | Heartbeat
    | HeartbeatResponse
    | LeaderPersisted
    | ReadRequest
    | ReadResponse
    | Propose
    | ProposeResponse
    | TimeoutNow
    | TransferRefused
    | SnapshotOffer
    | SnapshotPull
    | SnapshotChunk
    | Unknown
)


# ---------------------------------------------------------------------------------------------------------------------
# What a member keeps on disk.


@dataclass(slots=True, frozen=True)
class HardState:
    """What a member must never forget (Raft, figure 2). Written to the same stream as the entries (traps 2 to 5)."""

    term: int = 0
    #: Name of the member voted for in `term`, or "".
    vote: str = ""


@dataclass(slots=True, frozen=True)
class SnapshotMeta:
    """The description of a snapshot. It is equal on every member that took one at the same log index."""

    index: int
    term: int
    #: Cluster time, nanoseconds, as of `index`.
    time: int
    #: The membership as of `index`, and the index of the entry that set it (trap 25).
    membership: Membership
    membership_index: int
    size: int
    sha256: bytes
    state_hash: int


# ---------------------------------------------------------------------------------------------------------------------
# What the core asks of its driver, which performs these commands in the order given.


@dataclass(slots=True)
class Send:
    """Send now; nothing need be on disk first. May be lost."""

    to: str
    message: Message


@dataclass(slots=True)
class Persist:
    """Make all of this durable, in order, with one sync; then call `core.persisted(seq)`.

    In order: replace everything by `reset`, a snapshot already durable in its own file; drop entries from
    `truncate_from` on; append `batches`; record `hard_state`. `responses` are true only after that: the core hands them
    out, as Send, from `persisted`.
    """

    seq: int
    hard_state: HardState | None = None
    reset: SnapshotMeta | None = None
    truncate_from: int | None = None
    batches: list[Batch] = field(default_factory=list)
    #: The commit index when this was made; recovery may start applying up to here. Only ever a hint (trap 43).
    commit: int = 0
    responses: list[Send] = field(default_factory=list)


@dataclass(slots=True)
class Apply:
    """These batches are committed: apply them, in order, then call `core.applied_to(last index)`."""

    batches: list[Batch]


@dataclass(slots=True)
class ReadOk:
    """Reads `ids` are linearizable once the state includes `index`."""

    ids: list[int]
    index: int


@dataclass(slots=True)
class ReadFailed:
    """The reads `ids` were not confirmed; ask again."""

    ids: list[int]


@dataclass(slots=True)
class RoleChange:
    role: str
    term: int
    leader: str | None
    reason: str


@dataclass(slots=True)
class MembershipChange:
    """The membership in force changed (at append), or has committed (`committed`)."""

    membership: Membership
    index: int
    committed: bool


@dataclass(slots=True)
class Introduce:
    """Send `to` an Introduction."""

    to: str


@dataclass(slots=True)
class SendSnapshot:
    """Read the bytes of the snapshot `index` at `offset` and send them to `to` as a SnapshotChunk."""

    to: str
    index: int
    offset: int


@dataclass(slots=True)
class RenewSnapshot:
    """The newest snapshot cannot be read, or a member that pulled it found that it does not match the offer: take
    another of the present state, even at the same log index."""


@dataclass(slots=True)
class StoreSnapshot:
    """Bytes of a snapshot being pulled. Keep them, then call `core.snapshot_progress(index, bytes held)`. Once all are
    there, checked against `meta.sha256` and durable, call `core.snapshot_stored(meta)`."""

    meta: SnapshotMeta
    offset: int
    data: bytes


@dataclass(slots=True)
class InstallSnapshot:
    """Replace the applied state by this snapshot, which is durable here."""

    meta: SnapshotMeta


@dataclass(slots=True)
class ProposalsTaken:
    """The leader has taken this member's proposals of `stream` numbered below `expected`."""

    stream: int
    expected: int
    accepting: bool


@dataclass(slots=True)
class Refused:
    """Member `by` does not accept this process as the member of its name, and says why."""

    by: str
    reason: str


@dataclass(slots=True)
class Halt:
    """Stop this member: going on would be unsafe."""

    reason: str


Command = (
    Send
    | Persist
    | Apply
    | ReadOk
    | ReadFailed
    | RoleChange
    | MembershipChange
    | Introduce
    | SendSnapshot
    | RenewSnapshot
    | StoreSnapshot
    | InstallSnapshot
    | ProposalsTaken
    | Refused
    | Halt
)
