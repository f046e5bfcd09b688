"""Elections: which member may ask for votes, which voter grants them, and when a member campaigns without a timeout.

Pre-vote (dissertation 9.6) keeps a member that cannot win from disturbing a group that has a leader (trap 7). It is not
stickiness, which is a rule of its own: a voter refuses while it hears a leader (4.2.3, trap 8). Check-quorum, in
`leader`, is the leader's half of that.

What must not live here: handing leadership over (`coord.raft.leadership_transfer`).
"""

from __future__ import annotations

from dataclasses import replace

from coord.raft import leader, state
from coord.raft.membership import ANY, ghost_of
from coord.raft.messages import (
    Append,
    Heartbeat,
    Introduce,
    LeaderPersisted,
    Message,
    ProposeResponse,
    ReadResponse,
    SnapshotChunk,
    SnapshotOffer,
    TimeoutNow,
    TransferRefused,
    VoteRequest,
    VoteResponse,
)
from coord.raft.quorum import LOST, PENDING, WON, joint_result
from coord.raft.roles import CANDIDATE, FOLLOWER, LEADER, PRE_CANDIDATE
from coord.raft.state import State

#: How many attempts to be elected are cut short once the leader is known to be gone.
HURRIED_ROUNDS = 7
#: How often a voter of a higher priority may refuse a pre-vote before it lets another member win.
VETOES_MAX = 3


#: Messages that only a leader sends. A follower takes them even from a sender that it does not know, since the voters
#: that elected it do: the follower may lack the entry that names the sender, and would never get it if it did not
#: listen.
_LEADERS_WORD = (
    Append,
    Heartbeat,
    LeaderPersisted,
    ProposeResponse,
    ReadResponse,
    SnapshotChunk,
    SnapshotOffer,
    TimeoutNow,
)


def found(core: State) -> None:
    """This member has never heard of a leader, so most likely there is none to wait for: campaign as soon as the others
    may have started. If there is one, a pre-vote does it no harm."""
    core.election.due = core.now + core.settings.heartbeat * core.rng.uniform(1, 3)


def hurry(core: State) -> None:
    """The leader is known to be gone: campaign soon, each survivor at its own moment so that votes do not split."""
    survivors = [name for name in core.membership.electorate() if name not in core.gone]
    rank = survivors.index(core.name) if core.name in survivors else len(survivors)
    step = core.settings.heartbeat / 2
    core.election.due = min(core.election.due, core.now + step * rank + core.rng.uniform(0, step / 2))


def may_campaign(core: State) -> bool:
    """May this member ask for votes? Not if it is no voter, may have forgotten a promise, prefers not to lead while
    others can, is pulling a snapshot, or has a stalled disk."""
    return (
        _is_voter(core)
        and not core.damage
        and not core.withdrawn
        and (core.settings.priority >= 0 or core.election.needed)
        and core.pull is None
        and not core.disk_stalled()
    )


def _is_voter(core: State) -> bool:
    """Is this member a voter by the newest membership or, until that has committed, by the newest committed one? A
    voter being removed may hold the only complete log, and then the others need it to lead once more (dissertation
    4.2.2). If it has been removed already and does not know it, the others tell it."""
    memberships = [core.membership]
    if core.history.latest_index > core.commit:
        memberships.append(core.history.at(core.commit)[1])
    # The name is not enough: a new data directory also reads memberships in which its predecessor voted (trap 47).
    return any(each.has(core.name, core.incarnation) and core.name in each.electorate() for each in memberships)


def timed_out(core: State) -> None:
    """No leader for a whole timeout, or the campaign got no answer in time."""
    state.reset_timer(core)
    if not may_campaign(core):
        if core.role != FOLLOWER or core.leader is not None:
            # Also a learner: as long as it believed in a lost leader, it would not look for the present one.
            core.become_follower(core.term, None, "heard no leader in time, and may not campaign")
        return
    if core.leader is not None:
        core.become_pre_candidate(f"heard nothing from {core.leader} in time")
    else:
        core.become_pre_candidate(
            f"the leader's process {core.election.fate}" if core.election.haste else "heard no leader in time"
        )
    core.election.attempts += 1
    _retry_soon(core)
    if _result(core) == WON:
        campaign(core, "alone", transfer=False)
    else:
        _ask(core, core.term + 1, pre=True, transfer=False)


def campaign(core: State, reason: str, *, transfer: bool) -> None:
    """Stand for election in the next term; `reason` "" keeps that of the pre-vote. The requests wait until this
    member's own vote is on disk, and with it the log: otherwise a crash could lose entries that a voter relied on when
    it granted its vote."""
    core.become_candidate(reason)
    state.reset_timer(core)
    _retry_soon(core)
    _ask(core, core.term, pre=False, transfer=transfer)


def leader_gone(core: State, peer: str, fate: str) -> None:
    """The process of `peer` is known to be gone, or to stand still. If it led, this member campaigns soon, but with
    lease reads only once the read lease is over. From now on it also votes for others, so a majority has to know of
    it."""
    if core.role == LEADER or peer != core.leader:
        return
    core.become_follower(core.term, None, f"the process of leader {peer} {fate}")
    core.election.haste = HURRIED_ROUNDS
    core.election.fate = fate
    hurry(core)
    if core.settings.lease_reads:
        core.election.due = max(core.election.due, core.leader_contact + core.settings.election_timeout[0])


def on_vote_request(core: State, sender: str, message: VoteRequest) -> None:
    if message.term < core.term:
        # Answered, not ignored: the sender learns the newer term (trap 9).
        core.send(sender, VoteResponse(core.term, False, message.pre))
        return
    if _hears_a_leader(core, message):
        # Also for this member's own term: it may have learned of that after it promised an older leader a lease.
        core.send(sender, VoteResponse(core.term, False, message.pre))
        return
    if message.term > core.term and not message.pre:
        core.become_follower(message.term, None, f"{sender} stands in a newer term")
    granted = _may_vote_for(core, sender, message)
    if granted and not message.pre:
        core.set_vote(candidate(core, sender))
        state.reset_timer(core)
    # A granted pre-vote names the term that was asked for, any other answer this voter's own (trap 10).
    term = message.term if granted else core.term
    core.send(sender, VoteResponse(term, granted, message.pre))
    if granted or not message.pre:
        return
    if _prefers_itself(core, message):
        core.election.vetoes += 1
        core.election.due = core.now
    elif core.settings.priority < 0 and not _up_to_date(core, message):
        # Only this member and the lost leader may have some entries, and then nobody else can win. The wait lets any
        # other member that has them ask first.
        core.election.needed = True
        core.election.due = min(core.election.due, core.now + core.settings.heartbeat)


def on_vote_response(core: State, sender: str, message: VoteResponse) -> None:
    if message.term > core.term and not (message.pre and message.granted):
        core.become_follower(message.term, None, f"{sender} is in a newer term")
        state.reset_timer(core)
        return
    asking = core.role == (PRE_CANDIDATE if message.pre else CANDIDATE)
    asked_for = core.term + 1 if message.pre else core.term
    if asking and message.term < core.term and _result(core) == WON:
        return  # a founder's patience has ended meanwhile, but no message of an older term begins a new one
    # A refusal may come from a voter in an older term that hears a leader there.
    if asking and (message.term == asked_for if message.granted else message.term <= core.term):
        count_vote(core, sender, message.granted)


def count_vote(core: State, voter: str, granted: bool) -> None:
    """A set, not a counter: a repeated answer counts once."""
    (core.election.granted if granted else core.election.refused).add(voter)
    result = _result(core)
    if result == WON:
        if core.role == PRE_CANDIDATE:
            campaign(core, "", transfer=False)
        else:
            leader.lead(core)
    elif result == LOST:
        core.become_follower(core.term, None, "lost the election")
        state.reset_timer(core)
        _retry_soon(core)


def _result(core: State) -> str:
    """The result of the election. A group's first leader needs as many pre-votes as `Start.expect` says; otherwise some
    members could found a second group while the others have one (trap 50)."""
    result = joint_result(core.quorums, core.election.granted, core.election.refused)
    if result != WON or core.role != PRE_CANDIDATE or core.log.last_index > 0:
        return result
    patient = core.now < core.election.patient_until
    wanted = min(core.election.expect or (len(core.voters) if patient else 0), len(core.voters))
    return WON if len(core.election.granted) >= wanted else PENDING


def _ask(core: State, term: int, *, pre: bool, transfer: bool) -> None:
    request = VoteRequest(term, core.log.last_index, core.log.last_term, pre, transfer, core.settings.priority)
    for name in core.membership.electorate():
        if name != core.name:
            if core.election.attempts > 1:
                # Too few answers so far: a voter may lack the entry that names this member and its address.
                core.command(Introduce(name))
            core.send(name, request)


def _retry_soon(core: State) -> None:
    """With proof that the leader is gone, an attempt that failed or was not answered need not cost a whole election
    timeout: most likely it came before the others had their proof. Each wait is twice as long as the last, and there
    are only a few: if answers take longer than the wait, members that hurried for ever would never elect anybody."""
    if core.election.haste > 0:
        wait = core.settings.heartbeat / 8 * 2 ** (HURRIED_ROUNDS - core.election.haste)
        core.election.haste -= 1
        core.election.due = min(core.election.due, core.now + core.rng.uniform(wait, 2 * wait))


def could_win(core: State, message: VoteRequest) -> bool:
    """Could this candidate win, by all that this member knows? It does not matter who the candidate is, or whether it
    says that a leader handed over to it. Nor does its term: if that is old, only this member's answer may tell it the
    newer one (trap 9)."""
    return not _hears_a_leader(core, replace(message, transfer=False)) and _up_to_date(core, message)


def _hears_a_leader(core: State, message: VoteRequest) -> bool:
    """Stickiness: refuse while a leader is alive, unless that leader handed over to the candidate."""
    if message.transfer:
        return False
    patience = core.settings.election_timeout[0]
    if core.role == LEADER:
        return core.now - core.quorum_contact() < patience
    heard = core.now - core.leader_contact < patience
    if core.settings.lease_reads:
        return heard
    return heard and core.leader is not None


def _may_vote_for(core: State, sender: str, message: VoteRequest) -> bool:
    # A learner votes when asked: the candidate may know of its promotion first (trap 12). A member that waits to be
    # taken into a group does not vote, so that it helps nobody to found one.
    waits = message.last_index == core.log.last_index == 0 and core.name not in core.membership.members
    if core.damage or core.role == LEADER or waits:
        return False
    if message.pre:
        free = message.term > core.term or core.vote in ("", candidate(core, sender))
        if _prefers_itself(core, message):
            return False
    else:
        # The same candidate asking again is granted again (trap 11).
        free = core.vote in ("", candidate(core, sender))
    return free and _up_to_date(core, message)


def _up_to_date(core: State, message: VoteRequest) -> bool:
    """Does the candidate's log hold everything in this member's log that may be committed? (5.4.1)"""
    return (message.last_term, message.last_index) >= (core.log.last_term, core.log.last_index)


def _prefers_itself(core: State, message: VoteRequest) -> bool:
    """Election priority: does this member refuse because it would rather lead itself, and could, with a log as good?
    Only a few times until there is a leader, so that a preference cannot leave the group without one."""
    return (
        message.priority < core.settings.priority
        and core.election.vetoes < VETOES_MAX
        and core.role == FOLLOWER
        and may_campaign(core)
        and (core.log.last_term, core.log.last_index) >= (message.last_term, message.last_index)
    )


def is_ahead(core: State, message: Message) -> bool:
    """May the sender be a member by entries that this member lacks? A leader surely is. A candidate may be, and may
    need this very vote. A candidate without a log does not count, since it may have lost its disk; nor does a removed
    one while there is a leader."""
    if isinstance(message, _LEADERS_WORD):
        return core.role != LEADER and message.term >= core.term
    return isinstance(message, VoteRequest) and message.last_index > 0 and could_win(core, message)


def candidate(core: State, sender: str) -> str:
    """The name under which this member records a vote for `sender`. It includes the data directory if that is not the
    one this member knows; otherwise two processes of one name could both get its vote in one term."""
    record, incarnation = core.membership.members.get(sender), core.speaker
    expected = (record.incarnation or core.seen.get(sender, ANY)) if record is not None else ANY
    is_member = incarnation == expected and core.membership.has(sender, incarnation)
    return sender if is_member else ghost_of(sender, incarnation)


def on_timeout_now(core: State, sender: str, message: TimeoutNow) -> None:
    if message.term != core.term or core.leader != sender:
        return
    if core.log.last_index != message.last_index:
        core.send(sender, TransferRefused(core.term, f"log ends at {core.log.last_index}, not {message.last_index}"))
    elif not may_campaign(core):
        core.send(sender, TransferRefused(core.term, "may not campaign now"))
    else:
        campaign(core, f"{sender} handed leadership over", transfer=True)
