"""Bootstrap by DNS, joining, spares and split-brain detection. ``COORD_WORLDS``: how many random cases."""

import math
import os

import pytest

from coord.errors import IdentityError, StorageError
from coord.member.discovery import Discovery
from coord.member.seeds import DnsAnswer
from coord.testing.network import NetworkConditions
from coord.transports.base import UNNAMED_PREFIX
from coord.wire.peer_messages import BootstrapMessage
from elastic.simulation import World

WORLDS = range(int(os.environ.get("COORD_WORLDS", "2")))
SILENT = "tcp://10.9.9.9:7400"


def groups(world):
    return {pod.replica.identity.group_number for pod in world.running()} - {0}


def why(pod):
    return pod.replica.discovery.why()


def pledge(pod):
    return pod.replica.discovery._bootstrap.record


def show(pods, visible):
    for pod in pods:
        pod.resolver.visible = None if visible is None else {each.address for each in visible}


def settled(replicas, seed=1, **arguments):
    world = World(seed, **arguments)
    pods = world.deploy(replicas)
    world.wait_until_settled()
    return world, pods


def with_spares(count):
    world, members = settled(7)
    spares = world.deploy(count)
    world.wait_for(lambda: all(pod.replica.discovery.spare for pod in spares), "spares")
    return world, members, spares


def assert_waits(world, pod, reason, seconds=30):
    world.run(seconds)
    assert not groups(world)
    assert reason in why(pod)


# Conditions for a bootstrap.


@pytest.mark.parametrize(("replicas", "voters", "first"), [(1, 3, 1), (2, 3, 2), (6, 3, 3), (6, 7, 5)])
def test_the_first_membership_has_protocol_3_and_no_more_than_the_voters(replicas, voters, first):
    world, pods = settled(replicas, voters=voters, expect=1)
    initial_members = pledge(pods[0]).initial_members
    assert (initial_members.protocol, len(initial_members.voters)) == (3, first)
    assert groups(world) == {initial_members.group_number}


def test_a_silent_address_prevents_the_bootstrap_until_it_is_unlisted():
    world = World(1)
    world.zone.add(SILENT)
    pods = world.deploy(4)
    assert_waits(world, pods[0], f"{SILENT}: no answer")
    world.zone.remove(SILENT)
    assert world.wait_for(lambda: groups(world), "a group") > 5


def test_a_failed_lookup_prevents_the_bootstrap():
    world = World(1)
    pods = world.deploy(3)
    world.run(3)
    world.zone.error = "Temporary failure in name resolution"
    assert_waits(world, pods[0], world.zone.error)
    world.zone.error = ""
    world.wait_until_settled()


def test_an_old_answer_does_not_permit_a_bootstrap():
    world = World(1)
    pods = [world.create_pod(dns=lambda urgent, number=number: answer(pods[number])) for number in range(3)]

    def answer(pod):
        return DnsAnswer(tuple(each.address for each in pods), "", world.clocks[pod.name].at(min(world.now, 10)))

    world.start_pod(pods[0]), world.start_pod(pods[1])
    world.run(30)
    world.start_pod(pods[2])
    assert_waits(world, pods[0], "no DNS lookup of the seeds has finished")


def test_an_answer_that_keeps_changing_prevents_the_bootstrap():
    world = World(1)
    pods = world.deploy(3)
    for _ in range(4):
        world.zone.add(SILENT)
        world.run(6)
        world.zone.remove(SILENT)
        assert_waits(world, pods[0], "has changed within the last 5 s", seconds=4)


def test_too_few_hosts_wait():
    world = World(1)
    assert_waits(world, world.deploy(2)[0], "lists 2 of the 3 expected hosts")


def test_an_unlisted_process_does_not_bootstrap():
    world = World(1, expect=1)
    world.add_pod(expect=3)
    unlisted = world.add_pod(listed_after=math.inf)
    assert_waits(world, unlisted, f"does not list this member's address {unlisted.address}")


def test_a_listed_process_that_only_joins_prevents_the_bootstrap():
    world = World(1)
    pods, joiner = world.deploy(3), world.add_pod(expect=0)
    assert_waits(world, pods[0], f"{joiner.address}: is waiting for an existing group")
    assert "join=True" in why(joiner)


def test_an_address_of_another_group_prevents_the_bootstrap():
    world = World(1)
    pods = world.deploy(3)
    world.group = "billing"
    other = world.add_pod()
    assert_waits(world, pods[0], f"{other.address}: belongs to the group 'billing'")


def test_two_processes_of_one_name_prevent_the_bootstrap():
    world = World(1)
    pods, twin = world.deploy(3), world.create_pod()
    world.members[twin.name] = pods[0].member
    world.starts[twin.name] = type(world.starts[twin.name])({twin.member: twin.address}, seeds=twin.seeds)
    world.start_pod(twin)
    assert_waits(world, pods[1], f"2 processes listed in DNS have the name {twin.member!r}")


# The agreement.


@pytest.mark.parametrize("seed", WORLDS)
def test_answers_that_share_one_process_lead_to_one_group(seed):
    world = World(seed, conditions=NetworkConditions(jitter=0.05, loss=0.1, duplicate=0.05, late=0.03))
    pods = world.deploy(5)
    left, middle, right = pods[:2], pods[2], pods[3:]
    show(left, [*left, middle]), show(right, [*right, middle])
    world.partition(left, right)
    world.run(5)
    for _ in range(4):
        world.run(world.rng.uniform(0, 2))
        world.restart(world.rng.choice(pods), after=0.2)
    world.wait_for(lambda: groups(world), "a group")
    world.run(20)
    assert len(groups(world)) == 1
    world.heal()
    show(pods, None)
    world.wait_until_settled()


def accepted_but_not_started(replicas, seed):
    """Return a world, and the initial members in a membership that one of its processes has just accepted."""
    world = World(seed)
    pods = world.deploy(replicas)
    assert world.run_until(lambda: sum(pledge(pod).initial_members is not None for pod in pods) == replicas - 1, 60)
    assert not groups(world)
    initial_members = next(filter(None, (pledge(pod).initial_members for pod in pods)))
    return world, [pod for pod in pods if pod.member in initial_members.members], initial_members.group_number


@pytest.mark.parametrize("seed", WORLDS)
@pytest.mark.parametrize("lost", [1, 2, 3])
def test_initial_members_may_be_deleted_during_the_bootstrap(lost, seed):
    world, initial_members, number = accepted_but_not_started(6, seed)
    for pod in initial_members[:lost]:
        world.kill_pod(pod)
    world.deploy(lost)
    if lost > 1:
        world.run(50)
        assert not groups(world)
        assert any("proposed initial members" in why(pod) for pod in world.running())
    world.wait_until_settled()
    assert (groups(world) == {number}) == (lost == 1)


def test_initial_members_that_dns_omits_are_not_abandoned_while_they_run():
    world, initial_members, _ = accepted_but_not_started(6, 1)
    others = [pod for pod in world.running() if pod not in initial_members]
    assert world.run_until(lambda: all(pledge(pod).initial_members for pod in world.running()), 60)
    world.partition(initial_members)
    show(others, others), show(initial_members, initial_members)
    world.run(30)
    assert not any(pod.replica.discovery.found_group for pod in others)
    world.heal()
    world.wait_for(lambda: all(pod.ready for pod in others), "the others to join")
    assert len(groups(world)) == 1


def test_initial_members_start_after_the_first_to_start_is_deleted(monkeypatch):
    reply = Discovery._reply

    def lose_records_of_members(self, to, message):
        if not (isinstance(message, BootstrapMessage) and self._replica.identity.group_number):
            reply(self, to, message)

    monkeypatch.setattr(Discovery, "_reply", lose_records_of_members)
    world = World(1)
    pods = world.deploy(3)
    assert world.run_until(lambda: groups(world), 60)
    first = next(pod for pod in pods if pod.replica.identity.group_number)
    others = [pod for pod in pods if pod is not first]
    world.partition(others[:1], others[1:])
    assert world.run_until(lambda: all(pod.replica.discovery.found_group for pod in others), 60)
    world.kill_pod(first)
    world.heal()
    world.wait_for(world.leader, "a leader")


def test_a_static_list_needs_only_the_expected_seeds():
    world = World(1)
    addresses = (SILENT, *(f"tcp://10.0.0.{number}:7400" for number in (2, 3, 4, 5)))
    pods = world.deploy(8, dns=None, addresses=addresses)
    world.wait_until_settled()
    world.wait_for(lambda: any(pod.replica.discovery.spare for pod in pods), "a spare")
    assert world.leader().replica.core.membership.protocol == 3


def test_thirty_processes_bootstrap_one_group():
    world = World(1)
    pods = world.deploy(30)
    assert world.wait_for(world.leader, "a leader") < 30
    world.wait_until_settled()
    world.wait_for(lambda: sum(pod.replica.discovery.spare for pod in pods) == 23, "23 spares")


# Joining and spares.


def test_a_process_joins_before_it_is_listed():
    world, _ = settled(3)
    pod = world.add_pod(listed_after=math.inf)
    world.wait_for(lambda: pod.ready, "it to join")


def test_a_process_whose_answer_omits_the_members_is_found_by_them():
    world, _ = settled(3)
    new = world.deploy(3)
    show(new, new)
    world.zone.add(SILENT)
    for pod in new:
        pod.resolver.visible.add(SILENT)
    world.wait_until_settled()


def test_a_joiner_dials_only_a_few_of_many_listed_addresses():
    world, _ = settled(3)
    for number in range(100):
        world.zone.add(f"tcp://10.9.9.{number}:7400")
    pod, most = world.add_pod(), 0
    while not pod.ready:
        world.run(0.1)
        most = max(most, 0 if pod.replica.identity.group_number else len(pod.replica.discovery.dialled))
        assert world.now < 200
    assert 16 <= most <= 19
    assert len(pod.replica.discovery.split_brain.dialled) <= 32


def test_a_spare_asks_only_the_leader_and_knows_the_members():
    world, members, (spare,) = with_spares(1)
    world.run(15)
    discovery, leader = spare.replica.discovery, world.leader()
    received, lookups = spare.replica.counters.frames_received, len(spare.resolver.lookups)
    world.run(30)
    assert discovery.dialled == {UNNAMED_PREFIX + leader.address: leader.address}
    assert spare.replica.counters.frames_received - received <= 31 + len(members)
    assert len(spare.resolver.lookups) - lookups <= 3
    assert set(discovery.member_addresses()) == {pod.address for pod in members}
    assert discovery.found_group == leader.replica.identity.group_number
    assert "spare" in why(spare)
    assert not any(pod.replica.discovery.dialled for pod in members)


def test_a_spare_follows_a_new_leader_and_takes_a_free_place_without_dns():
    world, _, (spare,) = with_spares(1)
    world.zone.error = "Temporary failure in name resolution"
    world.kill_pod(world.leader())
    world.wait_for(lambda: spare.ready, "the spare to join")
    world.run(5)
    assert not spare.replica.discovery.spare


def test_a_spare_refers_a_joiner_to_the_leader():
    world, _, (spare,) = with_spares(1)
    pod = world.add_pod(listed_after=math.inf)
    show([pod], [spare])
    world.wait_for(lambda: pod.replica.discovery.spare, "it to reach the leader")


def test_spares_do_not_bootstrap_until_their_hosts_are_restarted():
    world, members, spares = with_spares(3)
    for pod in members:
        world.kill_pod(pod)
    for pod in spares:
        # The member moves to another process of the host.
        world.kill(pod.name)
        world.start_pod(pod)
    new = world.add_pod()
    assert_waits(world, spares[0], "this host has seen the group before", seconds=40)
    assert f"{spares[0].address}: has seen a group" in why(new)
    for pod in spares:
        world.restart(pod)
    world.wait_until_settled()


def test_a_process_stops_if_it_cannot_record_that_it_has_seen_a_group(monkeypatch):
    def fail(files, path):
        raise OSError("No space left on device")

    world, _ = settled(3)
    monkeypatch.setattr("coord.member.seeds.record_seen_group", fail)
    world.stopped = lambda process: world.process_ended(process, power=False)
    pod = world.add_pod()
    world.wait_for(lambda: pod.process is None, "it to stop")
    assert isinstance(pod.replica.failure, StorageError)


def test_a_learner_that_is_removed_before_it_has_the_log_joins_again():
    world, _ = settled(3)
    pod, leader = world.add_pod(), world.leader().replica.core
    assert world.run_until(lambda: pod.member in leader.membership.pinned, 60)
    assert not pod.replica.core.belonged
    world.partition([pod])
    world.wait_for(lambda: pod.member not in world.leader().replica.core.membership.members, "its removal")
    world.run(40)
    world.heal()
    world.wait_until_settled()
    assert pod.rejoining


def test_former_members_are_no_longer_dialed():
    world, pods = settled(5)
    for pod in pods[:2]:
        world.terminate(pod)
    world.wait_until_settled()
    world.run(31)
    for pod in pods[2:]:
        assert set(pod.replica.peers()) == {other.member for other in pods[2:] if other is not pod}


# Two groups.


def two_groups(sizes, **arguments):
    """Return a world in which DNS has hidden two groups from each other, and their pods. Conflicts do not fail it."""
    world = World(1, expect=1, **arguments)
    world.checkers.allow_second_group = True
    stopped = world.stopped
    world.stopped = lambda one: stopped(one) if one.replica.core.removed else world.process_ended(one, power=False)
    sides = [world.deploy(size) for size in sizes]
    for side in sides:
        show(side, side)
    world.wait_for(lambda: all(pod.ready for pod in world.running()), "two groups")
    assert len(groups(world)) == 2
    return world, *sides


def test_the_smaller_of_two_groups_stops_when_dns_lists_both():
    world, (single,), larger = two_groups((1, 3))
    show(world.running(), None)
    world.wait_for(lambda: single.process is None, "the smaller group to stop")
    assert isinstance(single.replica.failure, IdentityError)
    assert "split brain" in str(single.replica.failure)
    world.run(30)
    assert world.running() == larger


def test_a_sole_voter_that_restarts_checks_dns_before_it_elects_itself():
    world, (single,), _ = two_groups((1, 3))
    term = single.replica.core.term
    world.kill(single.name)
    show(world.pods.values(), None)
    world.run(20)
    world.start_pod(single)
    world.wait_for(lambda: single.process is None, "it to stop")
    assert single.replica.core.term == term


def test_members_of_a_group_without_a_majority_do_not_stop_one_that_serves():
    world, (single,), _ = two_groups((1, 5))
    voters = [pod for pod in world.voter_pods() if pod is not single]
    for pod in voters[:2]:
        world.kill_pod(pod)
    world.run(10)
    show(world.running(), None)
    world.run(60)
    assert single.ready


def test_a_survivor_that_waits_for_a_recovery_joins_the_serving_group_instead_of_stopping():
    world, old, _ = two_groups((3, 3), recover=True)
    for pod in old[1:]:
        world.kill_pod(pod)
    world.run(10)
    show(world.running(), None)
    world.wait_for(lambda: len(groups(world)) == 1 and old[0].ready, "the survivor to join")
