"""The messages between members, and the commands that the core gives its driver: plain typed values, nothing else.

They are made per batch or per round, never per entry, so clarity wins over speed here. `coord.wire.peer_codec` turns
them into bytes; `coord.raft.core` decides when and why a message is sent.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import IntEnum

from coord.raft.batch import Batch
from coord.raft.founding import Pledge
from coord.raft.membership import Change, Membership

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
# Between members too, but never given to the core.


@dataclass(slots=True)
class Keepalive:
    """The owner of `session` is alive: renew it. Not in the log; answered once a quorum has confirmed the leader."""

    term: int
    session: int
    #: Counts the owner's keepalives. The answer repeats it, and the lease then runs from when that keepalive was sent.
    number: int


@dataclass(slots=True)
class KeepaliveResponse:
    term: int
    session: int
    number: int
    #: Cluster time, nanoseconds. If the receiver leads next, its clock goes on from there: if only entries carried the
    #: time, it would stand still while elections are more frequent than entries (etcd #9888).
    time: int
    #: False: the session is over.
    alive: bool


@dataclass(slots=True)
class IndexedKeepaliveResponse(KeepaliveResponse):
    """A KeepaliveResponse that also bounds the staleness of the receiver's state. Since version 3."""

    #: Every entry that was committed when the Keepalive was sent has at most this log index.
    index: int


@dataclass(slots=True)
class Introduction:
    """Tells a member whose log may not name the sender yet where to answer it. A member without a log also learns from
    it which group it was taken into."""

    #: Always 0: it belongs to no term.
    term: int
    #: A hash of the group's name: see `coord.wire.frame.group_hash`. The frame's header says which group it is.
    group: int
    #: The sender keeps nothing on disk, so any earlier process of its name has forgotten everything.
    volatile: bool
    address: str


@dataclass(slots=True)
class Seek:
    """To whichever member listens at a seed's address: is there a group, and has it a place for the sender?"""

    #: Always 0, as in the two answers: they belong to no term.
    term: int
    #: As in Introduction.
    group: int
    #: The sender's number for that address. The response repeats it.
    seed: int
    #: Frames for this other incarnation of its name arrive at the sender; 0: none do.
    succeeds: int
    #: The log index of a committed membership that names the sender's data directory; 0: it knows of none.
    belonged: int
    address: str


class Standing(IntEnum):
    """What a seed says of itself."""

    #: It has no data, and would found a group. The text is its address.
    EMPTY = 1
    #: It belongs to the group. The text is the address of the leader, if it knows of one other than itself.
    MEMBER = 2
    #: It leads the group, which has no place for the one that asked. The text says why, as with those below.
    REFUSES = 3
    #: It knows that the one that asked has lost its place.
    REMOVED = 4
    #: It neither belongs to the group nor would found it.
    APART = 5


@dataclass(slots=True)
class SeekResponse:
    term: int
    seed: int
    #: A `Standing`; any other number is ignored.
    standing: int
    text: str


@dataclass(slots=True)
class Founding:
    """Follows the SeekResponse of a seed that has promised anything: see `coord.raft.founding`."""

    term: int
    pledge: Pledge


@dataclass(slots=True)
class PaxosMessages:
    """For the registers: see `coord.paxos.messages`."""

    #: Always 0: it belongs to no term.
    term: int
    body: bytes


@dataclass(slots=True)
class MemberAlive:
    """Tells the other members in which process the sender runs: those on its host can see it die."""

    #: Always 0: it belongs to no term.
    term: int
    #: The sender's own session, which ends with that process.
    session: int
    #: As in `coord.system.processes.Process`.
    pid: int
    started: int
    #: The host as there, a space, and the sender's data directory.
    place: str


@dataclass(slots=True)
class ChangeRequest:
    """A member asks its leader to change the membership. The answer repeats `number`."""

    term: int
    number: int
    change: Change


@dataclass(slots=True)
class ChangeResponse:
    """`index`: the log index of the entry that makes the change; 0: refused, with `again` only for now."""

    term: int
    number: int
    index: int
    again: bool
    reason: str


@dataclass(slots=True)
class Keepalives:
    """A home renews the sessions of its clients, all those of one turn together. As Keepalive."""

    term: int
    #: (session, number)
    renewals: list[tuple[int, int]]


@dataclass(slots=True)
class KeepaliveResponses:
    """The answer, for those sessions whose state the leader knows; as KeepaliveResponse."""

    term: int
    #: Cluster time, nanoseconds.
    time: int
    #: (session, number, alive)
    renewals: list[tuple[int, int, bool]]


SessionMessage = Keepalive | KeepaliveResponse | IndexedKeepaliveResponse | Keepalives | KeepaliveResponses
SeedMessage = Seek | SeekResponse | Founding
#: Every message between members.
AnyMessage = (
    Message | SessionMessage | SeedMessage | Introduction | MemberAlive | PaxosMessages | ChangeRequest | ChangeResponse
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
