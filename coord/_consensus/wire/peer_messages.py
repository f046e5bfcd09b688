"""Messages between members that are not part of Raft: sessions, discovery, registers and membership requests.

`coord._consensus.wire.peer_codec` encodes them, together with Raft's messages in `coord._consensus.raft.messages`.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

from coord._consensus.raft.bootstrap import BootstrapRecord
from coord._consensus.raft.membership import MemberChange
from coord._consensus.raft.messages import Message

#: No session has this id. A `Keepalive` for it requests a `HealthReport`.
NO_SESSION = 0
#: No leader has this term. A `Keepalive` with it requests a `SurveyReport`, and its session is one of the next two
#: numbers. The second one also asks the receiver to survey its own peers.
SURVEY_TERM = 0
SURVEY_ONLY = 0
SURVEY_WITH_PROBES = 1
#: No leader has this term. An `Unknown` message from another group has it if that group is fixed, has a leader, and
#: does not list the receiver. See `coord._member.refusals`.
UNLISTED_TERM = 0
#: The silence in a `PeerRow` if the member has not answered on the current connection.
NEVER_ANSWERED = 1 << 48

#: The conditions of a member. The leader can commit only with a healthy one.
HEALTHY = "healthy"
BEHIND = "behind"
DISK = "disk"
SILENT = "down"
WRONG_KEY = "wrong-key"
WRONG_DATA = "wrong-data"
#: In the order of their numbers in a frame. Readers reject other numbers, so a new condition needs a new message.
CONDITIONS = HEALTHY, BEHIND, DISK, SILENT, WRONG_KEY, WRONG_DATA
RESPONSIVE = HEALTHY, BEHIND, DISK


@dataclass(slots=True)
class Keepalive:
    """Renews `session` without a log entry. The leader answers once a quorum has confirmed its leadership."""

    term: int
    session: int
    #: A counter that the response echoes. The lease starts at the time when that keepalive was sent.
    number: int


@dataclass(slots=True)
class KeepaliveResponse:
    term: int
    session: int
    number: int
    #: Cluster time in nanoseconds. If the receiver becomes leader, its clock continues from here. If only entries
    #: carried the time, it would stall whenever elections are more frequent than entries (etcd #9888).
    time: int
    #: False if the session has ended.
    alive: bool


@dataclass(slots=True)
class IndexedKeepaliveResponse(KeepaliveResponse):
    """A `KeepaliveResponse` with a log index, from which the receiver can determine how stale its state may be.

    Requires protocol version 3.
    """

    #: Every entry that was committed when the Keepalive was sent has at most this log index.
    index: int


@dataclass(slots=True)
class Introduction:
    """Announces the sender's address, in case the receiver's log does not list the sender yet.

    If the receiver's log is empty, this message also identifies the group that has admitted the receiver.
    """

    #: Always 0, because the message does not belong to a term.
    term: int
    #: A hash of the group's name (`coord._consensus.wire.frame.group_hash`). The frame's header identifies the exact
    #: group.
    group: int
    #: The sender has no disk storage, so the state of any earlier process with its name is lost.
    volatile: bool
    address: str


class MemberAddress(NamedTuple):
    name: str
    address: str


@dataclass(slots=True)
class Referral:
    """Reports the address that the sender uses for a third member, in response to the `Introduction` of a member that
    has moved. See `coord._member.referrals`. Requires protocol version 5."""

    #: Always 0, because the message does not belong to a term.
    term: int
    member: MemberAddress


@dataclass(slots=True)
class Seek:
    """Asks a seed whether a group exists, and whether that group will admit the sender."""

    #: Always 0, here and in both responses, because these messages do not belong to a term.
    term: int
    #: As in Introduction.
    group: int
    #: The sender's number for that address. The response repeats it.
    seed: int
    #: Another incarnation of the sender's name for which the sender is receiving frames, or 0.
    succeeds: int
    #: The log index of a committed membership that includes the sender's incarnation, or 0 if none is known.
    belonged: int
    address: str


class SeedStatus(IntEnum):
    """The status that a seed reports in a `SeekResponse`."""

    #: The seed has no data and is willing to bootstrap a group. The text is its address.
    EMPTY = 1
    #: The seed belongs to the group. The text is the leader's address, if another member is known to be the leader.
    MEMBER = 2
    #: The seed is the leader and does not admit the requester. The text gives the reason, as for REMOVED and
    #: UNAVAILABLE.
    REFUSES = 3
    #: The seed knows that the requester was removed.
    REMOVED = 4
    #: The seed neither belongs to the group nor is willing to bootstrap it.
    UNAVAILABLE = 5
    #: The seed leads an elastic group that is full. The text lists member addresses, separated by spaces.
    SPARE = 6


@dataclass(slots=True)
class SeekResponse:
    term: int
    seed: int
    #: A `SeedStatus`; any other number is ignored.
    status: int
    text: str


@dataclass(slots=True)
class BootstrapMessage:
    """Carries a seed's bootstrap record. It is sent after the `SeekResponse` if the record is not empty. See
    `coord._consensus.raft.bootstrap`."""

    term: int
    record: BootstrapRecord


@dataclass(slots=True)
class RecoveryProbe:
    """Requests a `RecoveryReport` from the process at an address. Requires protocol version 3."""

    #: Always 0, here and in the report, because these messages do not belong to a term.
    term: int
    #: As in Introduction.
    group: int
    #: The report repeats it.
    number: int


class RecoveryState(IntEnum):
    """Whether a process can take part in recovering a group that has lost its majority."""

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
    #: The term and index of the sender's last log entry.
    last_term: int
    last_index: int
    #: As in `coord._consensus.storage.promise.Promise`; all 0 if the sender has promised nothing.
    serial: int
    candidate: int
    candidate_serial: int


@dataclass(slots=True)
class Leave:
    """Asks an elastic group to replace and remove the sender, which is shutting down. Requires protocol version 3."""

    #: Always 0, because the message does not belong to a term.
    term: int
    #: How urgent that is: a `coord._member.elastic.roles.Leaving`. Any other number is ignored.
    stage: int


@dataclass(slots=True)
class PaxosMessages:
    """Carries Paxos messages for the registers. See `coord._consensus.paxos.messages`."""

    #: Always 0, because the message does not belong to a term.
    term: int
    body: bytes


@dataclass(slots=True)
class MemberAlive:
    """Identifies the sender's process, so that members on the same host can detect when it dies."""

    #: Always 0, because the message does not belong to a term.
    term: int
    #: The sender's own session, which ends with that process.
    session: int
    #: As in `coord._host.processes.ProcessIdentity`.
    pid: int
    started: int
    #: The process's host ID, a space, and the sender's data directory.
    place: str


@dataclass(slots=True)
class ChangeRequest:
    """A member's request to the leader to change the membership. The response echoes `number`."""

    term: int
    number: int
    change: MemberChange


@dataclass(slots=True)
class ChangeResponse:
    """The response to a `ChangeRequest`. `index` is the log index of the change, or 0 if the change was rejected.
    `again` is set if the rejection is temporary."""

    term: int
    number: int
    index: int
    again: bool
    reason: str


@dataclass(slots=True)
class Keepalives:
    """A batch of keepalives. A member sends one batch per loop iteration to renew the sessions of its clients."""

    term: int
    #: (session, number)
    renewals: list[tuple[int, int]]


@dataclass(slots=True)
class KeepaliveResponses:
    """The response to `Keepalives`. It includes only the sessions whose state is known to the leader."""

    term: int
    #: Cluster time, nanoseconds.
    time: int
    #: (session, number, alive)
    renewals: list[tuple[int, int, bool]]


class MemberCondition(NamedTuple):
    name: str
    #: One of CONDITIONS.
    condition: str
    #: Milliseconds since the leader sent the last message that the member has answered.
    silence: int


@dataclass(slots=True)
class HealthReport:
    """The leader's view of the members. It is sent only to a member that asks. See `coord._member.assessments`."""

    term: int
    #: The number of the receiver's last request.
    number: int
    #: Increases with each report, so that a delayed one does not replace its successor.
    serial: int
    tolerance: int
    members: tuple[MemberCondition, ...]


class PeerRow(NamedTuple):
    """One member's knowledge of another."""

    incarnation: int
    #: Milliseconds since the last request that the member has answered was sent.
    silence: int
    #: The `SurveyReport.process` of its last answer, or 0.
    process: int
    #: How often its host has restarted recently.
    restarts: int
    #: Whether connecting to it keeps failing, although the leader reaches it.
    is_cut: bool


@dataclass(slots=True)
class SurveyReport:
    """A member's own state. It is sent only to a member that asks. See `coord._member.survey`."""

    #: Always 0, because the message does not belong to a term.
    term: int
    #: The number of the request.
    number: int
    #: A random number that changes whenever the member starts.
    process: int
    #: Unix time in seconds.
    wall_time: int
    #: Whether the member has moved between the processes of a running application.
    is_takeover: bool
    #: Whether the member's clients can write.
    serves_writes: bool
    has_disk_fault: bool
    last_index: int
    #: The bytes received of the snapshot that the member is pulling, and its size. Both are 0 if there is none.
    snapshot_held: int
    snapshot_size: int
    #: Tuples with the fields of `PeerRow`.
    peers: Sequence[tuple[int, int, int, int, bool]]


SessionMessage = Keepalive | KeepaliveResponse | IndexedKeepaliveResponse | Keepalives | KeepaliveResponses
SeedMessage = Seek | SeekResponse | BootstrapMessage
RecoveryMessage = RecoveryProbe | RecoveryReport
#: Every message between members.
AnyMessage = (
    Message
    | SessionMessage
    | SeedMessage
    | RecoveryMessage
    | Introduction
    | Referral
    | HealthReport
    | SurveyReport
    | Leave
    | MemberAlive
    | PaxosMessages
    | ChangeRequest
    | ChangeResponse
)
