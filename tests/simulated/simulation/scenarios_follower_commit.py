"""Scenarios in which a follower could commit before its leader. As in `scenarios`, the checkers check every step."""

from coord._consensus.raft.batch import encode_entry
from coord._consensus.raft.membership import ADD
from coord._consensus.raft.messages import Append, AppendResponse, LeaderPersisted, Propose
from simulated.simulation.scenarios import leader_of, let_pass, quiet, read, until
from simulated.simulation.scenarios_changes import add_voter, ask, carried_out, furnish, others, out
from simulated.simulation.simulator import GroupSimulation
from support.raft_cluster import Member, batch, membership_with, messages

#: Seconds for which a disk hangs here. The leader does not notice a stall this short.
STALL = 1.0


def steady_group(seed, lease_reads=False):
    """Return the simulation, its leader and the two followers."""
    sim = GroupSimulation(seed, quiet(lease_reads, sync_time=0.001))
    leader = leader_of(sim)
    let_pass(sim, 2.0)
    return sim, leader, *map(sim.process, others(sim, leader.name))


def forward_a_write(sim, leader, follower):
    """Have `follower` propose a write, and return its log index once the leader has appended it."""
    log = leader.replica.core.log
    index = log.last_index + 1
    sim.write(follower, 1)
    until(sim, lambda: log.last_index >= index, "the leader appends the write")
    return index


def a_read_includes_what_only_a_follower_has_committed(seed: int) -> None:
    """The third member confirms the leader's rounds, but no acknowledgement of the write arrives."""
    sim, leader, writer, third = steady_group(seed)
    sim.stall(third.name, STALL)
    index = forward_a_write(sim, leader, writer)
    sim.network.cut([(writer.name, leader.name)])
    let_pass(sim, 0.05)
    assert leader.replica.core.commit < index <= writer.replica.machine.applied_index
    answers = [read(sim, leader), read(sim, third)]
    until(sim, lambda: leader.replica.core.commit >= index, "the third member acknowledges the write")
    let_pass(sim, 0.01)
    assert answers == [[None], [None]], "the reads still wait after the commit"


def a_read_gets_no_index_that_could_be_truncated(seed: int) -> None:
    sim, leader, writer, third = steady_group(seed)
    sim.stall(writer.name, STALL)
    sim.stall(third.name, STALL)
    forward_a_write(sim, leader, writer)
    let_pass(sim, 0.05)
    answers = read(sim, third)
    until(sim, lambda: answers, "the read is answered")


def reads_wait_for_no_disk_while_a_follower_is_down(seed: int) -> None:
    sim, leader, writer, third = steady_group(seed)
    out(sim, third.name)
    let_pass(sim, 1.0)
    sim.stall(writer.name, STALL)
    forward_a_write(sim, leader, writer)
    let_pass(sim, 0.05)
    answers = read(sim, leader)
    let_pass(sim, 0.05)
    assert answers == [None], "the read waits for the follower's disk"


def a_leader_with_a_read_lease_commits_first(seed: int) -> None:
    sim, leader, writer, _ = steady_group(seed, lease_reads=True)
    forward_a_write(sim, leader, writer)
    let_pass(sim, 0.1)


def two_of_four_voters_commit_nothing(seed: int) -> None:
    sim, leader, writer, third = steady_group(seed)
    add_voter(sim, leader, "d")
    let_pass(sim, 1.0)
    sim.stall(third.name, STALL)
    sim.stall("d", STALL)
    forward_a_write(sim, leader, writer)
    let_pass(sim, 0.1)


def a_learner_and_the_leader_commit_nothing(seed: int) -> None:
    sim, leader, *voters = steady_group(seed)
    furnish(sim, "d", "d")
    sim.revive("d")
    carried_out(sim, ask(sim, leader, ADD, "d", "d", learner=True))
    let_pass(sim, 3.0)
    for voter in voters:
        sim.stall(voter.name, STALL)
    forward_a_write(sim, leader, sim.process("d"))
    let_pass(sim, 0.1)


# Scenarios for a single core, which need messages in an exact order.


def new_leader():
    """Return a leader whose followers have answered its probes, but have yet to acknowledge its first entry."""
    member = Member("a", "abc")
    core = member.core
    core.membership = membership_with()
    core.history.reset(0, core.membership)
    member.receive("b", Append(1, 0, 0, 0, 1, [batch(1, 1, "old")]))
    member.stand()
    for peer in "bc":
        member.receive(peer, AppendResponse(core.term, True, 1, core.leading.rounds.newest))
    return member


def announces(leader):
    """Return whether the leader answers a proposal with `LeaderPersisted`."""
    core = leader.core
    proposal = Propose(core.term, core.log.last_index, 0, [encode_entry(b"x")])
    return bool(messages(leader.receive("b", proposal), LeaderPersisted))


def followers_commit_only_after_the_leaders_first_commit(seed: int) -> None:
    """Otherwise a follower that has only the older entries would commit those (pitfall 1)."""
    leader = new_leader()
    assert not announces(leader), "announces entries of an older term"
    leader.acknowledged_by("b", "c")
    assert announces(leader)


def followers_commit_nothing_during_a_membership_change(seed: int) -> None:
    leader = new_leader()
    leader.acknowledged_by("b", "c")
    leader.core.append_membership(membership_with("d"))
    assert not announces(leader), "announces an uncommitted membership"
    leader.acknowledged_by("b", "c")
    assert announces(leader)


def the_leader_announces_only_what_its_disk_has(seed: int) -> None:
    leader = new_leader()
    leader.acknowledged_by("b", "c")
    leader.hold_disk = True
    assert not announces(leader)
    first = leader.core.log.last_index
    assert not announces(leader)
    assert [message.index for message in messages(leader.sync(1), LeaderPersisted)] == [first], "announces too much"


def a_follower_commits_only_what_it_shares_with_the_leader(seed: int) -> None:
    """The appends that replace its old tail were lost."""
    follower = Member("c", "abc")
    follower.receive("a", Append(1, 0, 0, 0, 1, [batch(1, 1, "kept"), batch(1, 2, "stale")]))
    follower.receive("b", Append(2, 1, 1, 0, 1), LeaderPersisted(2, 3))
    assert follower.applied == [(1, "kept")], "commits an entry that the leader does not have"


def an_announcement_ends_with_its_term(seed: int) -> None:
    """The same member leads again, and its disk does not have the new entry yet."""
    follower = Member("c", "abc")
    follower.receive("a", Append(1, 0, 0, 0, 1), LeaderPersisted(1, 1))
    follower.receive("a", Append(3, 0, 0, 0, 1, [batch(3, 1, "new")]))
    follower.receive("a", LeaderPersisted(1, 1))
    assert follower.applied == [], "commits by an announcement of an older term"
    follower.receive("a", LeaderPersisted(3, 1))
    assert follower.applied == [(1, "new")]


FOLLOWER_COMMIT_SCENARIOS = [
    a_read_includes_what_only_a_follower_has_committed,
    a_read_gets_no_index_that_could_be_truncated,
    reads_wait_for_no_disk_while_a_follower_is_down,
    a_leader_with_a_read_lease_commits_first,
    two_of_four_voters_commit_nothing,
    a_learner_and_the_leader_commit_nothing,
    followers_commit_only_after_the_leaders_first_commit,
    followers_commit_nothing_during_a_membership_change,
    the_leader_announces_only_what_its_disk_has,
    a_follower_commits_only_what_it_shares_with_the_leader,
    an_announcement_ends_with_its_term,
]
