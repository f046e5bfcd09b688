"""Verifies the identity of each message's sender, and checks that this member still belongs to the group."""

from coord._consensus.raft import election, state
from coord._consensus.raft.leader_state import LeaderState
from coord._consensus.raft.membership import ANY, Membership, placeholder_of
from coord._consensus.raft.messages import (
    AppendResponse,
    HeartbeatResponse,
    MembershipChange,
    Message,
    Refused,
    Unknown,
)
from coord._consensus.raft.progress import Progress
from coord._consensus.raft.quorum import majority
from coord._consensus.raft.roles import LEADER
from coord._consensus.raft.state import RaftState

#: Responses required from a new member that already has entries. See `is_awaited`.
_ANSWERS = 3
#: Election timeouts for which a rejection counts. A leaderless member campaigns in each one and is rejected again.
_REFUSAL_COUNTS = 4


def known(core: RaftState, sender: str, incarnation: int, message: Message) -> bool:
    """Return whether to handle this message. A sender that is not recognized under its name, for example after losing
    its disk, gets an `Unknown` response and is otherwise ignored."""
    if sender == core.name or incarnation == ANY:
        # Reject messages in this member's own name, or its vote could count before it is on disk (pitfall 2).
        return False
    if core.membership.pinned.get(sender) == incarnation and not core.provisional_senders:
        return True
    expected = ANY
    if may_be := core.membership.has(sender, incarnation):
        expected = _expected(core, sender, incarnation, message)
        if expected == incarnation:
            core.provisional_senders.pop(sender, None)
            return True
    # Only a committed replacement counts: a leader without that entry must be answered, or it could never truncate it.
    replaced = placeholder_of(sender, incarnation) in core.history.at(core.commit)[1].placeholders
    if election.is_ahead(core, message) or _removed_as(core, sender) == incarnation:
        if not replaced:
            core.provisional_senders[sender] = incarnation
        return True
    if (may_be and not expected) or _is_replaced_follower(core, sender, message):
        # The sender counts towards no quorum until it has proved its identity. If its data directory is an old one, the
        # log will show it that it was replaced.
        return True
    if not isinstance(message, Unknown):
        core.send(sender, Unknown(core.term, rejection_reason(core, sender, incarnation)))
    return False


def _removed_as(core: RaftState, name: str) -> int:
    """Return the incarnation of the removed member `name`, or ANY.

    The leader keeps this incarnation only until it has notified the member of its removal.
    """
    return core.leading.removed_members.get(name, ANY) if core.leading is not None else ANY


def _is_replaced_follower(core: RaftState, sender: str, message: Message) -> bool:
    """Return whether `message` is a response from a replaced member to this leader.

    Such responses arrive if the old member is still running at its replacement's address.

    The old member receives the messages for its replacement, and would keep following the leader forever if its
    responses were ignored.
    """
    record = core.membership.members.get(sender)
    awaited = record is not None and not (record.has_vote or record.incarnation or core.seen.get(sender))
    return awaited and core.role == LEADER and isinstance(message, AppendResponse | HeartbeatResponse)


def _expected(core: RaftState, sender: str, incarnation: int, message: Message) -> int:
    """Return the incarnation of the member `sender`, or ANY if it is not known yet."""
    record = core.membership.members[sender]
    expected = record.incarnation or core.seen.get(sender, ANY)
    if expected:
        return expected
    if record.has_vote:
        # For an initial member, trust the first incarnation seen, because the name has never been used before.
        core.seen[sender] = incarnation
    elif (leading := core.leading) is not None and is_awaited(core, leading, sender, incarnation, message):
        core.seen[sender] = incarnation
        # Record it in the log immediately. A member removed before then would not know that it had been a member, and
        # would keep running.
        leading.heartbeat_due = core.now
        if leading.progress[sender].match:
            # `match` may refer to a different data directory.
            leading.progress[sender] = Progress(core.log.last_index + 1, core.now)
    return core.seen.get(sender, ANY)


def is_awaited(core: RaftState, leading: LeaderState, sender: str, incarnation: int, message: Message) -> bool:
    """Return whether the sender has proved that it is the new member named `sender`.

    The leader has just added that member, either under a new name or as a replacement.

    The leader's decision is final once it is in the log. Old data directories may still use the name without knowing
    that they were replaced, so the sender must respond to a message sent since the change and have an empty log.

    A sender that has entries may have received them from the previous leader, whereas an old data directory halts when
    it reads its own replacement in the log. So a sender with entries must respond three times, each time to a message
    sent after its previous response. This shows that it (1) has the latest membership, (2) knows that this membership
    has committed, and (3) is still running afterwards.
    """
    if message.term != core.term or core.history.names(sender, incarnation):
        return False
    if not isinstance(message, AppendResponse | HeartbeatResponse):
        return False
    who, newest, answers = leading.awaited.get(sender, (ANY, 0, 0))
    if message.round <= newest:
        return False
    if isinstance(message, HeartbeatResponse):
        held = message.verified
    elif message.success:
        held = message.index
    else:
        return message.hint_index == 0
    if held < core.history.latest_index or core.commit < core.history.latest_index:
        return False
    answers = answers + 1 if who == incarnation else 1
    leading.awaited[sender] = (incarnation, leading.rounds.newest, answers)
    return answers == _ANSWERS


def rejection_reason(core: RaftState, sender: str, incarnation: int) -> str:
    """Return a user-facing explanation of why the sender is not accepted as a member."""
    record = core.membership.members.get(sender)
    if record is None:
        return f"{core.name} knows no member {sender!r}. The members are {', '.join(core.membership.members)}"
    expected = record.incarnation or core.seen.get(sender, ANY)
    if not expected:
        return (
            f"{core.name} expects {sender!r} to join with an empty data directory. This directory (incarnation "
            f"{incarnation:016x}) belongs to a member that was removed or replaced"
        )
    return (
        f"{core.name} expects {sender!r} to have incarnation {expected:016x}, but this data directory has "
        f"{incarnation:016x}. If the original directory still exists, stop this process. If the original is lost, "
        "replace the member"
    )


def on_unknown(core: RaftState, sender: str, message: Unknown) -> None:
    if core.removed and core.role == LEADER and message.term > core.term:
        # A new leader has been elected, and it does not respond to removed members.
        core.become_follower(core.term, None, "removed from the group, which has another Raft leader")
    core.command(Refused(sender, message.reason))


def refused_by(core: RaftState, name: str, reason: str) -> None:
    """Record that member `name` has rejected this data directory, and halt once a majority of voters has rejected it.

    A majority means that this member was removed or replaced while it was out of contact. A single member that lags or
    has lost entries cannot cause a halt.
    """
    if core.leader is not None:
        return
    core.refusing[name] = core.now
    since = core.now - _REFUSAL_COUNTS * core.settings.election_timeout[1]
    refuse = {each for each, at in core.refusing.items() if at >= since}
    if core.belonged and all(len(refuse.intersection(voters)) >= majority(len(voters)) for voters in core.quorums):
        core.removed = (
            f"a majority of the group has rejected {core.name!r}: {reason}. To let the member rejoin, give it an "
            "empty data directory, then add or replace it"
        )


def incarnation_of(core: RaftState, name: str) -> int:
    """Return the incarnation to which messages for member `name` should be addressed.

    This is the incarnation in the membership, unless this member has accepted another sender with that name.
    """
    if core.provisional_senders and (provisional := provisional_incarnation(core, name)) is not None:
        return provisional
    record = core.membership.members.get(name)
    return record.incarnation if record is not None else _removed_as(core, name)


def provisional_incarnation(core: RaftState, name: str) -> int | None:
    """Return the incarnation that is provisionally accepted as member `name`, or None.

    A sender that the membership does not list is accepted provisionally if its log may be ahead of this member's log. A
    leader always returns None, because its own log is authoritative and it must reach the member listed there.
    """
    return None if core.role == LEADER else core.provisional_senders.get(name)


def join(core: RaftState, now: float, others: Membership) -> None:
    """Join the group whose other members are `others`. The log must be empty. This member later learns its own role
    from the log."""
    core.begin(now)
    assert core.log.last_index == 0, f"cannot join with a non-empty log (last index {core.log.last_index})"
    core.become_follower(core.term, None, "taken into a group")
    core.history.reset(0, others)
    core.membership = others
    core.seen, core.provisional_senders, core.lone = {}, {}, False
    state.reset_timer(core)
    core.command(MembershipChange(others, 0, False))
