"""Formats messages and commands for simulation traces and golden test files.

An entry is written as index/term, and a range of entries as first-last/term. For example, "4/2" is the entry at index 4
in term 2. The text is only for display, and is never parsed.
"""

from collections.abc import Callable
from typing import Any

from coord._consensus.raft.batch import COMMANDS, MEMBERSHIP, NOOP, Batch
from coord._consensus.raft.membership import MemberRecord, Membership, placeholder_name
from coord._consensus.raft.messages import (
    Append,
    AppendResponse,
    Apply,
    Command,
    Halt,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Introduce,
    LeaderPersisted,
    MembershipChange,
    Persist,
    ProposalsTaken,
    Propose,
    ProposeResponse,
    ReadFailed,
    ReadOk,
    ReadRequest,
    ReadResponse,
    Refused,
    RenewSnapshot,
    RoleChange,
    Send,
    SendSnapshot,
    SnapshotChunk,
    SnapshotOffer,
    SnapshotPull,
    StoreSnapshot,
    TimeoutNow,
    TransferRefused,
    Unknown,
    VoteRequest,
    VoteResponse,
)
from coord._consensus.raft.roles import LEADER
from coord._consensus.wire.peer_messages import (
    AnyMessage,
    BootstrapMessage,
    ChangeRequest,
    ChangeResponse,
    HealthReport,
    IndexedKeepaliveResponse,
    Introduction,
    Keepalive,
    KeepaliveResponse,
    KeepaliveResponses,
    Keepalives,
    Leave,
    MemberAlive,
    PaxosMessages,
    RecoveryProbe,
    RecoveryReport,
    Referral,
    Seek,
    SeekResponse,
    SurveyReport,
)

_KINDS = {COMMANDS: "", NOOP: " noop", MEMBERSHIP: " membership"}


def describe_batch(batch: Batch) -> str:
    span = f"{batch.first}" if batch.count == 1 else f"{batch.first}-{batch.last}"
    return f"{span}/{batch.term}{_KINDS[batch.kind]}"


def describe_membership(membership: Membership) -> str:
    members = [name + _describe_status(member) for name, member in membership.members.items()]
    places = [f"the place of {placeholder_name(name)}" for name in membership.placeholders]
    text = ", ".join([*members, *places])
    if membership.outgoing:
        text += f"; outgoing voters {', '.join(membership.outgoing)}"
    return text if membership.group_number else f"{text}; no group number yet"


def _describe_status(member: MemberRecord) -> str:
    """Describe a member's status (voter, learner or leaving).

    A member that the group has never seen is marked as such.
    """
    if member.voter:
        text = ""
    else:
        text = " (leaving)" if member.leaving else " (learner, to be promoted)" if member.promote else " (learner)"
    return text if member.incarnation else f"{text} (not yet seen)"


def describe_message(message: AnyMessage) -> str:
    return f"{type(message).__name__} term {message.term} {_MESSAGES[type(message)](message)}".rstrip()


def describe_command(command: Command) -> str:
    """Describe a command that the Raft core issues to its driver. Messages are shown without their sender."""
    return _COMMANDS[type(command)](command)


def _batches(batches: list[Batch]) -> str:
    return " ".join(describe_batch(batch) for batch in batches) or "nothing"


def _flags(**flags: bool) -> str:
    return "".join(f" {name}" for name, up in flags.items() if up)


def _vote_request(m: VoteRequest) -> str:
    priority = f" priority {m.priority}" if m.priority else ""
    return f"log to {m.last_index}/{m.last_term}{priority}{_flags(pre=m.pre, transfer=m.transfer)}"


def _vote_response(m: VoteResponse) -> str:
    return ("granted" if m.granted else "refused") + _flags(pre=m.pre)


def _append(m: Append) -> str:
    return f"after {m.prev_index}/{m.prev_term} commit {m.commit} round {m.round}: {_batches(m.batches)}"


def _append_response(m: AppendResponse) -> str:
    answer = f"holds {m.index}" if m.success else f"not after {m.index}, hint {m.hint_index}/{m.hint_term}"
    return f"{answer} round {m.round}" + (" disk-slow" if m.disk_slow else "")


def _heartbeat_response(m: HeartbeatResponse) -> str:
    return f"round {m.round} verified {m.verified}" + (" disk-slow" if m.disk_slow else "")


def _read_response(m: ReadResponse) -> str:
    return f"number {m.number} " + (f"index {m.index}" if m.index else "refused")


def _propose_response(m: ProposeResponse) -> str:
    return f"stream {m.stream} expects {m.expected}" + ("" if m.accepting else " not accepting")


def _offer(m: SnapshotOffer) -> str:
    return f"snapshot {m.meta.index}/{m.meta.term} of {m.meta.size} bytes round {m.round}"


def _persist(p: Persist) -> str:
    parts = []
    if p.reset is not None:
        parts.append(f"reset to {p.reset.index}/{p.reset.term}")
    if p.truncate_from is not None:
        parts.append(f"drop from {p.truncate_from}")
    if p.batches:
        parts.append(_batches(p.batches))
    if p.hard_state is not None:
        parts.append(f"term {p.hard_state.term} vote {p.hard_state.vote or 'none'}")
    return f"persist {p.seq}: " + ", ".join(parts)


def _role(r: RoleChange) -> str:
    followed = f" of {r.leader}" if r.leader is not None and r.role != LEADER else ""
    return f"{r.role} term {r.term}{followed}: {r.reason}"


def _membership_change(m: MembershipChange) -> str:
    return f"membership {m.index} {'committed' if m.committed else 'in force'}: {describe_membership(m.membership)}"


_MESSAGES: dict[type, Callable[[Any], str]] = {
    VoteRequest: _vote_request,
    VoteResponse: _vote_response,
    Append: _append,
    AppendResponse: _append_response,
    Heartbeat: lambda m: f"commit {m.commit} round {m.round}",
    HeartbeatResponse: _heartbeat_response,
    LeaderPersisted: lambda m: f"up to {m.index}",
    ReadRequest: lambda m: f"number {m.number}",
    ReadResponse: _read_response,
    Propose: lambda m: f"stream {m.stream} from {m.number}: {len(m.entries)} entries",
    ProposeResponse: _propose_response,
    TimeoutNow: lambda m: f"log to {m.last_index}",
    TransferRefused: lambda m: m.reason,
    SnapshotOffer: _offer,
    SnapshotPull: lambda m: f"snapshot {m.index} from byte {m.offset}",
    SnapshotChunk: lambda m: f"snapshot {m.index} from byte {m.offset}: {len(m.data)} bytes",
    Unknown: lambda m: m.reason,
    Seek: lambda m: f"seed {m.seed} from {m.address}",
    SeekResponse: lambda m: f"seed {m.seed} standing {m.status} {m.text}",
    BootstrapMessage: lambda m: f"promised {m.record.promised} accepted {m.record.accepted}",
    Introduction: lambda m: f"at {m.address}",
    Referral: lambda m: f"{m.member.name} at {m.member.address}",
    HealthReport: lambda m: ", ".join(f"{one.name} {one.condition}" for one in m.members),
    SurveyReport: lambda m: f"number {m.number} from process {m.process:x}",
    MemberAlive: lambda m: f"session {m.session:x} in process {m.pid}",
    PaxosMessages: lambda m: f"{len(m.body)} bytes",
    ChangeRequest: lambda m: f"number {m.number}: {m.change.kind} {m.change.name} of membership {m.change.expected}",
    ChangeResponse: lambda m: f"number {m.number}: {f'made at {m.index}' if m.index else m.reason}",
    Keepalive: lambda m: f"session {m.session:x} number {m.number}",
    Keepalives: lambda m: f"{len(m.renewals)} sessions",
    KeepaliveResponses: lambda m: f"{len(m.renewals)} sessions",
    KeepaliveResponse: lambda m: f"session {m.session:x} number {m.number}{'' if m.alive else ', which is over'}",
    IndexedKeepaliveResponse: lambda m: f"{_MESSAGES[KeepaliveResponse](m)}, index {m.index}",
    Leave: lambda m: f"stage {m.stage}",
    RecoveryProbe: lambda m: f"number {m.number}",
    RecoveryReport: lambda m: f"number {m.number}: state {m.state}, last {m.last_index}/{m.last_term}",
}

_COMMANDS: dict[type, Callable[[Any], str]] = {
    Send: lambda c: f"send {c.to} {describe_message(c.message)}",
    Persist: _persist,
    Apply: lambda c: f"apply {_batches(c.batches)}",
    ReadOk: lambda c: f"reads {c.ids} ok at {c.index}",
    ReadFailed: lambda c: f"reads {c.ids} failed",
    RoleChange: _role,
    MembershipChange: _membership_change,
    RenewSnapshot: lambda c: "take another snapshot",
    Introduce: lambda c: f"introduce itself to {c.to}",
    SendSnapshot: lambda c: f"send {c.to} snapshot {c.index} from byte {c.offset}",
    StoreSnapshot: lambda c: f"store snapshot {c.meta.index} from byte {c.offset}: {len(c.data)} bytes",
    InstallSnapshot: lambda c: f"install snapshot {c.meta.index}/{c.meta.term}",
    ProposalsTaken: lambda c: f"proposals of stream {c.stream} taken below {c.expected}",
    Refused: lambda c: f"refused by {c.by}: {c.reason}",
    Halt: lambda c: f"HALT: {c.reason}",
}
