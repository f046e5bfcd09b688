"""Messages between members that are not part of Raft: sessions, discovery, registers and membership requests.

`coord.wire.peer_codec` encodes them, together with Raft's messages in `coord.raft.messages`.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum

from coord.raft.founding import Pledge
from coord.raft.membership import Change
from coord.raft.messages import Message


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
    #: It leads an elastic group that has no room. The text has addresses of members, separated by spaces.
    SPARE = 6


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
class RecoveryProbe:
    """Asks the process at an address for a `RecoveryReport`. Since version 3."""

    #: Always 0, as in the report: they belong to no term.
    term: int
    #: As in Introduction.
    group: int
    #: The report repeats it.
    number: int


class RecoveryState(IntEnum):
    """Whether a process can take part in the recovery of a lost majority."""

    #: Its group has another name.
    UNRELATED = 1
    #: It belongs to no group.
    EMPTY = 2
    #: It has a leader.
    SERVING = 3
    #: It has no leader, and does not recover automatically.
    DISABLED = 4
    #: It has not been without a leader for long enough.
    WAITING = 5
    #: It is ready to promise, or has promised.
    READY = 6


@dataclass(slots=True)
class RecoveryReport:
    term: int
    number: int
    #: A `RecoveryState`; any other number counts as WAITING.
    state: int
    #: Of the sender's last log entry.
    last_term: int
    last_index: int
    #: As in `coord.storage.promise.Promise`; all 0 if the sender has promised nothing.
    serial: int
    candidate: int
    candidate_serial: int


@dataclass(slots=True)
class Leave:
    """A member of an elastic group is stopping, and asks to be replaced and removed. Since version 3."""

    #: Always 0: it belongs to no term.
    term: int
    #: How urgent that is: a `coord.member.elastic.roles.Leaving`. Any other number is ignored.
    stage: int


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
RecoveryMessage = RecoveryProbe | RecoveryReport
#: Every message between members.
AnyMessage = (
    Message
    | SessionMessage
    | SeedMessage
    | RecoveryMessage
    | Introduction
    | Leave
    | MemberAlive
    | PaxosMessages
    | ChangeRequest
    | ChangeResponse
)
