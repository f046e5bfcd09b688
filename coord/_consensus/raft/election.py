"""The election rules: which members may campaign, when a vote is granted, and when an election starts early.

Pre-vote (dissertation 9.6) prevents a member that cannot win from disrupting a group that has a leader (pitfall 7).
Leader stickiness is a separate rule: a voter denies its vote while it is in contact with a leader (4.2.3, pitfall 8).
Check-quorum, in `leader`, is the corresponding rule on the leader's side.
"""

from dataclasses import replace

from coord._consensus.raft import leader, state
from coord._consensus.raft.membership import ANY, placeholder_of
from coord._consensus.raft.messages import (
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
from coord._consensus.raft.quorum import LOST, PENDING, WON, joint_result
from coord._consensus.raft.roles import CANDIDATE, FOLLOWER, LEADER, PRE_CANDIDATE
from coord._consensus.raft.state import RaftState

#: Number of election attempts that use a shortened timeout once the leader is known to be gone.
FAST_ELECTION_ROUNDS = 7
#: Number of times that a voter with a higher priority may deny a pre-vote before it lets another member win.
VETOES_MAX = 3


#: Messages that only a leader sends. A follower accepts them even from an unknown sender, because the voters that
#: elected the sender know it. The follower may lack the entry that added the sender, and could never receive that entry
#: otherwise.
_LEADER_MESSAGES = (
    Append,
    Heartbeat,
    LeaderPersisted,
    ProposeResponse,
    ReadResponse,
    SnapshotChunk,
    SnapshotOffer,
    TimeoutNow,
)


def schedule_first_election(core: RaftState) -> None:
    """Schedule a new member's first campaign after a short delay, which gives the other members time to start.

    This member has never had a leader, so there is probably no leader to wait for. If a leader does exist, a pre-vote
    does not disrupt it.
    """
    core.election.due = core.now + core.settings.heartbeat * core.rng.uniform(1, 3)


def schedule_early_campaign(core: RaftState) -> None:
    """Schedule an early campaign because the leader is known to be gone. Survivors are staggered to avoid a split
    vote."""
    survivors = [name for name in core.membership.electorate() if name not in core.gone]
    rank = survivors.index(core.name) if core.name in survivors else len(survivors)
    step = core.settings.heartbeat / 2
    core.election.due = min(core.election.due, core.now + step * rank + core.rng.uniform(0, step / 2))


def may_campaign(core: RaftState) -> bool:
    """Return whether this member may start an election.

    A member may not campaign if it is not a voter, may have lost durable state, has withdrawn, is suspended, has a
    negative priority while others can lead, is pulling a snapshot, or has a stalled disk.
    """
    return (
        _is_voter(core)
        and not core.damage
        and not core.withdrawn
        and not core.election.is_suspended
        and (core.settings.priority >= 0 or core.election.needed)
        and core.pull is None
        and not core.disk_stalled()
    )


def _is_voter(core: RaftState) -> bool:
    """Return whether this member is a voter in either the latest membership or the last committed membership.

    A voter that is being removed may have the only complete log, in which case it must lead once more (dissertation
    4.2.2). If its removal has already committed without its knowledge, the other members notify it.
    """
    memberships = [core.membership]
    if core.history.latest_index > core.commit:
        memberships.append(core.history.at(core.commit)[1])
    # The name is not enough: a new data directory also reads memberships in which its predecessor voted (pitfall 47).
    return any(each.has(core.name, core.incarnation) and core.name in each.electorate() for each in memberships)


def timed_out(core: RaftState) -> None:
    """Handle an election timeout, which means that the leader has been silent or that a campaign did not finish in
    time."""
    state.reset_timer(core)
    if not may_campaign(core):
        if core.role != FOLLOWER or core.leader is not None:
            # This includes learners, which would not search for the current leader while they still record the old one.
            core.become_follower(core.term, None, "heard no leader in time, and may not campaign")
        return
    if core.leader is not None:
        core.become_pre_candidate(f"heard nothing from {core.leader} in time")
    else:
        core.become_pre_candidate(
            f"the leader's process {core.election.peer_status}"
            if core.election.fast_rounds and core.election.peer_status
            else "heard no leader in time"
        )
    core.election.attempts += 1
    _retry_soon(core)
    if _result(core) == WON:
        campaign(core, "alone", transfer=False)
    else:
        _request_votes(core, core.term + 1, pre=True, transfer=False)


def campaign(core: RaftState, reason: str, *, transfer: bool) -> None:
    """Start an election in the next term. If `reason` is empty, reuse the reason that was recorded for the pre-vote.

    Vote requests are sent only after this member's own vote and its log are on disk. Otherwise a crash could lose
    entries that a voter relied on when granting its vote.
    """
    core.become_candidate(reason)
    state.reset_timer(core)
    _retry_soon(core)
    _request_votes(core, core.term, pre=False, transfer=transfer)


def leader_gone(core: RaftState, peer: str, peer_status: str) -> None:
    """Schedule an early campaign if `peer`, whose process has exited or is paused, was the leader.

    With lease reads, the campaign does not start before the read lease expires. This member also becomes willing to
    vote for other candidates. An early election succeeds only if a majority has detected the failure.
    """
    if core.role == LEADER or peer != core.leader:
        return
    core.become_follower(core.term, None, f"the process of leader {peer} {peer_status}")
    core.election.fast_rounds = FAST_ELECTION_ROUNDS
    core.election.peer_status = peer_status
    schedule_early_campaign(core)
    if core.settings.lease_reads:
        core.election.due = max(core.election.due, core.leader_contact + core.settings.election_timeout[0])


def on_vote_request(core: RaftState, sender: str, message: VoteRequest) -> None:
    # The sender may lack entries that this member has, in which case only this member can win.
    core.election.is_suspended = False
    if message.term < core.term:
        # Respond anyway, so that the sender learns the newer term (pitfall 9).
        core.send(sender, VoteResponse(core.term, False, message.pre))
        return
    if _has_leader_contact(core, message):
        # This applies even in this member's own term, which it may have entered after granting a lease to an older
        # leader.
        core.send(sender, VoteResponse(core.term, False, message.pre))
        return
    if message.term > core.term and not message.pre:
        core.become_follower(message.term, None, f"{sender} stands in a newer term")
    granted = _may_vote_for(core, sender, message)
    if granted and not message.pre:
        core.set_vote(candidate(core, sender))
        state.reset_timer(core)
    # A granted pre-vote carries the requested term. Any other response carries this voter's term (pitfall 10).
    term = message.term if granted else core.term
    core.send(sender, VoteResponse(term, granted, message.pre))
    if granted or not message.pre:
        return
    if _prefers_itself(core, message):
        core.election.vetoes += 1
        core.election.due = core.now
    elif core.settings.priority < 0 and not _up_to_date(core, message):
        # Some entries may exist only here and on the lost leader, in which case no other member can win. The delay lets
        # any other member that has them campaign first.
        core.election.needed = True
        core.election.due = min(core.election.due, core.now + core.settings.heartbeat)


def on_vote_response(core: RaftState, sender: str, message: VoteResponse) -> None:
    if message.term > core.term and not (message.pre and message.granted):
        core.become_follower(message.term, None, f"{sender} is in a newer term")
        state.reset_timer(core)
        return
    campaigning = core.role == (PRE_CANDIDATE if message.pre else CANDIDATE)
    requested_term = core.term + 1 if message.pre else core.term
    if campaigning and message.term < core.term and _result(core) == WON:
        return  # the bootstrap wait has expired, but a message from an older term must not start a new term
    # A rejection may come from a voter that is still in contact with the leader of an older term.
    if campaigning and (message.term == requested_term if message.granted else message.term <= core.term):
        count_vote(core, sender, message.granted)


def count_vote(core: RaftState, voter: str, granted: bool) -> None:
    """Record a vote and act on the election result. Votes are kept in sets, so a duplicate response counts once."""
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


def _result(core: RaftState) -> str:
    """Return the result of the election.

    In a group's first election, the candidate needs the number of pre-votes given by `InitialState.expect`. Otherwise
    some members could bootstrap a second group while the others already have one (pitfall 50).
    """
    result = joint_result(core.quorums, core.election.granted, core.election.refused)
    if result != WON or core.role != PRE_CANDIDATE or core.log.last_index > 0:
        return result
    may_wait = core.now < core.election.wait_for_all_until
    wanted = min(core.election.expect or (len(core.voters) if may_wait else 0), len(core.voters))
    return WON if len(core.election.granted) >= wanted else PENDING


def _request_votes(core: RaftState, term: int, *, pre: bool, transfer: bool) -> None:
    request = VoteRequest(term, core.log.last_index, core.log.last_term, pre, transfer, core.settings.priority)
    for name in core.membership.electorate():
        if name != core.name:
            if core.election.attempts > 1:
                # Too few responses so far. A voter may lack the entry that contains this member and its address.
                core.command(Introduce(name))
            core.send(name, request)


def _retry_soon(core: RaftState) -> None:
    """Shorten the election timeout while the leader is known to be gone.

    A failed attempt most likely came before the other members detected the failure. The delay doubles each time and the
    number of attempts is limited, because no leader would ever be elected if responses always took longer than the
    delay.
    """
    if core.election.fast_rounds > 0:
        wait = core.settings.heartbeat / 8 * 2 ** (FAST_ELECTION_ROUNDS - core.election.fast_rounds)
        core.election.fast_rounds -= 1
        core.election.due = min(core.election.due, core.now + core.rng.uniform(wait, 2 * wait))


def could_win(core: RaftState, message: VoteRequest) -> bool:
    """Return whether the candidate that sent `message` could win, as far as this member knows.

    The candidate's identity, term and `transfer` flag are ignored. The term is ignored because a candidate with a stale
    term may learn the newer term only from this member's response (pitfall 9).
    """
    return not _has_leader_contact(core, replace(message, transfer=False)) and _up_to_date(core, message)


def _has_leader_contact(core: RaftState, message: VoteRequest) -> bool:
    """Return whether leader stickiness applies: a leader is alive and has not transferred leadership to the
    candidate."""
    if message.transfer:
        return False
    timeout = core.settings.election_timeout[0]
    if core.role == LEADER:
        return core.now - core.quorum_contact() < timeout
    recent_contact = core.now - core.leader_contact < timeout
    if core.settings.lease_reads:
        return recent_contact
    return recent_contact and core.leader is not None


def _may_vote_for(core: RaftState, sender: str, message: VoteRequest) -> bool:
    # A learner votes when asked, because the candidate may learn of its promotion first (pitfall 12). A member that is
    # waiting to join a group does not vote, so that it cannot help bootstrap another group.
    waits = message.last_index == core.log.last_index == 0 and core.name not in core.membership.members
    if core.damage or core.role == LEADER or waits:
        return False
    if message.pre:
        free = message.term > core.term or core.vote in ("", candidate(core, sender))
        if _prefers_itself(core, message):
            return False
    else:
        # A repeated request from the same candidate is granted again (pitfall 11).
        free = core.vote in ("", candidate(core, sender))
    return free and _up_to_date(core, message)


def _up_to_date(core: RaftState, message: VoteRequest) -> bool:
    """Return whether the candidate's log is at least as up to date as this member's (5.4.1)."""
    return (message.last_term, message.last_index) >= (core.log.last_term, core.log.last_index)


def _prefers_itself(core: RaftState, message: VoteRequest) -> bool:
    """Return whether this member should deny a pre-vote in order to become the leader itself.

    It does so if it has a higher priority than the candidate and its log is at least as recent. The number of denials
    is limited, so that priorities cannot leave the group without a leader.
    """
    return (
        message.priority < core.settings.priority
        and core.election.vetoes < VETOES_MAX
        and core.role == FOLLOWER
        and may_campaign(core)
        and (core.log.last_term, core.log.last_index) >= (message.last_term, message.last_index)
    )


def is_ahead(core: RaftState, message: Message) -> bool:
    """Return whether the sender may be a new member that this member does not know about yet.

    This happens if the log entries that added the sender have not arrived here.

    A leader always qualifies. A candidate may qualify, and may need this member's vote. A candidate with an empty log
    does not, because it may have lost its disk. Neither does a removed candidate while there is a leader.
    """
    if isinstance(message, _LEADER_MESSAGES):
        return core.role != LEADER and message.term >= core.term
    return isinstance(message, VoteRequest) and message.last_index > 0 and could_win(core, message)


def candidate(core: RaftState, sender: str) -> str:
    """Return the name under which a vote for `sender` is recorded.

    The name includes the sender's incarnation if this is not the expected incarnation. Otherwise two processes with the
    same name could both get this member's vote in one term.
    """
    record, incarnation = core.membership.members.get(sender), core.sender_incarnation
    expected = (record.incarnation or core.seen.get(sender, ANY)) if record is not None else ANY
    is_member = incarnation == expected and core.membership.has(sender, incarnation)
    return sender if is_member else placeholder_of(sender, incarnation)


def on_timeout_now(core: RaftState, sender: str, message: TimeoutNow) -> None:
    if message.term != core.term or core.leader != sender:
        return
    if core.log.last_index != message.last_index:
        core.send(
            sender,
            TransferRefused(core.term, f"its log ends at index {core.log.last_index} instead of {message.last_index}"),
        )
    elif not may_campaign(core):
        core.send(sender, TransferRefused(core.term, "it is not currently eligible to become the leader"))
    else:
        campaign(core, f"{sender} handed leadership over", transfer=True)
