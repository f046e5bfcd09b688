"""Formats messages and commands for simulation traces and golden test files.

An entry is written as index/term, and a range of entries as first-last/term. For example, "4/2" is the entry at index 4
in term 2. The text is only for display, and is never parsed.
"""

from collections.abc import Callable
from typing import Any

from coord._consensus.raft import messages
from coord._consensus.raft.batch import COMMANDS, MEMBERSHIP, NOOP, Batch
from coord._consensus.raft.membership import MemberRecord, Membership, placeholder_name
from coord._consensus.raft.roles import LEADER
from coord._consensus.wire import peer_messages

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


def describe_message(message: peer_messages.AnyMessage) -> str:
    return f"{type(message).__name__} term {message.term} {_MESSAGES[type(message)](message)}".rstrip()


def describe_command(command: messages.Command) -> str:
    """Describe a command that the Raft core issues to its driver. Messages are shown without their sender."""
    return _COMMANDS[type(command)](command)


def _batches(batches: list[Batch]) -> str:
    return " ".join(describe_batch(batch) for batch in batches) or "nothing"


def _flags(**flags: bool) -> str:
    return "".join(f" {name}" for name, up in flags.items() if up)


def _vote_request(m: messages.VoteRequest) -> str:
    priority = f" priority {m.priority}" if m.priority else ""
    return f"log to {m.last_index}/{m.last_term}{priority}{_flags(pre=m.pre, transfer=m.transfer)}"


def _vote_response(m: messages.VoteResponse) -> str:
    return ("granted" if m.granted else "refused") + _flags(pre=m.pre)


def _append(m: messages.Append) -> str:
    return f"after {m.prev_index}/{m.prev_term} commit {m.commit} round {m.round}: {_batches(m.batches)}"


def _append_response(m: messages.AppendResponse) -> str:
    answer = f"holds {m.index}" if m.success else f"not after {m.index}, hint {m.hint_index}/{m.hint_term}"
    return f"{answer} round {m.round}" + (" disk-slow" if m.disk_slow else "")


def _heartbeat_response(m: messages.HeartbeatResponse) -> str:
    return f"round {m.round} verified {m.verified}" + (" disk-slow" if m.disk_slow else "")


def _read_response(m: messages.ReadResponse) -> str:
    return f"number {m.number} " + (f"index {m.index}" if m.index else "refused")


def _propose_response(m: messages.ProposeResponse) -> str:
    return f"stream {m.stream} expects {m.expected}" + ("" if m.accepting else " not accepting")


def _offer(m: messages.SnapshotOffer) -> str:
    return f"snapshot {m.meta.index}/{m.meta.term} of {m.meta.size} bytes round {m.round}"


def _persist(p: messages.Persist) -> str:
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


def _role(r: messages.RoleChange) -> str:
    followed = f" of {r.leader}" if r.leader is not None and r.role != LEADER else ""
    return f"{r.role} term {r.term}{followed}: {r.reason}"


def _membership_change(m: messages.MembershipChange) -> str:
    return f"membership {m.index} {'committed' if m.committed else 'in force'}: {describe_membership(m.membership)}"


_MESSAGES: dict[type, Callable[[Any], str]] = {
    messages.VoteRequest: _vote_request,
    messages.VoteResponse: _vote_response,
    messages.Append: _append,
    messages.AppendResponse: _append_response,
    messages.Heartbeat: lambda m: f"commit {m.commit} round {m.round}",
    messages.HeartbeatResponse: _heartbeat_response,
    messages.LeaderPersisted: lambda m: f"up to {m.index}",
    messages.ReadRequest: lambda m: f"number {m.number}",
    messages.ReadResponse: _read_response,
    messages.Propose: lambda m: f"stream {m.stream} from {m.number}: {len(m.entries)} entries",
    messages.ProposeResponse: _propose_response,
    messages.TimeoutNow: lambda m: f"log to {m.last_index}",
    messages.TransferRefused: lambda m: m.reason,
    messages.SnapshotOffer: _offer,
    messages.SnapshotPull: lambda m: f"snapshot {m.index} from byte {m.offset}",
    messages.SnapshotChunk: lambda m: f"snapshot {m.index} from byte {m.offset}: {len(m.data)} bytes",
    messages.Unknown: lambda m: m.reason,
    peer_messages.Seek: lambda m: f"seed {m.seed} from {m.address}",
    peer_messages.SeekResponse: lambda m: f"seed {m.seed} standing {m.status} {m.text}",
    peer_messages.BootstrapMessage: lambda m: f"promised {m.record.promised} accepted {m.record.accepted}",
    peer_messages.Introduction: lambda m: f"at {m.address}",
    peer_messages.Referral: lambda m: f"{m.member.name} at {m.member.address}",
    peer_messages.HealthReport: lambda m: ", ".join(f"{one.name} {one.condition}" for one in m.members),
    peer_messages.SurveyReport: lambda m: f"number {m.number} from process {m.process:x}",
    peer_messages.MemberAlive: lambda m: f"session {m.session:x} in process {m.pid}",
    peer_messages.PaxosMessages: lambda m: f"{len(m.body)} bytes",
    peer_messages.ChangeRequest: lambda m: (
        f"number {m.number}: {m.change.kind} {m.change.name} of membership {m.change.expected}"
    ),
    peer_messages.ChangeResponse: lambda m: f"number {m.number}: {f'made at {m.index}' if m.index else m.reason}",
    peer_messages.Keepalive: lambda m: f"session {m.session:x} number {m.number}",
    peer_messages.Keepalives: lambda m: f"{len(m.renewals)} sessions",
    peer_messages.KeepaliveResponses: lambda m: f"{len(m.renewals)} sessions",
    peer_messages.KeepaliveResponse: lambda m: (
        f"session {m.session:x} number {m.number}{'' if m.alive else ', which is over'}"
    ),
    peer_messages.IndexedKeepaliveResponse: lambda m: (
        f"{_MESSAGES[peer_messages.KeepaliveResponse](m)}, index {m.index}"
    ),
    peer_messages.Leave: lambda m: f"stage {m.stage}",
    peer_messages.RecoveryProbe: lambda m: f"number {m.number}",
    peer_messages.RecoveryReport: lambda m: f"number {m.number}: state {m.state}, last {m.last_index}/{m.last_term}",
}

_COMMANDS: dict[type, Callable[[Any], str]] = {
    messages.Send: lambda c: f"send {c.to} {describe_message(c.message)}",
    messages.Persist: _persist,
    messages.Apply: lambda c: f"apply {_batches(c.batches)}",
    messages.ReadOk: lambda c: f"reads {c.ids} ok at {c.index}",
    messages.ReadFailed: lambda c: f"reads {c.ids} failed",
    messages.RoleChange: _role,
    messages.MembershipChange: _membership_change,
    messages.RenewSnapshot: lambda c: "take another snapshot",
    messages.Introduce: lambda c: f"introduce itself to {c.to}",
    messages.SendSnapshot: lambda c: f"send {c.to} snapshot {c.index} from byte {c.offset}",
    messages.StoreSnapshot: lambda c: f"store snapshot {c.meta.index} from byte {c.offset}: {len(c.data)} bytes",
    messages.InstallSnapshot: lambda c: f"install snapshot {c.meta.index}/{c.meta.term}",
    messages.ProposalsTaken: lambda c: f"proposals of stream {c.stream} taken below {c.expected}",
    messages.Refused: lambda c: f"refused by {c.by}: {c.reason}",
    messages.Halt: lambda c: f"HALT: {c.reason}",
}
