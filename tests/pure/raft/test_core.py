"""Guarantees of the Raft core that are not covered by a numbered pitfall."""

from coord._consensus.raft.batch import encode_entry
from coord._consensus.raft.messages import (
    Append,
    AppendResponse,
    Halt,
    Heartbeat,
    Propose,
    ProposeResponse,
    ReadRequest,
    ReadResponse,
    VoteRequest,
    VoteResponse,
)
from coord._consensus.raft.roles import LEADER
from support.raft_cluster import (
    Cluster,
    Member,
    batch,
    incarnation_of,
    message,
    messages,
    started,
)


def test_a_leader_waits_for_its_disk_only_when_its_copy_completes_the_quorum() -> None:
    leader = Member("a", "abc").lead()
    leader.hold_disk = True
    index = leader.propose("x")
    assert not leader.core.awaits_disk()
    leader.acknowledged_by("b")
    assert leader.core.awaits_disk()
    leader.sync()
    assert leader.core.commit == index
    assert not leader.core.awaits_disk()


def test_a_follower_waits_for_its_disk_to_answer() -> None:
    follower = Member("b", "abc")
    follower.hold_disk = True
    follower.receive("a", Append(1, 0, 0, 0, 1, [batch(1, 1, "x")]))
    assert follower.core.awaits_disk()
    assert messages(follower.sync(), AppendResponse)


def test_a_member_halts_if_it_sees_two_leaders_in_one_term() -> None:
    leader = Member("a", "abc").lead()
    assert leader.receive("b", Heartbeat(1, 0, 1)) == []
    follower = Member("c", "abc")
    follower.receive("a", Heartbeat(1, 0, 1))
    assert follower.receive("b", Heartbeat(1, 0, 1)) == []
    for member in (leader, follower):
        assert [type(command) for command in member.done[-1:]] == [Halt]


def test_a_transfer_to_an_unknown_member_names_that_mistake_during_another_transfer() -> None:
    leader = Member("a", "abc").lead()
    assert leader.core.transfer_leadership(leader.now, "b") == ""
    assert "'z' is not a voter" in leader.core.transfer_leadership(leader.now, "z")
    assert "already in progress" in leader.core.transfer_leadership(leader.now, "c")


def test_after_a_halt_nothing_is_sent_written_or_promised() -> None:
    leader = Member("a", "abc").lead()
    leader.outbox.clear()
    # All of this happens in the loop iteration that ends with the halt.
    leader.core.propose(leader.now, [encode_entry(b"x")])
    leader.core.read(leader.now, 1)
    leader.core.halt("a reason")
    assert leader.work() == []
    assert (leader.halted, leader.disk.batches[-1].last) == (True, 1)
    assert leader.propose("y") == 0
    assert "a reason" in leader.core.transfer_leadership(leader.now, "b")
    assert leader.wait(10.0) == leader.receive("b", VoteRequest(9, 99, 9)) == []
    assert leader.core.term == 1
    leader.read(2)
    assert leader.reads == {2: None}


def test_a_halt_drops_a_vote_that_is_waiting_for_the_disk() -> None:
    voter = Member("a", "abc")
    voter.hold_disk = True
    voter.receive("b", VoteRequest(1, 0, 0))
    voter.core.halt("a reason")
    voter.work()
    assert voter.sync() == []


def test_reads_asked_just_before_winning_are_answered() -> None:
    member = Member("a", "abc")
    member.time_out()
    member.receive("b", VoteResponse(1, True, pre=True))
    # The read and the deciding vote arrive in one loop iteration.
    member.core.read(member.now, 7)
    member.core.step(member.now, "b", incarnation_of("b"), VoteResponse(1, True))
    member.work()
    assert member.core.role == LEADER
    member.acknowledged_by("b", "c")
    member.acknowledged_by("b", "c")
    assert list(member.reads) == [7]
    assert member.core.deadline() > member.now


def test_a_followers_reads_are_answered_by_the_leader() -> None:
    cluster = Cluster("a", "b", "c")
    leader = cluster.elect("a")
    cluster.run(0.2)
    leader.propose("x")
    cluster.settle()
    cluster["b"].read(1)
    cluster.settle()
    assert cluster["b"].reads == {1: leader.core.commit}
    # A follower refuses immediately, so that the sender need not wait.
    answer = cluster["c"].receive("b", ReadRequest(1, 5))
    assert message(answer, ReadResponse) == ReadResponse(1, 5, 0)


def test_a_fresh_group_need_not_wait_an_election_timeout_for_its_first_leader() -> None:
    fresh = Member("a", "abc")
    fresh.core.schedule_first_election(fresh.now)
    assert fresh.core.deadline() < fresh.core.settings.election_timeout[0]
    assert all(request.pre for request in messages(fresh.time_out(), VoteRequest))
    # A member that has been in a group may have promised its leader not to vote yet.
    used = started(1)
    used.core.schedule_first_election(used.now)
    assert used.core.deadline() >= used.core.settings.election_timeout[0]


def test_a_response_from_before_a_restart_serves_no_later_read() -> None:
    first = Member("b", "abc")
    first.receive("a", Heartbeat(1, 0, 1))
    late = message(first.read(1), ReadRequest)
    again = Member("b", "abc", disk=first.disk, seed=2)
    again.receive("a", Heartbeat(1, 0, 2))
    asked = message(again.read(1), ReadRequest)
    again.receive("a", ReadResponse(1, late.number, 4))
    assert again.reads == {}
    again.receive("a", ReadResponse(1, asked.number, 6))
    assert again.reads == {1: 6}


def test_short_election_timeouts_after_a_leaders_death_end_after_a_few_attempts() -> None:
    member = Member("b", "abc")
    member.receive("a", Heartbeat(1, 0, 1))
    member.core.peer_gone(member.now, "a")
    waits = []
    for _ in range(12):
        before = member.now
        member.time_out()
        waits.append(member.now - before)
    low, _ = member.core.settings.election_timeout
    assert all(wait < low for wait in waits[:4])
    assert all(wait >= low for wait in waits[-4:])


def test_a_later_election_is_not_blamed_on_an_earlier_leaders_death():
    member = Member("b", "abc")
    member.receive("a", Heartbeat(1, 0, 1))
    member.core.peer_gone(member.now, "a")
    member.time_out()
    assert member.core.reason == "the leader's process is gone"
    member.receive("c", Heartbeat(2, 0, 1))
    member.core.become_follower(3, None, "a is in a newer term")
    member.time_out()
    assert member.core.reason == "heard no leader in time"


def test_a_late_message_of_an_older_stream_does_not_make_the_leader_forget_the_newest() -> None:
    leader = Member("a", "abc").lead()
    entries = [encode_entry(b"x"), encode_entry(b"y")]
    leader.receive("b", Propose(1, 7, 0, entries[:1]))
    leader.receive("b", Propose(1, 8, 0, entries))
    assert message(leader.receive("b", Propose(1, 7, 0, entries[:1])), ProposeResponse).expected == 1
    last = leader.core.log.last_index
    assert message(leader.receive("b", Propose(1, 8, 1, entries[1:])), ProposeResponse).expected == 2
    assert leader.core.log.last_index == last
    for stream in range(100, 200):
        leader.receive("b", Propose(1, stream, 0, []))
    assert len(leader.core.leading.proposed["b"]) < 10
