"""Pitfalls 30 to 35: reads, leases and leadership transfer. Each test fails if the core has that bug."""

import pytest

from coord._consensus.raft.membership import membership_of
from coord._consensus.raft.messages import (
    Append,
    AppendResponse,
    HardState,
    Heartbeat,
    HeartbeatResponse,
    TimeoutNow,
    TransferRefused,
    VoteRequest,
    VoteResponse,
)
from coord._consensus.raft.roles import FOLLOWER, LEADER
from coord._consensus.raft.settings import RaftSettings
from support.raft_cluster import (
    Disk,
    Member,
    batch,
    membership_batch,
    message,
    messages,
    started,
)

LEASES = RaftSettings(lease_reads=True)


def test_pitfall_30_a_read_waits_for_the_first_commit_of_the_term() -> None:
    leader = started(1, 1, term=1)
    leader.stand()
    leader.read(1)
    leader.wait(leader.core.settings.heartbeat)
    leader.receive("b", HeartbeatResponse(2, leader.core.leading.rounds.newest, 0))
    assert leader.reads == {}
    leader.receive("b", AppendResponse(2, True, 3, leader.core.leading.rounds.newest))
    leader.receive("b", HeartbeatResponse(2, leader.core.leading.rounds.newest, 3))
    assert leader.reads == {1: 3}


def test_pitfall_30_a_lease_waits_for_the_first_commit_of_the_term() -> None:
    leader = started(1, 1, term=1, settings=LEASES)
    leader.stand()
    leader.read(1)
    assert leader.core.lease_until() < leader.now
    assert leader.reads == {}


def test_pitfall_31_only_an_answer_to_a_later_round_confirms_a_read() -> None:
    leader = Member("a", "abc").lead()
    before = leader.core.leading.rounds.newest
    leader.read(1)
    for old in (HeartbeatResponse(1, before, 1), AppendResponse(1, True, 1, before), HeartbeatResponse(1, 99, 1)):
        leader.receive("b", old)
        assert leader.reads == {}
    leader.receive("b", HeartbeatResponse(1, before + 1, 1))
    assert leader.reads == {1: 1}
    # A duplicate response does not confirm a later read.
    leader.read(2)
    leader.receive("b", HeartbeatResponse(1, before + 1, 1))
    assert leader.reads == {1: 1}
    assert leader.core.leading.rounds.newest == before + 2


def test_pitfall_31_a_round_of_an_older_term_confirms_nothing() -> None:
    leader = Member("a", "abc").lead()
    leader.wait(10.0)
    leader.stand()
    leader.acknowledged_by("b", "c")
    leader.read(1)
    newest = leader.core.leading.rounds.newest
    leader.receive("b", HeartbeatResponse(1, newest, 1))
    assert leader.reads == {}
    leader.receive("b", HeartbeatResponse(2, newest, 1))
    assert leader.reads == {1: 2}


def with_lease() -> Member:
    """A leader of three with leases on, whose followers have answered just now."""
    leader = Member("a", "abc", LEASES).lead()
    answer_heartbeat(leader)
    assert leader.core.lease_until() > leader.now
    return leader


def answer_heartbeat(leader: Member) -> None:
    leader.wait(leader.core.leading.heartbeat_due - leader.now)
    for peer in leader.core.others:
        leader.receive(
            peer, HeartbeatResponse(leader.core.term, leader.core.leading.rounds.newest, leader.core.log.last_index)
        )


def test_pitfall_32_a_lease_ends_before_leadership_is_handed_over() -> None:
    leader = with_lease()
    leader.core.transfer_leadership(leader.now, "b")
    assert leader.core.lease_until() < leader.now
    leader.read(1)
    assert leader.reads == {}


def test_pitfall_32_after_a_failed_transfer_the_lease_waits_for_a_new_entry_to_commit() -> None:
    leader = with_lease()
    leader.core.transfer_leadership(leader.now, "b")
    (told,) = messages(leader.work(), TimeoutNow)
    leader.receive("b", TransferRefused(1, "no"))
    assert leader.core.leading.transfer_state is None
    for _ in range(40):
        answer_heartbeat(leader)
    # No follower has the new entry, so a target that receives TimeoutNow late could still be elected.
    assert leader.core.commit < leader.core.log.last_index
    assert leader.core.lease_until() < leader.now
    leader.acknowledged_by("b", "c")
    answer_heartbeat(leader)
    assert leader.core.lease_until() > leader.now
    # A target that has the new entry refuses the late TimeoutNow.
    target = Member("b", "abc", LEASES, disk=Disk(hard_state=HardState(1), batches=list(leader.disk.batches)))
    target.receive("a", Heartbeat(1, 0, 1))
    assert message(target.receive("a", told), TransferRefused).term == 1
    assert target.core.role == FOLLOWER


def test_pitfall_32_after_a_failed_transfer_the_lease_waits_an_election_timeout() -> None:
    leader = with_lease()
    leader.core.transfer_leadership(leader.now, "b")
    leader.work()
    leader.receive("b", TransferRefused(1, "no"))
    leader.acknowledged_by("b", "c")
    answer_heartbeat(leader)
    assert leader.core.commit == leader.core.log.last_index
    assert leader.core.lease_until() < leader.now


def test_pitfall_33_a_lease_counts_from_when_the_round_was_sent() -> None:
    leader = with_lease()
    sent_at = leader.core.leading.heartbeat_due
    leader.wait(sent_at - leader.now)
    newest = leader.core.leading.rounds.newest
    leader.wait(0.1)
    for peer in "bc":
        leader.receive(peer, HeartbeatResponse(1, newest, 1))
    promised = leader.core.settings.election_timeout[0]
    assert sent_at < leader.core.lease_until() < sent_at + promised
    # The lease is shorter than the followers' promise by the maximum clock drift.
    assert leader.core.lease_until() <= sent_at + promised * (1 - leader.core.settings.clock_drift)


def test_pitfall_33_a_lease_needs_a_quorum() -> None:
    leader = Member("a", "abcde", LEASES).lead()
    leader.wait(leader.core.leading.heartbeat_due - leader.now + 1.0)
    newest = leader.core.leading.rounds.newest
    leader.receive("b", HeartbeatResponse(1, newest, 1))
    until = leader.core.lease_until()
    leader.receive("c", HeartbeatResponse(1, newest, 1))
    assert leader.core.lease_until() > until


@pytest.mark.parametrize("term", [1, 2, 5])
def test_pitfall_33_a_voter_grants_no_vote_during_a_lease(term: int) -> None:
    voter = Member("a", "abc", LEASES)
    voter.wait(5.0)
    voter.receive("b", Heartbeat(1, 0, 1))
    # A late response to its own pre-vote moves it to term 2, but "b" may still have its lease.
    voter.receive("c", VoteResponse(2, False, pre=True))
    assert (voter.core.term, voter.core.leader) == (2, None)
    voter.wait(1.4)
    assert not message(voter.receive("c", VoteRequest(term, 9, term)), VoteResponse).granted
    assert not message(voter.receive("c", VoteRequest(term, 9, term, pre=True)), VoteResponse).granted
    voter.wait(0.1)
    assert message(voter.receive("c", VoteRequest(max(term, 2), 9, 2)), VoteResponse).granted


def test_pitfall_33_a_promise_made_before_a_restart_is_kept() -> None:
    voter = Member("a", "abc", LEASES, now=100.0)
    assert not message(voter.receive("c", VoteRequest(1, 0, 0)), VoteResponse).granted
    assert voter.core.deadline() >= 100.0 + LEASES.election_timeout[0]
    voter.wait(LEASES.election_timeout[0])
    assert message(voter.receive("c", VoteRequest(1, 0, 0)), VoteResponse).granted


def test_pitfall_33_the_last_member_honours_the_lease_of_a_removed_leader() -> None:
    """The removed leader may not know yet that this member has the entry that removes it."""
    alone = membership_of({"a": "ipc://a"})
    disk = Disk(hard_state=HardState(1, "b"), batches=[membership_batch(1, 1, alone)])
    voter = Member("a", "ab", LEASES, disk=disk, now=100.0)
    assert voter.core.voters == ("a",)
    assert voter.core.deadline() >= 100.0 + LEASES.election_timeout[0]
    assert Member("a", "a", LEASES, now=100.0).core.deadline() <= 100.0, "no other member ever led this group"


def test_pitfall_33_a_voter_waits_for_the_lease_even_if_the_leader_is_known_to_be_dead() -> None:
    voter = Member("a", "abc", LEASES)
    voter.receive("b", Heartbeat(1, 0, 1))
    voter.wait(0.2)
    voter.core.peer_gone(voter.now, "b")
    assert voter.core.leader is None
    assert voter.core.election.due >= LEASES.election_timeout[0]
    assert not message(voter.receive("c", VoteRequest(2, 9, 9)), VoteResponse).granted


def test_pitfall_34_a_lease_is_checked_when_it_is_used() -> None:
    leader = with_lease()
    leader.read(1)
    assert leader.reads == {1: 1}
    # The process was paused, and no timer has fired since.
    leader.now += 1.6
    leader.read(2)
    assert leader.reads == {1: 1}


def test_pitfall_35_a_transfer_waits_for_the_target_to_catch_up_and_blocks_proposals() -> None:
    leader = Member("a", "abc").lead()
    index = leader.propose("x")
    assert leader.core.transfer_leadership(leader.now, "b") == ""
    assert messages(leader.work(), TimeoutNow) == []
    assert leader.propose("y") == 0
    assert leader.core.log.last_index == index
    sent = leader.receive("b", AppendResponse(1, True, index, 1))
    assert message(sent, TimeoutNow) == TimeoutNow(1, index)
    # Heartbeats repeat it rather than cancel it.
    assert message(leader.wait(leader.core.settings.heartbeat), TimeoutNow) == TimeoutNow(1, index)


def test_pitfall_35_the_leader_itself_appends_nothing_while_handing_over() -> None:
    leader = Member("a", "abc")
    leader.time_out()
    leader.receive("b", VoteResponse(1, True, pre=True))
    leader.receive("b", VoteResponse(1, True))
    leader.receive("b", AppendResponse(1, True, 1, 1))
    index = leader.propose("x")
    leader.receive("c", AppendResponse(1, False, 0, 1))
    leader.core.transfer_leadership(leader.now, "b")
    # Committing "x" would normally make the leader append the incarnation of "c".
    leader.receive("b", AppendResponse(1, True, index, 1))
    assert leader.core.log.last_index == index


def test_pitfall_35_the_target_campaigns_immediately_and_voters_ignore_their_current_leader() -> None:
    target = Member("b", "abc")
    target.receive("a", Append(1, 0, 0, 1, 1, [batch(1, 1, "x")]))
    asked = messages(target.receive("a", TimeoutNow(1, 1)), VoteRequest)
    assert asked == [VoteRequest(2, 1, 1, pre=False, transfer=True)] * 2
    voter = Member("c", "abc")
    voter.receive("a", Append(1, 0, 0, 1, 1, [batch(1, 1, "x")]))
    assert message(voter.receive("b", asked[0]), VoteResponse).granted


def test_pitfall_35_the_leader_resumes_if_the_target_refuses() -> None:
    target = Member("b", "abc", RaftSettings(priority=-1))
    target.receive("a", Append(1, 0, 0, 1, 1, [batch(1, 1, "x")]))
    assert message(target.receive("a", TimeoutNow(1, 1)), TransferRefused).term == 1
    assert message(target.receive("a", TimeoutNow(1, 2)), TransferRefused).term == 1
    assert target.core.role == FOLLOWER

    leader = Member("a", "abc").lead()
    leader.core.transfer_leadership(leader.now, "b")
    leader.receive("b", TransferRefused(1, "may not campaign now"))
    assert leader.core.leading.transfer_state is None
    assert "may not campaign now" in leader.core.leading.transfer_failure
    assert leader.propose("y") > 0


def test_a_target_that_refused_a_transfer_is_tried_last() -> None:
    """Otherwise a member that never wants to lead would always be chosen, and the leader could not be replaced."""
    leader = Member("a", "abc").lead()
    targets = []
    for _ in range(3):
        assert leader.core.transfer_leadership(leader.now) == ""
        assert leader.core.leading.transfer_state is not None
        targets.append(leader.core.leading.transfer_state.target)
        leader.work()
        leader.receive(targets[-1], TransferRefused(1, "may not campaign now"))
        leader.acknowledged_by("b", "c")
    assert targets == ["b", "c", "b"]


def test_pitfall_35_a_transfer_that_takes_too_long_is_given_up() -> None:
    leader = Member("a", "abc").lead()
    leader.core.transfer_leadership(leader.now, "b")
    leader.work()
    leader.wait(1.0)
    assert leader.propose("y") == 0
    leader.wait(0.6)
    assert leader.core.role == LEADER
    assert leader.propose("y") > 0
