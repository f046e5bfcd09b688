"""Bootstrap by DNS, joining, spares and split-brain detection."""

import math

import pytest

from coord._concurrency.dns import DnsAnswer
from coord._consensus.wire.peer_messages import BootstrapMessage
from coord._consensus.wire.version import NEWEST
from coord._member.discovery import Discovery
from coord.errors import IdentityError, StorageError
from coord.testing.network import NetworkConditions
from coord.transports.base import UNNAMED_PREFIX
from simulated.elastic.simulation import ElasticSimulation
from support.slow import seed_parameters, slow

SEEDS = seed_parameters(1, 2)
SILENT = "tcp://10.9.9.9:7400"


def groups(sim):
    return {pod.replica.identity.group_number for pod in sim.running()} - {0}


def why(pod):
    return pod.replica.discovery.why()


def bootstrap_record(pod):
    return pod.replica.discovery._bootstrap.record


def show(pods, visible):
    for pod in pods:
        pod.resolver.visible = None if visible is None else {each.address for each in visible}


def settled(replicas, seed=1, **arguments):
    sim = ElasticSimulation(seed, **arguments)
    pods = sim.deploy(replicas)
    sim.wait_until_settled()
    return sim, pods


def with_spares(count):
    sim, members = settled(7)
    spares = sim.deploy(count)
    sim.wait_for(lambda: all(pod.replica.discovery.spare for pod in spares), "spares")
    return sim, members, spares


def assert_waits(sim, pod, reason, seconds=30):
    sim.run(seconds)
    assert not groups(sim)
    assert reason in why(pod)


# Conditions for a bootstrap.


@pytest.mark.parametrize(("replicas", "voters", "first"), [(1, 3, 1), (2, 3, 2), (6, 3, 3), (6, 7, 5)])
def test_the_first_membership_has_protocol_6_and_no_more_than_the_voters(replicas, voters, first):
    sim, pods = settled(replicas, voters=voters, expect=1)
    initial_members = bootstrap_record(pods[0]).initial_members
    assert (initial_members.protocol, len(initial_members.voters)) == (6, first)
    assert groups(sim) == {initial_members.group_number}


def test_a_silent_address_prevents_the_bootstrap_until_it_is_unlisted():
    sim = ElasticSimulation(1)
    sim.zone.add(SILENT)
    pods = sim.deploy(4)
    assert_waits(sim, pods[0], f"{SILENT}: no answer")
    sim.zone.remove(SILENT)
    assert sim.wait_for(lambda: groups(sim), "a group") > 5


def test_a_failed_lookup_prevents_the_bootstrap():
    sim = ElasticSimulation(1)
    pods = sim.deploy(3)
    sim.run(3)
    sim.zone.error = "Temporary failure in name resolution"
    assert_waits(sim, pods[0], sim.zone.error)
    sim.zone.error = ""
    sim.wait_until_settled()


def test_an_old_answer_does_not_permit_a_bootstrap():
    sim = ElasticSimulation(1)
    pods = [sim.create_pod(dns=lambda urgent, number=number: answer(pods[number])) for number in range(3)]

    def answer(pod):
        return DnsAnswer(tuple(each.address for each in pods), "", sim.clocks[pod.name].at(min(sim.now, 10)))

    sim.start_pod(pods[0]), sim.start_pod(pods[1])
    sim.run(30)
    sim.start_pod(pods[2])
    assert_waits(sim, pods[0], "no DNS lookup of the seeds has finished")


def test_an_answer_that_keeps_changing_prevents_the_bootstrap():
    sim = ElasticSimulation(1)
    pods = sim.deploy(3)
    for _ in range(4):
        sim.zone.add(SILENT)
        sim.run(6)
        sim.zone.remove(SILENT)
        assert_waits(sim, pods[0], "has changed within the last 5 s", seconds=4)


def test_too_few_hosts_wait():
    sim = ElasticSimulation(1)
    assert_waits(sim, sim.deploy(2)[0], "lists 2 of the 3 expected machines")


def test_an_unlisted_process_does_not_bootstrap():
    sim = ElasticSimulation(1, expect=1)
    sim.add_pod(expect=3)
    unlisted = sim.add_pod(listed_after=math.inf)
    assert_waits(sim, unlisted, f"does not list this member's address {unlisted.address}")


def test_a_listed_process_that_only_joins_prevents_the_bootstrap():
    sim = ElasticSimulation(1)
    pods, joiner = sim.deploy(3), sim.add_pod(expect=0)
    assert_waits(sim, pods[0], f"{joiner.address}: is waiting for an existing group")
    assert "join=True" in why(joiner)


def test_an_address_of_another_group_prevents_the_bootstrap():
    sim = ElasticSimulation(1)
    pods = sim.deploy(3)
    sim.group = "billing"
    other = sim.add_pod()
    assert_waits(sim, pods[0], f"{other.address}: belongs to the group 'billing'")


def test_two_processes_of_one_name_prevent_the_bootstrap():
    sim = ElasticSimulation(1)
    pods, twin = sim.deploy(3), sim.create_pod()
    sim.members[twin.name] = pods[0].member
    sim.starts[twin.name] = type(sim.starts[twin.name])({twin.member: twin.address}, seeds=twin.seeds)
    sim.start_pod(twin)
    assert_waits(sim, pods[1], f"2 processes listed in DNS have the name {twin.member!r}")


# The agreement.


@pytest.mark.parametrize("seed", SEEDS)
def test_answers_that_share_one_process_lead_to_one_group(seed):
    sim = ElasticSimulation(seed, conditions=NetworkConditions(jitter=0.05, loss=0.1, duplicate=0.05, late=0.03))
    pods = sim.deploy(5)
    left, middle, right = pods[:2], pods[2], pods[3:]
    show(left, [*left, middle]), show(right, [*right, middle])
    sim.partition(left, right)
    sim.run(5)
    for _ in range(4):
        sim.run(sim.rng.uniform(0, 2))
        sim.restart(sim.rng.choice(pods), after=0.2)
    sim.wait_for(lambda: groups(sim), "a group")
    sim.run(20)
    assert len(groups(sim)) == 1
    sim.heal()
    show(pods, None)
    sim.wait_until_settled()


def accepted_but_not_started(replicas, seed):
    """Return a simulation, and the initial members in a membership that one of its processes has just accepted."""
    sim = ElasticSimulation(seed)
    pods = sim.deploy(replicas)
    assert sim.run_until(
        lambda: sum(bootstrap_record(pod).initial_members is not None for pod in pods) == replicas - 1, 60
    )
    assert not groups(sim)
    initial_members = next(filter(None, (bootstrap_record(pod).initial_members for pod in pods)))
    return sim, [pod for pod in pods if pod.member in initial_members.members], initial_members.group_number


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("lost", [1, 2, *slow(3)])
def test_initial_members_may_be_deleted_during_the_bootstrap(lost, seed):
    sim, initial_members, number = accepted_but_not_started(6, seed)
    for pod in initial_members[:lost]:
        sim.kill_pod(pod)
    sim.deploy(lost)
    if lost > 1:
        sim.run(50)
        assert not groups(sim)
        assert any("proposed initial members" in why(pod) for pod in sim.running())
    sim.wait_until_settled()
    assert (groups(sim) == {number}) == (lost == 1)


def test_initial_members_that_dns_omits_are_not_abandoned_while_they_run():
    sim, initial_members, _ = accepted_but_not_started(6, 1)
    others = [pod for pod in sim.running() if pod not in initial_members]
    assert sim.run_until(lambda: all(bootstrap_record(pod).initial_members for pod in sim.running()), 60)
    sim.partition(initial_members)
    show(others, others), show(initial_members, initial_members)
    sim.run(30)
    assert not any(pod.replica.discovery.found_group for pod in others)
    sim.heal()
    sim.wait_for(lambda: all(pod.ready for pod in others), "the others to join")
    assert len(groups(sim)) == 1


def test_initial_members_start_after_the_first_to_start_is_deleted(monkeypatch):
    reply = Discovery._reply

    def lose_records_of_members(self, to, message):
        if not (isinstance(message, BootstrapMessage) and self._replica.identity.group_number):
            reply(self, to, message)

    monkeypatch.setattr(Discovery, "_reply", lose_records_of_members)
    sim = ElasticSimulation(1)
    pods = sim.deploy(3)
    assert sim.run_until(lambda: groups(sim), 60)
    first = next(pod for pod in pods if pod.replica.identity.group_number)
    others = [pod for pod in pods if pod is not first]
    sim.partition(others[:1], others[1:])
    assert sim.run_until(lambda: all(pod.replica.discovery.found_group for pod in others), 60)
    sim.kill_pod(first)
    sim.heal()
    sim.wait_for(sim.leader, "a leader")


def test_a_static_list_needs_only_the_expected_seeds():
    sim = ElasticSimulation(1)
    addresses = (SILENT, *(f"tcp://10.0.0.{number}:7400" for number in (2, 3, 4, 5)))
    pods = sim.deploy(8, dns=None, addresses=addresses)
    sim.wait_until_settled()
    sim.wait_for(lambda: any(pod.replica.discovery.spare for pod in pods), "a spare")
    assert sim.leader().replica.core.membership.protocol == NEWEST


@pytest.mark.slow
def test_thirty_processes_bootstrap_one_group():
    sim = ElasticSimulation(1)
    pods = sim.deploy(30)
    assert sim.wait_for(sim.leader, "a leader") < 30
    sim.wait_until_settled()
    sim.wait_for(lambda: sum(pod.replica.discovery.spare for pod in pods) == 23, "23 spares")


# Joining and spares.


def test_a_process_joins_before_it_is_listed():
    sim, _ = settled(3)
    pod = sim.add_pod(listed_after=math.inf)
    sim.wait_for(lambda: pod.ready, "the new pod to join")


def test_a_process_whose_answer_omits_the_members_is_found_by_them():
    sim, _ = settled(3)
    new = sim.deploy(3)
    show(new, new)
    sim.zone.add(SILENT)
    for pod in new:
        pod.resolver.visible.add(SILENT)
    sim.wait_until_settled()


def test_a_joiner_dials_only_a_few_of_many_listed_addresses():
    sim, _ = settled(3)
    for number in range(100):
        sim.zone.add(f"tcp://10.9.9.{number}:7400")
    pod, most = sim.add_pod(), 0
    while not pod.ready:
        sim.run(0.1)
        most = max(most, 0 if pod.replica.identity.group_number else len(pod.replica.joining.dialled))
        assert sim.now < 200
    assert 16 <= most <= 19
    assert len(pod.replica.discovery.split_brain.dialled) <= 32


def test_a_spare_asks_only_the_leader_and_knows_the_members():
    sim, members, (spare,) = with_spares(1)
    sim.run(15)
    discovery, leader = spare.replica.discovery, sim.leader()
    received, lookups = spare.replica.counters.frames_received, len(spare.resolver.lookups)
    sim.run(30)
    assert spare.replica.joining.dialled == {UNNAMED_PREFIX + leader.address: leader.address}
    assert spare.replica.counters.frames_received - received <= 31 + len(members)
    assert len(spare.resolver.lookups) - lookups <= 3
    assert set(discovery.member_addresses()) == {pod.address for pod in members}
    assert discovery.found_group == leader.replica.identity.group_number
    assert "spare" in why(spare)
    assert not any(pod.replica.joining.dialled for pod in members)


def test_a_spare_follows_a_new_leader_and_takes_a_free_place_without_dns():
    sim, _, (spare,) = with_spares(1)
    sim.zone.error = "Temporary failure in name resolution"
    sim.kill_pod(sim.leader())
    sim.wait_for(lambda: spare.ready, "the spare to join")
    sim.run(5)
    assert not spare.replica.discovery.spare


@pytest.mark.parametrize("is_leader_killed", [False, True])
def test_spares_report_an_outage_although_members_still_answer(is_leader_killed):
    sim, members, spares = with_spares(2)
    sim.run(15)
    assert not any(pod.replica.status.facts()["has_lost_group"] for pod in spares)
    leader = sim.leader()
    voters = [pod for pod in members if pod.replica.core.name in leader.replica.core.voters]
    survivor = next(pod for pod in voters if (pod is leader) != is_leader_killed)
    for pod in voters:
        if pod is not survivor:
            sim.kill_pod(pod)
    sim.run(20)
    assert all(pod.replica.status.facts()["has_lost_group"] for pod in spares)


def test_a_spare_refers_a_joiner_to_the_leader():
    sim, _, (spare,) = with_spares(1)
    pod = sim.add_pod(listed_after=math.inf)
    show([pod], [spare])
    sim.wait_for(lambda: pod.replica.discovery.spare, "the new pod to reach the leader")


def test_spares_do_not_bootstrap_even_after_a_restart():
    sim, members, spares = with_spares(3)
    for pod in members:
        sim.kill_pod(pod)
    for pod in spares:
        sim.restart(pod)
    new = sim.add_pod()
    assert_waits(sim, spares[0], "this machine has seen the group before", seconds=40)
    assert f"{spares[0].address}: has seen a group" in why(new)
    for pod in spares:
        sim.kill_pod(pod)
    sim.deploy(2)
    sim.wait_until_settled()


@pytest.mark.parametrize("expect", [1, 3])
def test_no_group_is_bootstrapped_behind_a_virtual_ip(expect):
    sim = ElasticSimulation(1, expect=expect)
    pod, place_at = sim.create_pod(listed_after=math.inf), sim.place_at
    sim.place_at = lambda address: pod.name if address == SILENT else place_at(address)
    sim.zone.add(SILENT)
    sim.start_pod(pod)
    assert_waits(sim, pod, f"DNS lists {SILENT}, which forwards connections to {pod.address}. Virtual IPs are not")


def test_new_pods_do_not_bootstrap_while_a_cached_answer_omits_every_voter():
    sim, old = settled(3, expect=1)
    sim.run(100 - sim.now)
    sim.zone.cache = 100.0
    voters = sim.deploy(3)
    sim.wait_until_settled()
    for pod in old:
        sim.terminate(pod)
    sim.wait_until_settled()
    new = [sim.create_pod() for _ in range(3)]
    sim.partition(voters, new)
    for pod in new:
        sim.start_pod(pod)
    sim.run(120)
    assert len(groups(sim)) == 1
    sim.heal()
    sim.wait_until_settled()


def test_a_process_stops_if_it_cannot_record_that_it_has_seen_a_group(monkeypatch):
    def fail(files, path):
        raise OSError("No space left on device")

    sim, _ = settled(3)
    monkeypatch.setattr("coord._member.seeds.record_seen_group", fail)
    sim.stopped = lambda process: sim.process_ended(process, power=False)
    pod = sim.add_pod()
    sim.wait_for(lambda: pod.process is None, "the pod to stop")
    assert isinstance(pod.replica.failure, StorageError)


def test_a_learner_that_is_removed_before_it_has_the_log_joins_again():
    sim, _ = settled(3)
    pod, leader = sim.add_pod(), sim.leader().replica.core
    assert sim.run_until(lambda: pod.member in leader.membership.pinned, 60)
    assert not pod.replica.core.belonged
    sim.partition([pod])
    sim.wait_for(lambda: pod.member not in sim.leader().replica.core.membership.members, "its removal")
    sim.run(40)
    sim.heal()
    sim.wait_until_settled()
    assert pod.rejoining


def test_former_members_are_no_longer_dialed():
    sim, pods = settled(5)
    for pod in pods[:2]:
        sim.terminate(pod)
    sim.wait_until_settled()
    sim.run(31)
    for pod in pods[2:]:
        assert set(pod.replica.joining.peers()) == {other.member for other in pods[2:] if other is not pod}


# Two groups.


def two_groups(sizes, **arguments):
    """Return a simulation with two groups that DNS hides from each other, and their pods. Conflicts are allowed."""
    sim = ElasticSimulation(1, expect=1, **arguments)
    sim.checkers.allow_second_group = True
    stopped = sim.stopped
    sim.stopped = lambda one: stopped(one) if one.replica.core.removed else sim.process_ended(one, power=False)
    sides = [sim.deploy(size) for size in sizes]
    for side in sides:
        show(side, side)
    sim.wait_for(lambda: all(pod.ready for pod in sim.running()), "two groups")
    assert len(groups(sim)) == 2
    return sim, *sides


def test_the_smaller_of_two_groups_stops_when_dns_lists_both():
    sim, (single,), larger = two_groups((1, 3))
    show(sim.running(), None)
    sim.wait_for(lambda: single.process is None, "the smaller group to stop")
    assert isinstance(single.replica.failure, IdentityError)
    assert "split brain" in str(single.replica.failure)
    sim.run(30)
    assert sim.running() == larger


def test_a_sole_voter_that_restarts_checks_dns_before_it_elects_itself():
    sim, (single,), _ = two_groups((1, 3))
    term = single.replica.core.term
    sim.kill(single.name)
    show(sim.pods.values(), None)
    sim.run(20)
    sim.start_pod(single)
    sim.wait_for(lambda: single.process is None, "the sole voter to stop")
    assert single.replica.core.term == term


def test_members_of_a_group_without_a_majority_do_not_stop_one_that_serves():
    sim, (single,), _ = two_groups((1, 5))
    voters = [pod for pod in sim.voter_pods() if pod is not single]
    for pod in voters[:2]:
        sim.kill_pod(pod)
    sim.run(10)
    show(sim.running(), None)
    sim.run(60)
    assert single.ready


def test_a_survivor_that_waits_for_a_recovery_joins_the_serving_group_instead_of_stopping():
    sim, old, _ = two_groups((3, 3), recover=True)
    for pod in old[1:]:
        sim.kill_pod(pod)
    sim.run(10)
    show(sim.running(), None)
    sim.wait_for(lambda: len(groups(sim)) == 1 and old[0].ready, "the survivor to join")
