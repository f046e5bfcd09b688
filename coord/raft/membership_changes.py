"""Changing the members: which changes may be made, and what a leader does until one is complete (dissertation 4).

One change is made at a time. A change that leaves the places of the voters as they are (a new learner, or a ghost for a
lost voter) is one entry. Any other goes through joint consensus: an entry with both sets of voters is in force as soon
as it is appended; once a majority of each set has committed it, another entry drops the old set. A new voter is a
learner first. The leader promotes it by itself when it has caught up, that is, when the last round of catching up was
shorter than an election timeout (4.2.1, trap 27).

What must not live here: what a membership is (`coord.raft.membership`), quorum arithmetic (`coord.raft.quorum`).
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from coord.raft import leadership_transfer
from coord.raft.leader_state import LeaderState
from coord.raft.membership import (
    ADD,
    DEMOTE,
    FIRST_PROTOCOL,
    PROMOTE,
    REPLACE,
    SHORT_NAME_BYTES,
    Change,
    MemberRecord,
    Membership,
    ghost_name,
    ghost_of,
    is_long,
)
from coord.raft.progress import REPLICATE, Progress
from coord.raft.quorum import majority
from coord.raft.state import State

#: Every membership is one entry, read and written whole, so its size is limited.
MEMBERS_MAX = 99
#: No demotion leaves fewer voters: two survive no failure.
VOTERS_MIN = 3
#: Bytes that a membership may have after ADD: a change may lengthen it for a time, and it must fit in a message.
_MEMBERSHIP_BYTES_MAX = 12 << 10
#: How many changes may wait for answers from the voters that must decide after them.
_ASKED_MAX = 16


@dataclass(slots=True, frozen=True)
class Verdict:
    """`index`: log index of the change's entry, or 0 and the reason why not; `again`: a repeat may soon succeed."""

    index: int
    reason: str = ""
    again: bool = False


def begin(core: State, change: Change) -> Verdict:
    """Leader: append the first entry of the change, or say why not."""
    leading = core.leading
    if leading is None:
        return Verdict(0, "not the leader", again=True)
    membership, index = core.membership, core.history.latest_index
    if not core.leads_surely or leading.transfer_state is not None:
        # Before an entry of its own term has committed, others may have another membership in their logs (trap 22).
        return Verdict(0, "leadership is changing hands", again=True)
    if index > core.commit or membership.outgoing:
        return Verdict(0, f"another change is under way: {under_way(membership)}", again=True)
    if change.expected != index:
        return Verdict(0, f"the members have changed since, at {index}", again=True)
    reason = objection(membership, change)
    if reason:
        return Verdict(0, reason)
    changed = changed_by(membership, change)
    if changed.quorums != membership.quorums and not change.force:
        # A voter that was heard a moment ago may be dead by now, and without a quorum nothing would ever be decided
        # again. So enough voters must first answer a message that was sent after the change was asked for.
        asked_at, patience = leading.asked_for.get(change, float("-inf")), core.settings.election_timeout[1]
        if core.now - asked_at > patience:
            leading.asked_for = dict(list(leading.asked_for.items())[-_ASKED_MAX:])
            asked_at = leading.asked_for[change] = leading.heartbeat_due = core.now
        if not _can_decide(core, changed, asked_at):
            patient = core.now - asked_at <= patience / 2
            return Verdict(0, _too_few(core, changed, change, asked_at), again=patient)
    leading.asked_for = {}
    if change.kind == REPLACE and change.name == core.name:
        # The followers would send their answers to the leader's successor.
        problem = leadership_transfer.begin(core, None)
        return Verdict(0, problem or "leadership is handed over first", again=True)
    if change.kind == REPLACE:
        # The successor begins anew: what the leader knows is about another data directory.
        leading.progress.pop(change.name, None)
    core.append_membership(changed)
    return Verdict(core.history.latest_index)


def objection(membership: Membership, change: Change) -> str:
    """Why `change` cannot be made to `membership`, no matter who is alive; "" if it can."""
    record = membership.members.get(change.name)
    names = ", ".join(membership.members)
    if reason := too_new(membership, change.kind, change.name):
        return reason
    if change.kind == ADD:
        if record is not None:
            return f"{change.name!r} is a member already; members are {names}"
        if len(membership.members) >= MEMBERS_MAX:
            return f"a group has at most {MEMBERS_MAX} members"
        nowhere = [name for name, member in membership.members.items() if not member.address]
        if nowhere:
            return f"{nowhere[0]!r} listens nowhere, so nobody can join it; start it with bind= and peers="
        if not fits(changed_by(membership, change)):
            return "the names and addresses of so many members do not fit in a message; use shorter ones"
        return ""
    if record is None:
        return f"{change.name!r} is no member; members are {names}"
    if change.kind == PROMOTE and (record.voter or record.promote):
        return f"{change.name!r} is a voter already, or becomes one as soon as it has caught up"
    if change.kind == DEMOTE and (reason := _keeps_vote(membership, change)):
        return reason
    after = changed_by(membership, change)
    if after == membership:
        return f"{change.name!r} was never heard, so nothing of it is to be replaced: start it"
    if not any(member.voter for member in after.members.values()):
        return f"{change.name!r} is the last voter; without it there is no group"
    alive_at_best = sum(member.voter for member in after.members.values())
    if alive_at_best < majority(len(after.voters)):
        # Not even by force: the entry could never commit.
        return (
            f"without {change.name!r} only {alive_at_best} of {len(after.voters)} voters would be left until its "
            "successor has caught up, and could decide nothing; add another member first"
        )
    return ""


def fits(membership: Membership) -> bool:
    """Is there room for it in a message? A long name needs more: among the outgoing voters, and for a ghost."""
    repeated = sum(2 * len(name) for name in membership.members if is_long(name))
    return len(membership.encode()) + repeated <= _MEMBERSHIP_BYTES_MAX


def too_new(membership: Membership, kind: str, name: str) -> str:
    """Why some member may be unable to read such a change; "" if all can."""
    if membership.protocol > FIRST_PROTOCOL or not (kind == DEMOTE or is_long(name)):
        return ""
    what = "a demotion" if kind == DEMOTE else f"a name of more than {SHORT_NAME_BYTES} characters"
    return f"{what} needs protocol version 2, which is in force once all members have run with a release that has it"


def _keeps_vote(membership: Membership, change: Change) -> str:
    name, record = change.name, membership.members[change.name]
    if changed_by(membership, change) == membership or not (record.voter or record.promote or record.away):
        return f"{name!r} is a learner already"
    if name in map(ghost_name, membership.ghosts):
        return f"{name!r} has yet to take the place of its lost predecessor; wait until it votes, or remove it"
    if record.voter and sum(member.voter for member in membership.members.values()) <= VOTERS_MIN:
        return f"without {name!r} fewer than {VOTERS_MIN} voters would be left; add another member first"
    if record.voter and not record.incarnation:
        return f"{name!r} was never heard; start it, or remove it"
    return ""


def changed_by(membership: Membership, change: Change) -> Membership:
    """The membership that begins `change`. Pure."""
    name, record = change.name, membership.members.get(change.name)
    if change.kind == ADD:
        return membership.with_record(name, MemberRecord(change.address, voter=False, promote=not change.learner))
    assert record is not None
    if change.kind == PROMOTE:
        return membership.with_record(name, replace(record, promote=True, away=False))
    if change.kind == DEMOTE:
        demoted = membership.with_record(name, replace(record, voter=False, promote=False, away=not change.learner))
        return replace(demoted, outgoing=membership.voters) if record.voter else demoted
    if change.kind == REPLACE:
        becomes = (record.voter or record.promote or record.away) and not change.learner
        fresh = MemberRecord(change.address or record.address, voter=False, promote=becomes)
        ghosts = (*membership.ghosts, ghost_of(name, record.incarnation)) if record.voter else membership.ghosts
        return replace(membership, ghosts=ghosts).with_record(name, fresh)
    ghosts = tuple(ghost for ghost in membership.ghosts if ghost_name(ghost) != name)
    if not record.voter and ghosts == membership.ghosts:
        return membership.without(name)
    if record.voter:
        leaving = membership.with_record(name, replace(record, voter=False, promote=False, leaving=True))
    else:
        leaving = membership.without(name)
    return replace(leaving, ghosts=ghosts, outgoing=membership.voters)


def promoted(membership: Membership, name: str) -> Membership:
    """The joint membership that makes the learner `name` a voter, in place of its own ghost if there is one."""
    record = replace(membership.members[name], voter=True, promote=False)
    ghosts = tuple(ghost for ghost in membership.ghosts if ghost_name(ghost) != name)
    return replace(membership.with_record(name, record), ghosts=ghosts, outgoing=membership.voters)


def settled(membership: Membership) -> Membership:
    """The membership that leaves the outgoing voters behind."""
    staying = {name: member for name, member in membership.members.items() if not member.leaving}
    return replace(membership, members=staying, outgoing=())


def under_way(membership: Membership) -> str:
    """What is being changed, as text for users."""
    if not membership.outgoing:
        return "its entry has not committed yet"
    leaving = [name for name, member in membership.members.items() if member.leaving]
    joining = [name for name, member in membership.members.items() if member.voter and name not in membership.outgoing]
    demoted = [name for name in membership.electorate() if not membership.members[name].has_vote]
    steps = (leaving, "leaves"), (joining, "becomes a voter"), (demoted, "becomes a learner")
    return ", ".join(f"{name} {step}" for names, step in steps for name in names)


# ---------------------------------------------------------------------------------------------------------------------
# What a leader does by itself.


def advance(core: State, leading: LeaderState) -> None:
    """Leader, after each commit and with each heartbeat: take the next step of the change under way. Each step waits
    until the one before has committed."""
    membership, index = core.membership, core.history.latest_index
    if not core.leads_surely or index > core.commit or leading.transfer_state is not None:
        return
    if membership.outgoing:
        core.append_membership(settled(membership))
    elif core.name not in membership.voters:
        _resign(core)
    else:
        for name in _caught_up(core):
            joint = promoted(membership, name)
            if _can_decide(core, joint, core.now - core.settings.election_timeout[1]):
                core.append_membership(joint)
                return


def note_address(core: State, now: float, name: str, incarnation: int, address: str) -> None:
    """Leader: record that a member has moved with its data directory. Nothing happens during another change."""
    membership, record = core.membership, core.membership.members.get(name)
    if record is None or record.incarnation != incarnation or record.address == address:
        return
    moved = membership.with_record(name, replace(record, address=address))
    calm = core.history.latest_index <= core.commit and not membership.outgoing
    if core.leads_surely and core.accepting and calm and fits(moved):
        core.begin(now)
        core.append_membership(moved)


def drop_departed(core: State, leading: LeaderState) -> None:
    """Leader: send nothing more to removed members that know of their removal, or had enough time to hear of it."""
    index = core.history.latest_index
    for name, progress in list(leading.progress.items()):
        if name not in core.membership.members:
            told = progress.match >= index and progress.sent_commit >= index
            if told or core.now >= progress.leave_by:
                del leading.progress[name]
                leading.removed_members.pop(name, None)


def note_catch_up(core: State, progress: Progress) -> None:
    """A round of catching up ends when the follower has every entry that the log had when the round began. If the last
    round took less than an election timeout, the follower has caught up: the entries since then will take no longer, so
    commits will not wait for it."""
    if progress.match >= progress.round_target:
        progress.caught_up = (
            progress.state == REPLICATE and core.now - progress.round_began <= core.settings.election_timeout[0]
        )
        progress.round_began, progress.round_target = core.now, core.log.last_index


def _caught_up(core: State) -> list[str]:
    """The learners that may become voters now. Their data directories are known and committed by then."""
    found = []
    for name, record in core.membership.members.items():
        progress = core.progress_of(name)
        if not record.promote or progress is None:
            continue
        note_catch_up(core, progress)
        speaks = record.protocol >= core.membership.protocol or not record.protocol
        if progress.caught_up and record.incarnation and speaks:
            found.append(name)
    return found


def _resign(core: State) -> None:
    """The change that removed or demoted this leader is complete, so it hands over to a voter (trap 28)."""
    if leadership_transfer.begin(core, None):
        if core.name in core.membership.members:
            core.become_follower(core.term, None, "demoted")
        else:
            core.become_follower(core.term, None, "removed from the group")


def _answers(core: State, name: str, since: float) -> bool:
    """Has `name` answered a message that was sent after `since`? A ghost never does."""
    if name == core.name:
        return True
    progress = core.progress_of(name)
    # `contact` begins with an assumed time, before the member has answered.
    return progress is not None and progress.acked_round > 0 and progress.contact >= since


def _can_decide(core: State, membership: Membership, since: float) -> bool:
    """Are the voters that answered messages sent after `since` enough to commit anything under `membership`?"""
    return all(
        sum(_answers(core, name, since) for name in voters) >= majority(len(voters)) for voters in membership.quorums
    )


def _too_few(core: State, membership: Membership, change: Change, since: float) -> str:
    silent = [name for name, record in membership.members.items() if record.voter and not _answers(core, name, since)]
    return (
        f"to {change.kind} {change.name!r} would leave too few voters that answer: no answer from {', '.join(silent)}; "
        "bring them back first, or force it"
    )
