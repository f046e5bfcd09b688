"""Scenarios in which a follower's request could confirm its own read. See `scenarios`."""

from coord._consensus.raft.membership import ADD, REMOVE, MemberChange
from coord._consensus.raft.messages import Append, Heartbeat, ReadRequest, ReadResponse
from coord.testing.network import between
from simulated.simulation.scenarios import leader_of, let_pass, read, until
from simulated.simulation.scenarios_changes import add_voter, ask, carried_out, furnish
from simulated.simulation.scenarios_follower_commit import STALL, forward_a_write, new_leader, steady_group
from support.raft_cluster import Cluster, Member, batch, membership_with, message, messages


def a_followers_read_starts_no_round(seed: int) -> None:
    sim, leader, reader, _ = steady_group(seed)
    rounds = leader.replica.core.leading.rounds
    before = rounds.newest
    for _ in range(20):
        answers = read(sim, reader)
        until(sim, answers.__len__, "the read is answered")
    assert rounds.newest - before < 5, "the reads start rounds"


def a_read_waits_for_no_sync_of_its_follower(seed: int) -> None:
    sim, leader, reader, _ = steady_group(seed)
    sim.stall(reader.name, STALL)
    for _ in range(5):
        forward_a_write(sim, leader, leader)
        let_pass(sim, 0.01)
        answers = read(sim, reader)
        let_pass(sim, 0.01)
        assert answers == [None], "the read waits for the follower's disk or for a heartbeat"


def a_read_on_the_leader_outlasts_its_fastest_follower(seed: int) -> None:
    sim, leader, *followers = steady_group(seed)
    for follower in followers * 3:
        sim.network.cut(between([leader.name], [follower.name]))
        answers = read(sim, leader)
        let_pass(sim, 0.015)
        assert answers == [None], "the read waits for the next heartbeat"
        sim.network.heal()
        let_pass(sim, 0.33)


def read_beside_a_partitioned_leader(sim, leader, reader):
    """The other members are a quorum without `leader` and `reader`, so the read must wait."""
    inside = [leader.name, reader.name]
    sim.network.cut(between(inside, [process.name for process in sim.alive() if process.name not in inside]))
    let_pass(sim, 0.01)
    answers = read(sim, reader)
    let_pass(sim, 0.5)
    assert not answers, "a minority confirms a read"
    sim.network.heal()
    until(sim, lambda: answers, "the read is answered")


def two_of_five_voters_confirm_no_read(seed: int) -> None:
    sim, leader, reader, _ = steady_group(seed)
    add_voter(sim, leader, "d")
    add_voter(sim, leader, "e")
    let_pass(sim, 1.0)
    read_beside_a_partitioned_leader(sim, leader, reader)


def a_learner_and_the_leader_confirm_no_read(seed: int) -> None:
    sim, leader, *_ = steady_group(seed)
    furnish(sim, "d", "d")
    sim.revive("d")
    carried_out(sim, ask(sim, leader, ADD, "d", "d", learner=True))
    let_pass(sim, 3.0)
    read_beside_a_partitioned_leader(sim, leader_of(sim), sim.process("d"))


# Scenarios that need messages in an exact order.


def replies(leader, sender="b", **more):
    """Return whether the leader answers a request with an index immediately."""
    sent = leader.receive(sender, ReadRequest(leader.core.term, 1), **more)
    return any(response.index for response in messages(sent, ReadResponse))


def a_request_confirms_nothing_before_the_leaders_first_commit(seed: int) -> None:
    """The new leader does not know that the second entry has committed."""
    leader = Member("a", "abc")
    leader.receive("b", Append(1, 0, 0, 1, 1, [batch(1, 1, "known"), batch(1, 2, "committed too")]))
    leader.stand()
    assert not replies(leader), "answers with the commit index of an older term"
    leader.acknowledged_by("b", "c")
    assert replies(leader)


def a_request_confirms_nothing_during_a_membership_change(seed: int) -> None:
    leader = new_leader()
    leader.acknowledged_by("b", "c")
    leader.core.append_membership(membership_with("c"))
    assert not replies(leader), "relies on an uncommitted membership"
    leader.acknowledged_by("b", "c")
    assert replies(leader)


def only_the_disk_of_a_voter_confirms_a_read(seed: int) -> None:
    leader = Member("a", "abc").lead()
    core = leader.core
    leader.acknowledged_by("b", "c")
    assert replies(leader, "c")
    assert not replies(leader, "c", incarnation=1000), "another data directory confirms a read"
    assert core.change_members(leader.now, MemberChange(REMOVE, "c", core.history.latest_index, force=True)).index
    for _ in range(4):
        assert not replies(leader, "c"), "a member that is being removed confirms a read"
        leader.acknowledged_by("b")
    assert "c" not in core.membership.members


def transfer_unnoticed_by_the_leader():
    """Return a group in which "b" has voted for "c", which has committed a write. "a" still acts as the leader."""
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    cluster.run(0.5)
    cluster["b"].read(1)
    request = message(cluster["b"].outbox, ReadRequest)
    cluster["b"].outbox.clear()
    cluster.deafen("a")
    assert not cluster["a"].core.transfer_leadership(cluster.now, "c")
    cluster.settle()
    cluster.partition("a")
    index = cluster["c"].propose("new")
    cluster.settle()
    assert cluster["a"].core.leading is not None and cluster["c"].core.commit >= index
    return cluster, request


def a_request_of_another_term_confirms_nothing(seed: int) -> None:
    cluster, request = transfer_unnoticed_by_the_leader()
    for leader, term in (cluster["a"], request.term + 1), (cluster["c"], request.term):
        response = message(leader.receive("b", ReadRequest(term, request.number)), ReadResponse)
        assert not response.index, "a request of another term gets an index"


def a_late_request_confirms_no_later_read(seed: int) -> None:
    """The old leader answers the request after the transfer, as it may. That response must not answer a new read."""
    cluster, request = transfer_unnoticed_by_the_leader()
    old, reader = cluster["a"], cluster["b"]
    reader.read(2)
    old.read(3)
    contact = old.core.leading.progress["b"].contact
    old.now += 0.01
    reader.receive("a", *messages(old.receive("b", request, request), ReadResponse))
    assert 2 not in reader.reads, "the follower accepts an index from its former leader"
    assert 3 not in old.reads, "a follower's request confirms the leader's own read"
    assert old.core.leading.progress["b"].contact == contact, "a request extends the lease"


def a_response_covers_only_earlier_reads(seed: int) -> None:
    follower = Member("b", "abc")
    follower.receive("a", Heartbeat(1, 0, 1))
    first = message(follower.read(1), ReadRequest)
    follower.read(2)
    follower.receive("a", ReadResponse(1, first.number, 4), ReadResponse(1, first.number, 4))
    assert follower.reads == {1: 4}, "a read joins a request that was sent before it began"


def a_response_commits_no_stale_tail(seed: int) -> None:
    follower = Member("c", "abc")
    follower.receive("a", Append(1, 0, 0, 0, 1, [batch(1, 1, "kept"), batch(1, 2, "stale")]))
    follower.receive("b", Append(2, 1, 1, 0, 1))
    follower.receive("b", ReadResponse(2, message(follower.read(1), ReadRequest).number, 3))
    assert (2, "stale") not in follower.applied, "commits an entry that the leader does not have"


def a_damaged_member_requests_no_read(seed: int) -> None:
    """It may have forgotten that it voted in a newer term."""
    follower = Member("b", "abc", damage="entry 3 is corrupt")
    follower.receive("a", Heartbeat(1, 0, 1))
    assert not messages(follower.read(1), ReadRequest), "a damaged member confirms its leader"


FOLLOWER_READ_SCENARIOS = [
    a_followers_read_starts_no_round,
    a_read_waits_for_no_sync_of_its_follower,
    a_read_on_the_leader_outlasts_its_fastest_follower,
    two_of_five_voters_confirm_no_read,
    a_learner_and_the_leader_confirm_no_read,
    a_request_confirms_nothing_before_the_leaders_first_commit,
    a_request_confirms_nothing_during_a_membership_change,
    only_the_disk_of_a_voter_confirms_a_read,
    a_request_of_another_term_confirms_nothing,
    a_late_request_confirms_no_later_read,
    a_response_covers_only_earlier_reads,
    a_response_commits_no_stale_tail,
    a_damaged_member_requests_no_read,
]
