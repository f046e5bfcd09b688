"""Admission, promotion, replacement and clean stops in whole groups. The policy alone is in `tests/pure/member`."""

import math

import pytest

from coord._consensus.paxos.operations import INCREMENT, OK, RegisterCall
from coord._consensus.raft import membership_changes
from coord._consensus.wire.peer_messages import Leave
from coord._member.elastic.roles import Leaving
from coord.testing.disk import SimDisk
from coord.testing.hardware import StartArguments
from simulated.elastic.simulation import ElasticSimulation
from support.slow import seed_parameters


def settled(replicas, seed=1, **arguments):
    sim = ElasticSimulation(seed, **arguments)
    sim.deploy(replicas)
    sim.wait_until_settled()
    return sim


def membership(sim):
    sim.wait_for(sim.leader, "a leader")
    return sim.leader().replica.core.membership


def followers(sim):
    return [pod for pod in sim.voter_pods() if pod is not sim.leader()]


def stop(sim, pods):
    """Stop the pods cleanly and together. Returns the seconds until all have ended."""
    for pod in pods:
        sim.terminate(pod)
    return sim.wait_for(lambda: all(pod.ended_at is not None for pod in pods), "the pods to end")


def names(pods):
    return {pod.member for pod in pods}


def test_a_full_group_keeps_spares_and_admits_one_when_there_is_room():
    sim = settled(9)
    sim.run(3)
    elastic, members = sim.leader().replica.elastic, membership(sim).members
    assert len(members) == 7
    assert set(elastic.spares()) == names(sim.running()) - members.keys()
    stop(sim, [next(pod for pod in sim.running() if pod.member in members and pod not in sim.voter_pods())])
    sim.wait_until_settled()
    assert len(elastic.spares()) == 1


def test_a_new_member_is_ready_only_with_the_data():
    sim = settled(3)
    key = sim.workload.write(sim.leader().process)
    sim.run(1)
    pod = sim.add_pod()
    assert pod.replica.elastic.why()
    while pod.replica.elastic.why():
        sim.run(0.001)
        assert sim.now < 60
    assert pod.replica.machine.store.row(key)
    assert pod.replica.elastic.caught_up


@pytest.mark.parametrize("voters", [3, 5])
def test_a_dead_voter_is_replaced_by_the_newest_learner(voters):
    sim = settled(voters + 1, voters=voters)
    leader, dead = sim.leader(), followers(sim)[0]
    newest = sim.add_pod()
    sim.run(15)  # until the leader's DNS answer lists it
    sim.kill_pod(dead)
    assert 1 < sim.wait_for(lambda: dead.member not in membership(sim).voters, "the vote to move") < 2.5
    assert newest.member in membership(sim).voters
    sim.wait_until_settled(30)
    assert (leader.replica.counters.promotions, leader.replica.counters.removals) == (1, 1)


def test_a_paused_voter_continues_as_a_learner_and_its_vote_moves_only_once():
    sim = settled(4)
    leader, paused = sim.leader(), followers(sim)[0]
    for _ in range(3):
        sim.pause(paused.name, 4.0)
        sim.run(10)
    counters = leader.replica.counters
    assert (counters.promotions, counters.demotions, counters.removals) == (1, 1, 0)
    assert paused.ready and not paused.rejoining and paused.member not in membership(sim).voters


def test_a_dead_learner_is_removed_after_30_s():
    sim = settled(3)
    learner = sim.add_pod()
    sim.wait_until_settled()
    sim.kill_pod(learner)
    assert 29 < sim.wait_until_settled() < 32


def test_a_learner_is_promoted_before_dns_lists_it():
    sim = settled(1, expect=1)
    pod = sim.add_pod(listed_after=math.inf)
    sim.wait_until_settled(4)
    assert pod.member in membership(sim).voters


@pytest.mark.parametrize("seed", seed_parameters(1, 3))
def test_a_leader_hands_over_to_the_newest_member(seed):
    sim = settled(3, seed)
    newest = sim.add_pod()
    sim.wait_until_settled()
    sim.run(12)  # until the leader's DNS answer lists it
    leader = sim.leader()
    term = leader.replica.core.term
    assert stop(sim, [leader]) < 3
    assert leader.replica.core.removed
    assert sim.leader() is newest
    assert newest.replica.core.term == term + 1


@pytest.mark.parametrize("seed", seed_parameters(1, 3))
def test_the_last_voter_stays_when_all_stop(seed):
    sim = settled(5, seed)
    pods = sim.running()
    assert stop(sim, pods) < 6
    (last,) = (pod for pod in pods if not pod.replica.core.removed)
    assert list(last.replica.core.membership.members) == [last.member]


@pytest.mark.parametrize("seed", seed_parameters(1, 3))
def test_spares_take_over_when_all_members_stop(seed):
    sim = settled(9, seed)
    sim.workload.write(sim.leader().process)
    sim.run(1)
    group = sim.leader().replica.identity.group_number
    assert stop(sim, [pod for pod in sim.running() if pod.member in membership(sim).members]) < 15
    sim.wait_until_settled()
    assert sim.leader().replica.identity.group_number == group
    sim.finish()


def test_the_last_voter_waits_for_a_listed_pod_that_is_still_starting():
    sim = settled(1, expect=1)
    old, new = sim.leader(), sim.create_pod()
    sim.timeline.after(5, sim.start_pod, new)
    stop(sim, [old])
    assert sim.leader() is new
    assert new.replica.identity.group_number == old.replica.identity.group_number


def test_a_rollout_survives_while_dns_omits_every_new_pod():
    sim = settled(3)
    for old in sim.running():
        new = sim.add_pod(listed_after=math.inf)
        sim.wait_for(lambda new=new: new.ready, "the new pod")
        stop(sim, [old])
        assert old.replica.core.removed
    assert sim.checkers.fewest_voters == 3
    sim.finish()


def test_a_clean_stop_beside_a_dead_voter_leaves_a_working_group():
    sim = settled(3)
    dead, leaving = followers(sim)
    sim.kill_pod(dead)
    stop(sim, [leaving])
    assert membership(sim).voters == (sim.leader().member,)
    sim.finish()


def test_a_member_without_a_majority_gives_up_before_its_timeout():
    sim = settled(3)
    *dead, last = sim.running()
    for pod in dead:
        sim.kill_pod(pod)
    assert 6 < stop(sim, [last]) < 12


def test_a_leave_announcement_expires_if_the_member_restarts():
    sim = settled(3)
    learner = sim.add_pod()
    sim.wait_until_settled()
    sim.pause(learner.name, 10.0)  # the voter waits for this successor
    sim.run(1.2)
    pod = followers(sim)[0]
    sim.call(pod.process, pod.replica.elastic.leave)
    sim.run(1)
    assert pod.replica.elastic.why() == "this member is leaving the group"
    sim.restart(pod, after=0.5)
    sim.run(5)
    sim.kill_pod(sim.running()[-1])
    sim.run(40)
    assert pod.member in membership(sim).voters
    assert not pod.rejoining


@pytest.mark.parametrize(("stage", "other_directory"), [(0, False), (200, False), (Leaving.URGENT, True)])
def test_invalid_leave_announcements_are_ignored(stage, other_directory):
    sim = settled(3)
    leader, sender = sim.leader(), followers(sim)[0].replica.identity
    sender = sender._replace(incarnation=sender.incarnation ^ other_directory)
    sim.call(leader.process, lambda: leader.replica.elastic.step(sender, Leave(0, stage)))
    sim.run(2)
    assert leader.replica.counters.removals == 0
    assert sim.is_settled()


def test_a_voter_returns_under_its_name_at_another_address_without_data():
    sim = settled(3)
    old = followers(sim)[0]
    sim.kill_pod(old)
    new = sim.create_pod()
    sim.members[new.name], sim.disks[new.name] = old.member, SimDisk()
    sim.starts[new.name] = StartArguments({old.member: new.address}, seeds=new.seeds)
    sim.start_pod(new)
    assert sim.wait_until_settled() > 5
    assert membership(sim).members[old.member].address == new.address


def test_a_member_that_rejoins_right_after_leaving_is_not_removed_again():
    sim = settled(3)
    old, counters = followers(sim)[0], sim.leader().replica.counters
    stop(sim, [old])
    new = sim.create_pod()
    sim.members[new.name], sim.disks[new.name] = old.member, SimDisk()
    sim.starts[new.name] = StartArguments({old.member: new.address}, seeds=new.seeds)
    sim.start_pod(new)
    sim.wait_until_settled()
    assert old.member in membership(sim).voters
    assert counters.removals == 1


def test_removed_members_are_forgotten():
    sim = settled(3)
    leader = sim.leader()
    for _ in range(8):
        sim.add_pod()
        sim.wait_until_settled()
        stop(sim, followers(sim)[:1])
    core = leader.replica.core
    tables = (
        core.max_versions,
        core.seen,
        core.provisional_senders,
        core.leading.awaited,
        leader.replica.last_contact,
    )
    assert max(map(len, tables)) <= 4


def test_a_removed_member_is_forgotten_even_if_notifying_it_outlasts_the_next_change(monkeypatch):
    sim = settled(3)
    core = sim.leader().replica.core
    departed = followers(sim)[0]
    with monkeypatch.context() as patch:
        patch.setattr(membership_changes, "drop_departed", lambda core, leading: None)
        stop(sim, [departed])
        sim.add_pod()
        sim.wait_until_settled()
    assert core.progress_of(departed.member) is not None
    sim.wait_for(lambda: core.progress_of(departed.member) is None, "the end of the notice")
    stop(sim, followers(sim)[:1])
    for table in core.windows, core.leading.proposed, core.leading.awaited, core.leading.notices.awaited:
        assert departed.member not in table


def increment(sim):
    sim.wait_for(sim.leader, "a leader")
    pod, results = sim.leader(), []
    sim.call(
        pod.process, lambda: pod.replica.registers.add(RegisterCall(INCREMENT, "rcount", results.append, number=1))
    )
    sim.wait_for(lambda: results, "the register")
    assert results[0][0] == OK
    return results[0][1]


@pytest.mark.parametrize("seed", seed_parameters(1, 2))
def test_registers_survive_rollouts_kills_and_shrinking(seed):
    sim = settled(3, seed)
    assert increment(sim) == 1
    old = sim.running()
    sim.deploy(3)
    sim.wait_until_settled()
    stop(sim, old)
    assert all(pod.replica.core.removed for pod in old)
    assert increment(sim) == 2
    sim.kill_pod(sim.leader())
    sim.add_pod()
    sim.wait_until_settled()
    assert increment(sim) == 3
    stop(sim, sim.running()[:2])
    sim.wait_until_settled()
    assert increment(sim) == 4
    old = sim.running()
    sim.add_pod()
    stop(sim, old)
    assert increment(sim) == 5


def test_a_group_with_static_seeds_becomes_elastic_by_a_rolling_restart():
    sim = ElasticSimulation(1)
    pods = [sim.create_pod(dns=None, voters=0, expect=5) for _ in range(5)]
    for voters in (0, 3):
        for pod in pods:
            pod.seeds = pod.seeds._replace(addresses=tuple(each.address for each in pods), voters=voters)
            sim.starts[pod.name] = StartArguments({pod.member: pod.address}, seeds=pod.seeds)
            if voters:
                sim.restart(pod)
                sim.run(5)
            else:
                sim.start_pod(pod)
        sim.wait_for(sim.leader, "a leader")
        assert voters or len(membership(sim).voters) == 5
    sim.wait_until_settled()
    assert not any(pod.rejoining for pod in pods)
    assert (len(membership(sim).voters), len(membership(sim).members)) == (3, 5)
    stop(sim, followers(sim)[:1])
    sim.wait_until_settled()
    sim.finish()


def test_copying_the_registers_for_one_clean_stop_does_not_delay_another():
    sim = settled(5, voters=5)
    increment(sim)
    # The policy turns to the second voter while the registers are being copied away from the first.
    second, first = sorted(followers(sim), key=lambda pod: pod.member)[:2]
    sim.terminate(first)
    sim.run(0.02)
    assert stop(sim, [second]) < 5
    sim.wait_until_settled()
    assert increment(sim) == 2


def test_a_new_last_voter_waits_for_hosts_that_have_yet_to_find_it():
    sim = settled(2, expect=2)
    old, (last,) = sim.leader(), followers(sim)
    stop(sim, [old])
    sim.terminate(last)
    sim.run(1.5)
    assert last.process is not None
    assert sim.wait_for(lambda: last.ended_at, "the last pod to end") < 3


@pytest.mark.parametrize("delay", [0, 3, 6])
def test_an_unlisted_last_voter_finds_a_new_pod_before_that_bootstraps(delay):
    sim = settled(1, expect=1)
    old, successor = sim.leader(), sim.add_pod(listed_after=math.inf)
    sim.wait_for(lambda: successor.ready, "the successor")
    stop(sim, [old])
    sim.run(delay)
    new = sim.add_pod()
    sim.wait_until_settled()
    assert new.replica.identity.group_number == old.replica.identity.group_number
