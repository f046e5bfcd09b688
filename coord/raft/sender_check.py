"""Checks of the sender: whether a message comes from the member it names, and whether this member still is one.

What must not live here: whether a frame is of this group at all (`coord.wire.peer_codec`).
"""

from __future__ import annotations

from coord.raft import election, state
from coord.raft.leader_state import LeaderState
from coord.raft.membership import ANY, Membership, ghost_of
from coord.raft.messages import (
    AppendResponse,
    HeartbeatResponse,
    MembershipChange,
    Message,
    Refused,
    Unknown,
)
from coord.raft.progress import Progress
from coord.raft.quorum import majority
from coord.raft.roles import LEADER
from coord.raft.state import State

#: Answers needed from an awaited member that already has entries: see `is_awaited`.
_ANSWERS = 3
#: Election timeouts for which a refusal counts. One without a leader asks for votes in each, and is refused again.
_REFUSAL_COUNTS = 4


def known(core: State, sender: str, incarnation: int, message: Message) -> bool:
    """Is this message to be handled? A sender that does not count as the member of its name, such as one whose disk has
    forgotten its promises, is told so and ignored."""
    if sender == core.name or incarnation == ANY:
        # Nobody else may speak for this member: its vote would count before this member's disk has it (trap 2).
        return False
    if core.membership.pinned.get(sender) == incarnation and not core.heard_as:
        return True
    expected = ANY
    if may_be := core.membership.has(sender, incarnation):
        expected = _expected(core, sender, incarnation, message)
        if expected == incarnation:
            core.heard_as.pop(sender, None)
            return True
    # Only a committed replacement counts: a leader without that entry must be answered, or it could never truncate it.
    replaced = ghost_of(sender, incarnation) in core.history.at(core.commit)[1].ghosts
    if election.is_ahead(core, message) or _removed_as(core, sender) == incarnation:
        if not replaced:
            core.heard_as[sender] = incarnation
        return True
    if (may_be and not expected) or _follows_for_another(core, sender, message):
        # The sender has yet to prove who it is, and counts for nothing until then. But if its data directory is an old
        # one, it learns from the log that it lost its place.
        return True
    if not isinstance(message, Unknown):
        core.send(sender, Unknown(core.term, why_not(core, sender, incarnation)))
    return False


def _removed_as(core: State, name: str) -> int:
    """Return the incarnation of a removed member that this leader has yet to notify, or ANY."""
    return core.leading.removed_members.get(name, ANY) if core.leading is not None else ANY


def _follows_for_another(core: State, sender: str, message: Message) -> bool:
    """Leader: does one that was replaced answer, as it still runs where its successor is awaited? What is sent to that
    address reaches it, so it would follow for ever if nobody took up its answers."""
    record = core.membership.members.get(sender)
    awaited = record is not None and not (record.has_vote or record.incarnation or core.seen.get(sender))
    return awaited and core.role == LEADER and isinstance(message, AppendResponse | HeartbeatResponse)


def _expected(core: State, sender: str, incarnation: int, message: Message) -> int:
    """The incarnation of the member `sender`; ANY as long as it is not known."""
    record = core.membership.members[sender]
    expected = record.incarnation or core.seen.get(sender, ANY)
    if expected:
        return expected
    if record.has_vote:
        # A founder is the first data directory heard under its name: no other had the name before.
        core.seen[sender] = incarnation
    elif (leading := core.leading) is not None and is_awaited(core, leading, sender, incarnation, message):
        core.seen[sender] = incarnation
        # Record it in the log at once: a member removed before that would not know that it belonged, and go on.
        leading.heartbeat_due = core.now
        if leading.progress[sender].match:
            # `match` may be what another data directory has.
            leading.progress[sender] = Progress(core.log.last_index + 1, core.now)
    return core.seen.get(sender, ANY)


def is_awaited(core: State, leading: LeaderState, sender: str, incarnation: int, message: Message) -> bool:
    """Leader: is this the data directory for which `sender` was added or replaced? Once the log has it, that is final;
    and others may use the name: old ones that still run or come back, and may not have heard that they lost their
    place. So the sender must answer a message sent since the change, and have no entries yet.

    One that has entries may have got them from the leader before. An old one stops itself when it reads in the log that
    it lost its place. So a sender with entries must answer three times, each time to a message sent after its last
    answer. This shows that it holds the newest membership (1), was told that this has committed (2), and still runs
    after that (3).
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


def why_not(core: State, sender: str, incarnation: int) -> str:
    """Why the sender is not accepted as the member of that name, as text for its user."""
    record = core.membership.members.get(sender)
    if record is None:
        return f"{core.name} knows no member {sender!r}; members are {', '.join(core.membership.members)}"
    expected = record.incarnation or core.seen.get(sender, ANY)
    if not expected:
        return (
            f"{core.name} waits for {sender!r} with an empty data directory; incarnation {incarnation:016x} was that "
            "member before, and lost its place"
        )
    return (
        f"{core.name} knows {sender!r} as incarnation {expected:016x}, not {incarnation:016x}: another data directory, "
        "with other votes and entries; stop this one if both are there, or if the other is lost, replace the member"
    )


def on_unknown(core: State, sender: str, message: Unknown) -> None:
    if core.removed and core.role == LEADER and message.term > core.term:
        # A new leader is elected, which does not answer a member that was removed.
        core.become_follower(core.term, None, "removed from the group, which has another leader")
    core.command(Refused(sender, message.reason))


def refused_by(core: State, name: str, reason: str) -> None:
    """Member `name` refuses this data directory. Once a majority does, the group has removed it, or given its place to
    another, while it heard nobody; then it stops. One that lags behind, or has lost entries, stops nobody."""
    if core.leader is not None:
        return
    core.refusing[name] = core.now
    since = core.now - _REFUSAL_COUNTS * core.settings.election_timeout[1]
    refuse = {each for each, at in core.refusing.items() if at >= since}
    if core.belonged and all(len(refuse.intersection(voters)) >= majority(len(voters)) for voters in core.quorums):
        core.removed = (
            f"a majority of its group refuses {core.name!r}: {reason}; to let it join again, give it an empty data "
            "directory, and add or replace it"
        )


def incarnation_of(core: State, name: str) -> int:
    """The incarnation to which messages for `name` go: the one in the membership, unless this member accepts another
    sender of that name."""
    if core.heard_as and (heard := stand_in(core, name)) is not None:
        return heard
    record = core.membership.members.get(name)
    return record.incarnation if record is not None else _removed_as(core, name)


def stand_in(core: State, name: str) -> int | None:
    """The incarnation that is accepted under `name` though the membership does not name it, since its log may be ahead.
    A leader accepts none: its own log decides, and it has to reach the member that this names."""
    return None if core.role == LEADER else core.heard_as.get(name)


def join(core: State, now: float, others: Membership) -> None:
    """Join a group with the members `others`, without a log yet: the log will say what this member is in it."""
    core.begin(now)
    assert core.log.last_index == 0, f"a log to {core.log.last_index}, of no group"
    core.become_follower(core.term, None, "taken into a group")
    core.history.reset(0, others)
    core.membership = others
    core.seen, core.heard_as, core.lone = {}, {}, False
    state.reset_timer(core)
    core.command(MembershipChange(others, 0, False))
