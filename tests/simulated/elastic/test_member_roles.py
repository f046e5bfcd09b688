"""Admission, promotion, replacement and clean stops in whole groups. The policy alone is in `tests/pure/elastic`."""

import math

import pytest

from coord.member.elastic.roles import Leaving
from coord.paxos.operations import INCREMENT, OK, RegisterCall
from coord.testing.disk import SimDisk
from coord.testing.hardware import StartArguments
from coord.wire.peer_messages import Leave
from elastic.simulation import World


def settled(replicas, seed=1, **arguments):
    world = World(seed, **arguments)
    world.deploy(replicas)
    world.wait_until_settled()
    return world


def membership(world):
    world.wait_for(world.leader, "a leader")
    return world.leader().replica.core.membership


def followers(world):
    return [pod for pod in world.voter_pods() if pod is not world.leader()]


def stop(world, pods):
    """Stop the pods cleanly and together. Returns the seconds until all have ended."""
    for pod in pods:
        world.terminate(pod)
    return world.wait_for(lambda: all(pod.ended_at is not None for pod in pods), "the pods to end")


def names(pods):
    return {pod.member for pod in pods}


def test_a_full_group_keeps_spares_and_admits_one_when_there_is_room():
    world = settled(9)
    world.run(3)
    elastic, members = world.leader().replica.elastic, membership(world).members
    assert len(members) == 7
    assert set(elastic.spares()) == names(world.running()) - members.keys()
    stop(world, [next(pod for pod in world.running() if pod.member in members and pod not in world.voter_pods())])
    world.wait_until_settled()
    assert len(elastic.spares()) == 1


def test_a_new_member_is_ready_only_with_the_data():
    world = settled(3)
    key = world.workload.write(world.leader().process)
    world.run(1)
    pod = world.add_pod()
    assert pod.replica.elastic.why()
    while pod.replica.elastic.why():
        world.run(0.001)
        assert world.now < 60
    assert pod.replica.machine.store.row(key)
    assert pod.replica.elastic.caught_up


@pytest.mark.parametrize("voters", [3, 5])
def test_a_dead_voter_is_replaced_by_the_newest_learner(voters):
    world = settled(3, voters=voters, expect=3)
    if voters == 3:
        world.add_pod()
        world.wait_until_settled()
    leader, dead = world.leader(), followers(world)[0]
    world.kill_pod(dead)
    world.run(1)
    newest = world.add_pod()
    world.run(4)
    assert dead.member in membership(world).voters
    world.wait_until_settled(10)
    assert newest.member in membership(world).voters
    assert (leader.replica.counters.promotions, leader.replica.counters.removals) == (1, 1)


def test_a_dead_learner_is_removed_after_30_s():
    world = settled(3)
    learner = world.add_pod()
    world.wait_until_settled()
    world.kill_pod(learner)
    assert 29 < world.wait_until_settled() < 32


def test_a_learner_is_promoted_only_once_dns_lists_it():
    world = settled(1, expect=1)
    pod = world.add_pod(listed_after=20)
    world.run(19)
    assert pod.ready
    assert pod.member not in membership(world).voters
    world.wait_until_settled(4)


@pytest.mark.parametrize("seed", range(3))
def test_a_leader_hands_over_to_the_newest_member(seed):
    world = settled(3, seed)
    newest = world.add_pod()
    world.wait_until_settled()
    world.run(12)  # until the leader's DNS answer lists it
    leader = world.leader()
    term = leader.replica.core.term
    assert stop(world, [leader]) < 3
    assert leader.replica.core.removed
    assert world.leader() is newest
    assert newest.replica.core.term == term + 1


@pytest.mark.parametrize("seed", range(3))
def test_the_last_voter_stays_when_all_stop(seed):
    world = settled(5, seed)
    pods = world.running()
    assert stop(world, pods) < 6
    (last,) = (pod for pod in pods if not pod.replica.core.removed)
    assert list(last.replica.core.membership.members) == [last.member]


@pytest.mark.parametrize("seed", range(3))
def test_spares_take_over_when_all_members_stop(seed):
    world = settled(9, seed)
    world.workload.write(world.leader().process)
    world.run(1)
    group = world.leader().replica.identity.group_number
    assert stop(world, [pod for pod in world.running() if pod.member in membership(world).members]) < 15
    world.wait_until_settled()
    assert world.leader().replica.identity.group_number == group
    world.finish()


def test_the_last_voter_waits_for_a_listed_pod_that_is_still_starting():
    world = settled(1, expect=1)
    old, new = world.leader(), world.create_pod()
    world.timeline.after(5, world.start_pod, new)
    stop(world, [old])
    assert world.leader() is new
    assert new.replica.identity.group_number == old.replica.identity.group_number


def test_a_rollout_survives_while_dns_omits_every_new_pod():
    world = settled(3)
    for old in world.running():
        new = world.add_pod(listed_after=math.inf)
        world.wait_for(lambda new=new: new.ready, "the new pod")
        stop(world, [old])
        assert old.replica.core.removed
    assert len(membership(world).voters) == 1
    world.finish()


def test_a_clean_stop_beside_a_dead_voter_leaves_a_working_group():
    world = settled(3)
    dead, leaving = followers(world)
    world.kill_pod(dead)
    stop(world, [leaving])
    assert membership(world).voters == (world.leader().member,)
    world.finish()


def test_a_member_without_a_majority_gives_up_before_its_timeout():
    world = settled(3)
    *dead, last = world.running()
    for pod in dead:
        world.kill_pod(pod)
    assert 6 < stop(world, [last]) < 12


def test_an_announcement_expires_if_the_member_restarts():
    world = settled(3)
    world.add_pod(listed_after=math.inf)
    world.wait_until_settled()
    pod = followers(world)[0]
    world.call(pod.process, pod.replica.elastic.leave)
    world.run(1)
    assert pod.replica.elastic.why() == "this member is leaving the group"
    world.restart(pod, after=0.5)
    world.run(5)
    world.kill_pod(world.running()[-1])
    world.run(40)
    assert pod.member in membership(world).voters
    assert not pod.rejoining


@pytest.mark.parametrize(("stage", "other_directory"), [(0, False), (200, False), (Leaving.URGENT, True)])
def test_invalid_announcements_are_ignored(stage, other_directory):
    world = settled(3)
    leader, sender = world.leader(), followers(world)[0].replica.identity
    sender = sender._replace(incarnation=sender.incarnation ^ other_directory)
    world.call(leader.process, lambda: leader.replica.elastic.step(sender, Leave(0, stage)))
    world.run(2)
    assert leader.replica.counters.removals == 0
    assert world.is_settled()


def test_a_voter_returns_under_its_name_at_another_address_without_data():
    world = settled(3)
    old = followers(world)[0]
    world.kill_pod(old)
    new = world.create_pod()
    world.members[new.name], world.disks[new.name] = old.member, SimDisk()
    world.starts[new.name] = StartArguments({old.member: new.address}, seeds=new.seeds)
    world.start_pod(new)
    assert world.wait_until_settled() > 5
    assert membership(world).members[old.member].address == new.address


def test_removed_members_are_forgotten():
    world = settled(3)
    leader = world.leader()
    for _ in range(8):
        world.add_pod()
        world.wait_until_settled()
        stop(world, followers(world)[:1])
    core = leader.replica.core
    tables = (
        core.max_versions,
        core.seen,
        core.provisional_senders,
        core.leading.awaited,
        leader.replica.status.last_contact,
    )
    assert max(map(len, tables)) <= 4


def increment(world):
    world.wait_for(world.leader, "a leader")
    pod, results = world.leader(), []
    world.call(
        pod.process, lambda: pod.replica.registers.add(RegisterCall(INCREMENT, "rcount", results.append, number=1))
    )
    world.wait_for(lambda: results, "the register")
    assert results[0][0] == OK
    return results[0][1]


@pytest.mark.parametrize("seed", range(2))
def test_registers_survive_rollouts_kills_and_shrinking(seed):
    world = settled(3, seed)
    assert increment(world) == 1
    old = world.running()
    world.deploy(3)
    world.wait_until_settled()
    stop(world, old)
    assert all(pod.replica.core.removed for pod in old)
    assert increment(world) == 2
    world.kill_pod(world.leader())
    world.add_pod()
    world.wait_until_settled()
    assert increment(world) == 3
    stop(world, world.running()[:2])
    world.wait_until_settled()
    assert increment(world) == 4
    old = world.running()
    world.add_pod()
    stop(world, old)
    assert increment(world) == 5


def test_a_group_with_static_seeds_becomes_elastic_by_a_rolling_restart():
    world = World(1)
    pods = [world.create_pod(dns=None, voters=0, expect=5) for _ in range(5)]
    for voters in (0, 3):
        for pod in pods:
            pod.seeds = pod.seeds._replace(addresses=tuple(each.address for each in pods), voters=voters)
            world.starts[pod.name] = StartArguments({pod.member: pod.address}, seeds=pod.seeds)
            if voters:
                world.restart(pod)
                world.run(5)
            else:
                world.start_pod(pod)
        world.wait_for(world.leader, "a leader")
        assert voters or len(membership(world).voters) == 5
    world.wait_until_settled()
    assert not any(pod.rejoining for pod in pods)
    assert (len(membership(world).voters), len(membership(world).members)) == (3, 5)
    stop(world, followers(world)[:1])
    world.wait_until_settled()
    world.finish()


def test_one_copy_of_the_registers_does_not_delay_another_clean_stop():
    world = settled(5, voters=5)
    increment(world)
    # The policy turns to the second voter while the registers are being copied away from the first.
    second, first = sorted(followers(world), key=lambda pod: pod.member)[:2]
    world.terminate(first)
    world.run(0.02)
    assert stop(world, [second]) < 5
    world.wait_until_settled()
    assert increment(world) == 2


def test_a_new_last_voter_waits_for_hosts_that_have_yet_to_find_it():
    world = settled(2, expect=2)
    old, (last,) = world.leader(), followers(world)
    stop(world, [old])
    world.terminate(last)
    world.run(1.5)
    assert last.process is not None
    assert world.wait_for(lambda: last.ended_at, "the last pod to end") < 3


@pytest.mark.parametrize("delay", [0, 3, 6])
def test_an_unlisted_last_voter_finds_a_new_pod_before_that_bootstraps(delay):
    world = settled(1, expect=1)
    old, successor = world.leader(), world.add_pod(listed_after=math.inf)
    world.wait_for(lambda: successor.ready, "the successor")
    stop(world, [old])
    world.run(delay)
    new = world.add_pod()
    world.wait_until_settled()
    assert new.replica.identity.group_number == old.replica.identity.group_number
