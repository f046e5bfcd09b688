"""An elastic group that loses its majority waits, or with "recover" continues as exactly one new group."""

from __future__ import annotations

import logging
import random
from functools import partial

import pytest

from coord.backup import automatic
from coord.machine import commands
from coord.machine.roster import Roster, Seat
from coord.member.elastic.recovery import Recovery
from coord.member.elastic.survivor_scan import SurvivorScan
from coord.raft.batch import encode_entry
from coord.raft.core import Core
from coord.storage.promise import PROMISE, load_promise
from coord.testing.disk import DATA
from elastic.simulation import Pod, World
from simulation.rewrite import Edit, rewritten

#: Long enough for a recovery to happen, if anything allows it.
LONG = 80.0


def serving(replicas: int = 3, *, seed: int = 1, voters: int = 3, recover: bool = True) -> World:
    world = World(seed, voters=voters, recover=recover)
    world.checkers.allow_second_group = True
    world.deploy(replicas)
    world.wait_until_settled()
    world.workload.start()
    world.wait_for_grant()
    world.run(3)
    return world


def lose_majority(world: World, *, unlisted_after: float = 0.0) -> list[Pod]:
    """Kill the smallest majority of the voters, and return the survivors."""
    for pod in world.rng.sample(world.voter_pods(), world.voters // 2 + 1):
        world.kill_pod(pod, unlisted_after=unlisted_after)
    return world.running()


def keys(pod: Pod) -> set[str]:
    return {key for key in (f"key/{number}" for number in range(1000)) if pod.replica.machine.store.row(key)}


def promised(world: World) -> list[Pod]:
    return [pod for pod in world.running() if pod.replica.core.withdrawn]


def newest_first(pods: list[Pod]) -> list[Pod]:
    def rank(pod: Pod) -> tuple[int, int, int]:
        core = pod.replica.core
        return core.log.last_term, core.log.last_index, core.incarnation

    return sorted(pods, key=rank, reverse=True)


def assert_waits(world: World, pod: Pod, reason: str) -> None:
    world.run(LONG)
    assert len(world.checkers.groups) == 1
    assert not promised(world)
    assert reason in pod.replica.elastic.why()


def assert_recovers(world: World, kept: set[str]) -> None:
    world.wait_for(lambda: len(world.checkers.groups) > 1, "a recovery", 300)
    world.wait_until_settled(300)
    world.wait_for_grant()
    world.finish()
    assert len(world.checkers.groups) == 2
    assert kept and kept <= keys(world.leader())


@pytest.mark.parametrize("seed", [0, 2, 4])
def test_the_last_of_three_grants_within_150_seconds_and_keeps_its_writes(seed, caplog):
    world = serving(seed=seed)
    world.run(10 * seed)  # the wait for the first grant depends on the time within the minute
    (survivor,) = lose_majority(world, unlisted_after=5.0 * seed)
    lost_at, kept = world.now, keys(survivor)
    world.deploy(seed % 3)
    assert world.wait_for(lambda: len(world.checkers.groups) > 1, "a recovery") >= 59
    assert not survivor.replica.machine.locks.granting
    assert world.wait_for_grant() >= world.pod_options.session_ttl
    assert world.now - lost_at <= 150
    assert_recovers(world, kept)
    assert all(pod.replica.machine.locks.gate.recoveries == 1 for pod in world.running())
    assert any(one.levelno == logging.ERROR and "recovered group" in one.getMessage() for one in caplog.records)


def test_by_default_the_survivor_serves_nothing():
    world = serving(recover=False)
    (survivor,) = lose_majority(world)
    world.deploy(2)
    world.run(1)
    before = len(world.workload.acknowledged), len(world.checkers.tokens)
    world.workload.write(survivor.process)
    world.workload.acquire(survivor.process)
    world.run(300)
    assert (len(world.workload.acknowledged), len(world.checkers.tokens)) == before
    assert world.leader() is None and not promised(world)


def test_the_newest_log_wins_even_on_a_learner_and_the_others_rejoin():
    world = serving(5)
    voters = world.voter_pods()
    lagging = next(pod for pod in voters if pod is not world.leader())
    newest, *learners = [pod for pod in world.running() if pod not in voters]
    world.partition([lagging, *learners])
    world.workload.write(newest.process)
    world.run(2)
    for pod in voters:
        if pod is not lagging:
            world.kill_pod(pod)
    world.heal()
    kept = keys(newest)
    assert keys(lagging) < kept
    assert_recovers(world, kept)
    assert [pod for pod in world.running() if not pod.rejoining] == [newest]


def test_a_second_loss_is_recovered_too():
    world = serving()
    for count in (1, 2):
        lose_majority(world)
        world.deploy(2)
        world.wait_for(lambda count=count: len(world.checkers.groups) > count, "a recovery")
        world.wait_until_settled()
        world.wait_for_grant()
    assert world.leader().replica.machine.locks.gate.recoveries == 2


def test_no_recovery_while_dns_lists_a_missing_voter():
    world = serving()
    pods = world.running()
    (survivor,) = lose_majority(world, unlisted_after=LONG + 1)
    assert_waits(world, survivor, f"no response from {min(pod.address for pod in pods if pod is not survivor)}")
    assert_recovers(world, keys(survivor))


def test_no_recovery_while_dns_fails():
    world = serving()
    (survivor,) = lose_majority(world)
    world.run(50)
    world.zone.error = "SERVFAIL"
    assert_waits(world, survivor, "SERVFAIL")
    world.zone.error = ""
    assert_recovers(world, keys(survivor))


def test_no_recovery_by_a_survivor_that_dns_omits():
    world = serving()
    (survivor,) = lose_majority(world)
    world.add_pod()
    world.zone.remove(survivor.address)
    assert_waits(world, survivor, "DNS does not list this member")


def test_no_recovery_if_a_survivor_has_not_opted_in():
    world = serving()
    cautious = world.add_pod(recover=False)
    world.wait_until_settled()
    survivor = next(pod for pod in lose_majority(world) if pod is not cautious)
    assert_waits(world, survivor, "was not started with on_majority_lost='recover'")


def test_a_partitioned_member_ignores_partial_dns_answers_for_a_while():
    world = serving()
    alone = world.running()[0]
    world.partition([alone])
    for _ in range(4):
        alone.resolver.visible = [alone.address]
        world.run(25)
        alone.resolver.visible = None
        world.run(3)
    assert len(world.checkers.groups) == 1 and not promised(world)


def test_partial_answers_after_failed_lookups_are_not_trusted_immediately():
    world = serving()
    alone = world.running()[0]
    world.partition([alone])
    world.zone.error = "SERVFAIL"
    world.run(70)
    world.zone.error, alone.resolver.visible = "", [alone.address]
    world.run(20)
    alone.resolver.visible = None
    assert_waits(world, alone, "no response from")


def test_a_reachable_member_with_a_leader_prevents_recovery_even_if_dns_omits_it():
    world = serving()
    leader = world.leader()
    alone = next(pod for pod in world.running() if pod is not leader)
    alone.resolver.visible = [alone.address]
    world.partition([alone], [leader])
    assert_waits(world, alone, "has a leader")


def test_no_recovery_while_a_majority_runs(monkeypatch):
    world = serving()
    monkeypatch.setattr("coord.raft.election.may_campaign", lambda core: False)  # as with stalled disks
    world.kill_pod(world.leader())
    world.run(1)
    assert_waits(world, newest_first(world.running())[0], "a majority of the voters is running")


def test_a_promise_survives_a_restart_and_keeps_the_old_group_from_electing_a_leader():
    world = serving(5, voters=5)
    *absent, first, second = world.running()
    for pod in absent:
        world.kill(pod.name)
        world.zone.remove(pod.address)
    world.run(1)
    candidate, other = newest_first([first, second])
    other.resolver.visible = []  # its lookups fail, so it promises nothing
    world.wait_for(lambda: promised(world), "a promise")
    world.partition([other])
    world.restart(candidate, after=0.1)
    world.run(1)
    # Together with the candidate, these two would be a majority.
    for pod in absent[:2]:
        world.zone.add(pod.address)
        world.start_pod(pod)
    world.run(30)
    assert promised(world) == [candidate] and world.leader() is None
    # With the fourth, a majority has promised nothing. The old group continues, and the candidate rejoins.
    other.resolver.visible = None
    world.heal()
    world.wait_for(lambda: candidate.rejoining and candidate.ready, "the candidate to rejoin")
    world.finish()
    assert len(world.checkers.groups) == 1


def test_the_next_survivor_takes_over_from_a_candidate_that_dies():
    world = serving(5)
    lose_majority(world)
    world.wait_for(lambda: len(promised(world)) > 1, "a promise to the candidate")
    candidate, successor, _ = newest_first(world.running())
    world.kill_pod(candidate)
    assert_recovers(world, keys(successor))
    assert not successor.rejoining


def test_two_candidates_with_different_dns_answers_cannot_both_get_a_shared_survivor():
    world = serving(5)
    lose_majority(world)
    world.run(1)
    best, second, shared = newest_first(world.running())
    world.partition([best])
    second.resolver.visible = shared.resolver.visible = [second.address, shared.address]
    best.resolver.visible = [best.address, shared.address]
    world.wait_for(lambda: second in promised(world), "a candidate")
    # Its lookups fail from now on, so it could decide at any later time.
    second.resolver.visible = []
    second.resolver.reset()
    world.wait_for(lambda: shared in promised(world), "a promise")
    world.heal()
    world.partition([best], [second])
    shared.resolver.visible = None
    world.run(LONG)
    assert len(world.checkers.groups) == 1
    assert "to agree to the recovery" in best.replica.elastic.why()
    # Once the candidates meet, the one with the older log yields.
    second.resolver.visible = best.resolver.visible = None
    world.heal()
    assert_recovers(world, keys(best))
    assert not best.rejoining


@pytest.mark.parametrize("replacements", [0, 2])
def test_a_voter_that_returns_after_the_recovery_joins_the_new_group(replacements):
    world = serving()
    late, dead, survivor = world.running()
    world.kill(late.name)
    world.zone.remove(late.address)
    world.kill_pod(dead)
    kept = keys(survivor)
    world.deploy(replacements)
    world.wait_for(lambda: len(world.checkers.groups) > 1, "a recovery")
    world.wait_until_settled()
    world.zone.add(late.address)
    world.start_pod(late)
    assert_recovers(world, kept)
    assert late.rejoining


def use_registers(leader: Pod) -> None:
    core = leader.replica.core
    roster = Roster(1, (Seat(1, core.name, core.incarnation, 1),), (1,), (), 1)
    core.propose(leader.replica.now, [encode_entry(commands.set_roster(roster))])


def leave_a_branch_prepared(leader: Pod) -> None:
    leader.process.propose(commands.report_branch, ("00000000000000ab-2-1", "orders@db", None), lambda reply: None)


@pytest.mark.parametrize("committed", [True, False])
@pytest.mark.parametrize(
    ("action", "reason"), [(use_registers, "uses registers"), (leave_a_branch_prepared, "unfinished database")]
)
def test_no_recovery_with_registers_or_unfinished_transactions(action, reason, committed):
    world = serving()
    survivor = world.leader()
    world.workload.stop()
    if not committed:
        world.partition([survivor])
    world.call(survivor.process, lambda: action(survivor))
    world.run(1)
    assert (survivor.replica.core.commit == survivor.replica.core.log.last_index) == committed
    for pod in world.running():
        if pod is not survivor:
            world.kill_pod(pod)
    assert_waits(world, survivor, reason)


def decided_survivor() -> tuple[World, Pod]:
    """Return a survivor that has recorded its decision, and has not restarted."""
    world = serving()
    (survivor,) = lose_majority(world)
    world.start_pod = lambda pod: None
    world.wait_for(lambda: survivor.process is None, "the decision")
    world.run(2)
    del world.start_pod
    return world, survivor


def test_crashes_at_every_step_of_the_rewrite_lose_nothing():
    world, survivor = decided_survivor()
    kept, crash_countdown = keys(survivor), 0
    while survivor.process is None:
        assert world.start(survivor.name, crash_countdown=crash_countdown) is None
        crash_countdown += 1
    assert crash_countdown > 5
    survivor.process.crash_countdown = -1
    assert_recovers(world, kept)


def test_a_damaged_promise_keeps_the_member_from_starting():
    world, survivor = decided_survivor()
    disk, identity = world.disks[survivor.name], survivor.replica.identity
    assert load_promise(disk, DATA, identity).decided
    assert not load_promise(disk, DATA, identity._replace(incarnation=1)).serial
    data = disk.read(f"{DATA}/{PROMISE}", 0, 100)
    disk.unlink(f"{DATA}/{PROMISE}")
    disk.write(disk.create(f"{DATA}/{PROMISE}", 0), 0, [data[:-1] + b"\0"])
    assert "may have promised to leave its group" in str(world.start(survivor.name))


@pytest.mark.parametrize("seed", [2, 4])
def test_faults_during_a_recovery_leave_one_group(seed):
    rng = random.Random(seed)
    world = serving(rng.randint(5, 8), seed=seed, voters=rng.choice([3, 5]))
    survivors = lose_majority(world, unlisted_after=rng.uniform(0, 20))
    kept = set().union(*map(keys, survivors))
    world.deploy(rng.randint(0, 2))
    world.run(58)
    for _ in range(12):
        world.run(rng.uniform(0, 2))
        if not (pods := world.running()):
            continue
        pod, fault = rng.choice(pods), rng.random()
        if fault < 0.2:
            world.partition([pod], rng.sample(pods, rng.randint(1, len(pods))))
        elif fault < 0.6:
            world.heal()
        elif fault < 0.7:
            world.restart(pod, rng.uniform(0, 3))
        elif fault < 0.85:
            world.pause(pod.name, rng.uniform(0, 10))
        else:
            pod.resolver.lag = rng.uniform(0, 10)
    world.heal()
    assert_recovers(world, kept)


MUTANTS = {
    "a silent address is ignored": (
        Edit(SurvivorScan, "incomplete_reason", "if silent:", "if False:"),
        test_no_recovery_while_dns_lists_a_missing_voter,
    ),
    "only the latest DNS answer counts": (
        Edit(SurvivorScan, "update", "now < at + self._expected_seconds", "False"),
        test_a_partitioned_member_ignores_partial_dns_answers_for_a_while,
    ),
    "the first DNS answer is trusted": (
        Edit(
            SurvivorScan, "incomplete_reason", "self._resolving_since + self._expected_seconds", "self._resolving_since"
        ),
        test_partial_answers_after_failed_lookups_are_not_trusted_immediately,
    ),
    "members that DNS omits are not probed": (
        Edit(SurvivorScan, "update", ", *self._replica.peers().values()", ""),
        test_a_reachable_member_with_a_leader_prevents_recovery_even_if_dns_omits_it,
    ),
    "a restart forgets the promise": (
        Edit(Recovery, "__init__", "if self._promise.serial:", "if False:"),
        test_a_promise_survives_a_restart_and_keeps_the_old_group_from_electing_a_leader,
    ),
    "a member votes after its promise": (
        Edit(Core, "step", " or self.withdrawn", ""),
        test_a_promise_survives_a_restart_and_keeps_the_old_group_from_electing_a_leader,
    ),
    "a survivor supports two candidates": (
        Edit(Recovery, "_supported", "return one", "return None"),
        test_two_candidates_with_different_dns_answers_cannot_both_get_a_shared_survivor,
    ),
    "a candidate does not wait for promises": (
        Edit(Recovery, "_lead", "if missing:", "if False:"),
        test_two_candidates_with_different_dns_answers_cannot_both_get_a_shared_survivor,
    ),
    "the recovered group grants without a wait": (
        Edit(automatic, "finish_recovery", "mint(), close_gate", "mint(), set_epoch(found.replayed.machine.epoch + 1)"),
        partial(test_the_last_of_three_grants_within_150_seconds_and_keeps_its_writes, 0, None),
    ),
}


@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_caught(name):
    edit, scenario = MUTANTS[name]
    with rewritten([edit], {"set_epoch": commands.set_epoch}), pytest.raises(AssertionError):
        scenario()
