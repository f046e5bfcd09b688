"""An elastic group that loses its majority waits, or with "recover" continues as exactly one new group."""

import logging
import math
import random
from functools import partial

import pytest

from coord._backends.backup import automatic
from coord._consensus.machine import commands
from coord._consensus.machine.roster import Roster, Seat
from coord._consensus.raft.batch import encode_entry
from coord._consensus.raft.core import Core
from coord._consensus.storage.promise import PROMISE, load_promise
from coord._member.elastic.listed_members import ListedMembers
from coord._member.elastic.recovery import Recovery
from coord._member.elastic.survivor_scan import SurvivorScan
from coord.testing.disk import DATA
from simulated.elastic.simulation import ElasticSimulation, Pod
from support.rewrite import Edit, rewritten
from support.slow import slow

#: Long enough for a recovery to happen, if anything allows it.
LONG = 80.0


def serving(replicas: int = 3, *, seed: int = 1, voters: int = 3, recover: bool = True) -> ElasticSimulation:
    sim = ElasticSimulation(seed, voters=voters, recover=recover)
    sim.checkers.allow_second_group = True
    sim.deploy(replicas)
    sim.wait_until_settled()
    sim.workload.start()
    sim.wait_for_grant()
    sim.run(3)
    return sim


def lose_majority(sim: ElasticSimulation, *, unlisted_after: float = 0.0) -> list[Pod]:
    """Kill the smallest majority of the voters, and return the survivors."""
    for pod in sim.rng.sample(sim.voter_pods(), sim.voters // 2 + 1):
        sim.kill_pod(pod, unlisted_after=unlisted_after)
    return sim.running()


def keys(pod: Pod) -> set[str]:
    return {key for key in (f"key/{number}" for number in range(1000)) if pod.replica.machine.store.row(key)}


def promised(sim: ElasticSimulation) -> list[Pod]:
    return [pod for pod in sim.running() if pod.replica.core.withdrawn]


def newest_first(pods: list[Pod]) -> list[Pod]:
    def rank(pod: Pod) -> tuple[int, int, int]:
        core = pod.replica.core
        return core.log.last_term, core.log.last_index, core.incarnation

    return sorted(pods, key=rank, reverse=True)


def assert_waits(sim: ElasticSimulation, pod: Pod, reason: str) -> None:
    sim.run(LONG)
    assert len(sim.checkers.groups) == 1
    assert not promised(sim)
    assert reason in pod.replica.elastic.why()


def assert_recovers(sim: ElasticSimulation, kept: set[str]) -> None:
    sim.wait_for(lambda: len(sim.checkers.groups) > 1, "a recovery", 300)
    sim.wait_until_settled(300)
    sim.wait_for_grant()
    sim.finish()
    assert len(sim.checkers.groups) == 2
    assert kept and kept <= keys(sim.leader())


@pytest.mark.parametrize("seed", [0, *slow(2, 4)])
def test_the_last_of_three_grants_within_105_seconds_and_keeps_its_writes(seed, caplog):
    sim = serving(seed=seed)
    sim.run(10 * seed)  # the wait for the first grant must not depend on the time within the minute
    (survivor,) = lose_majority(sim, unlisted_after=60.0 - 15 * seed)
    lost_at, kept = sim.now, keys(survivor)
    sim.deploy(seed % 3)
    assert sim.wait_for(lambda: len(sim.checkers.groups) > 1, "a recovery") >= 59
    assert not survivor.replica.machine.locks.granting
    assert sim.wait_for_grant() >= sim.pod_options.session_ttl - 0.15  # one poll interval, and clock drift
    assert sim.now - lost_at <= 105
    assert_recovers(sim, kept)
    assert all(pod.replica.machine.locks.gate.recoveries == 1 for pod in sim.running())
    assert any(one.levelno == logging.ERROR and "recovered group" in one.getMessage() for one in caplog.records)


def test_by_default_the_survivor_serves_nothing():
    sim = serving(recover=False)
    (survivor,) = lose_majority(sim)
    sim.deploy(2)
    sim.run(1)
    before = len(sim.workload.acknowledged), len(sim.checkers.tokens)
    sim.workload.write(survivor.process)
    sim.workload.acquire(survivor.process)
    sim.run(300)
    assert (len(sim.workload.acknowledged), len(sim.checkers.tokens)) == before
    assert sim.leader() is None and not promised(sim)


def test_the_newest_log_wins_even_on_a_learner_and_the_others_rejoin():
    sim = serving(5)
    voters = sim.voter_pods()
    lagging = next(pod for pod in voters if pod is not sim.leader())
    newest, *learners = [pod for pod in sim.running() if pod not in voters]
    sim.partition([lagging, *learners])
    sim.workload.write(newest.process)
    sim.run(2)
    for pod in voters:
        if pod is not lagging:
            sim.kill_pod(pod)
    sim.heal()
    kept = keys(newest)
    assert keys(lagging) < kept
    assert_recovers(sim, kept)
    assert [pod for pod in sim.running() if not pod.rejoining] == [newest]


@pytest.mark.slow
def test_a_second_loss_is_recovered_too():
    sim = serving()
    for count in (1, 2):
        lose_majority(sim)
        sim.deploy(2)
        sim.wait_for(lambda count=count: len(sim.checkers.groups) > count, "a recovery")
        sim.wait_until_settled()
        sim.wait_for_grant()
    assert sim.leader().replica.machine.locks.gate.recoveries == 2


def test_no_recovery_while_dns_lists_a_missing_voter():
    sim = serving()
    pods = sim.running()
    (survivor,) = lose_majority(sim, unlisted_after=LONG + 1)
    assert_waits(sim, survivor, f"no response from {min(pod.address for pod in pods if pod is not survivor)}")
    assert_recovers(sim, keys(survivor))


@pytest.mark.parametrize("voting", [True, False])
def test_no_recovery_while_members_that_dns_never_listed_may_be_running(voting):
    sim = serving()
    alone, *old = sim.running()
    unlisted = sim.deploy(2, listed_after=math.inf)
    sim.wait_until_settled()
    if not voting:
        sim.partition([alone])
        sim.run(6)
    for pod in old:
        sim.terminate(pod)
    sim.wait_for(lambda: all(pod.ended_at for pod in old) and sim.leader(), "the votes to move")
    sim.partition([alone])
    sim.restart(alone)
    sim.run(20)
    assert_waits(sim, alone, "DNS has never listed")
    assert sim.leader() in unlisted


def test_a_restarted_survivor_knows_that_dns_listed_the_lost_voters():
    sim = serving()
    (survivor,) = lose_majority(sim)
    kept = keys(survivor)
    sim.restart(survivor)
    assert_recovers(sim, kept)


def test_one_of_two_voters_recovers_even_if_dns_never_listed_the_other():
    sim = ElasticSimulation(1, expect=1, recover=True)
    sim.checkers.allow_second_group = True
    survivor = sim.add_pod()
    sim.wait_until_settled()
    sim.workload.start()
    unlisted = sim.add_pod(listed_after=math.inf)
    sim.wait_until_settled()
    sim.run(3)
    sim.kill_pod(unlisted)
    assert_recovers(sim, keys(survivor))


def test_no_recovery_while_dns_fails():
    sim = serving()
    (survivor,) = lose_majority(sim)
    sim.run(50)
    sim.zone.error = "SERVFAIL"
    assert_waits(sim, survivor, "SERVFAIL")
    sim.zone.error = ""
    assert_recovers(sim, keys(survivor))


def test_no_recovery_by_a_survivor_that_dns_omits():
    sim = serving()
    (survivor,) = lose_majority(sim)
    sim.add_pod()
    sim.zone.remove(survivor.address)
    assert_waits(sim, survivor, "DNS does not list this member")


def test_no_recovery_if_a_survivor_has_not_opted_in():
    sim = serving()
    cautious = sim.add_pod(recover=False)
    sim.wait_until_settled()
    survivor = next(pod for pod in lose_majority(sim) if pod is not cautious)
    assert_waits(sim, survivor, "was not started with on_majority_lost='recover'")


def test_a_partitioned_member_ignores_partial_dns_answers_for_a_while():
    sim = serving()
    alone = sim.running()[0]
    sim.partition([alone])
    for _ in range(4):
        alone.resolver.visible = [alone.address]
        sim.run(25)
        alone.resolver.visible = None
        sim.run(3)
    assert len(sim.checkers.groups) == 1 and not promised(sim)


def test_partial_answers_after_failed_lookups_are_not_trusted_immediately():
    sim = serving()
    alone = sim.running()[0]
    sim.partition([alone])
    sim.zone.error = "SERVFAIL"
    sim.run(70)
    sim.zone.error, alone.resolver.visible = "", [alone.address]
    sim.run(20)
    alone.resolver.visible = None
    assert_waits(sim, alone, "no response from")


def test_a_reachable_member_with_a_leader_prevents_recovery_even_if_dns_omits_it():
    sim = serving()
    leader = sim.leader()
    alone = next(pod for pod in sim.running() if pod is not leader)
    alone.resolver.visible = [alone.address]
    sim.partition([alone], [leader])
    assert_waits(sim, alone, "has a Raft leader")


def test_no_recovery_while_a_majority_runs(monkeypatch):
    sim = serving()
    monkeypatch.setattr("coord._consensus.raft.election.may_campaign", lambda core: False)  # as with stalled disks
    sim.kill_pod(sim.leader())
    sim.run(1)
    assert_waits(sim, newest_first(sim.running())[0], "a majority of the voters is running")


def test_a_promise_survives_a_restart_and_keeps_the_old_group_from_electing_a_leader():
    sim = serving(5, voters=5)
    *absent, first, second = sim.running()
    for pod in absent:
        sim.kill(pod.name)
        sim.zone.remove(pod.address)
    sim.run(1)
    candidate, other = newest_first([first, second])
    other.resolver.visible = []  # its lookups fail, so it promises nothing
    sim.wait_for(lambda: promised(sim), "a promise")
    sim.partition([other])
    sim.restart(candidate, after=0.1)
    sim.run(1)
    # Together with the candidate, these two would be a majority.
    for pod in absent[:2]:
        sim.zone.add(pod.address)
        sim.start_pod(pod)
    sim.run(30)
    assert promised(sim) == [candidate] and sim.leader() is None
    # With the fourth, a majority has promised nothing. The old group continues, and the candidate rejoins.
    other.resolver.visible = None
    sim.heal()
    sim.wait_for(lambda: candidate.rejoining and candidate.ready, "the candidate to rejoin")
    sim.finish()
    assert len(sim.checkers.groups) == 1


def test_the_next_survivor_takes_over_from_a_candidate_that_dies():
    sim = serving(5)
    lose_majority(sim)
    sim.wait_for(lambda: len(promised(sim)) > 1, "a promise to the candidate")
    candidate, successor, _ = newest_first(sim.running())
    sim.kill_pod(candidate)
    assert_recovers(sim, keys(successor))
    assert not successor.rejoining


def test_two_candidates_with_different_dns_answers_cannot_both_get_a_shared_survivor():
    sim = serving(5)
    lose_majority(sim)
    sim.run(1)
    best, second, shared = newest_first(sim.running())
    sim.partition([best])
    second.resolver.visible = shared.resolver.visible = [second.address, shared.address]
    best.resolver.visible = [best.address, shared.address]
    sim.wait_for(lambda: second in promised(sim), "a candidate")
    # Its lookups fail from now on, so it could decide at any later time.
    second.resolver.visible = []
    second.resolver.reset()
    sim.wait_for(lambda: shared in promised(sim), "a promise")
    sim.heal()
    sim.partition([best], [second])
    shared.resolver.visible = None
    sim.run(LONG)
    assert len(sim.checkers.groups) == 1
    assert "to agree to the recovery" in best.replica.elastic.why()
    # Once the candidates meet, the one with the older log yields.
    second.resolver.visible = best.resolver.visible = None
    sim.heal()
    assert_recovers(sim, keys(best))
    assert not best.rejoining


@pytest.mark.parametrize("replacements", [0, *slow(2)])
def test_a_voter_that_returns_after_the_recovery_joins_the_new_group(replacements):
    sim = serving()
    late, dead, survivor = sim.running()
    sim.kill(late.name)
    sim.zone.remove(late.address)
    sim.kill_pod(dead)
    kept = keys(survivor)
    sim.deploy(replacements)
    sim.wait_for(lambda: len(sim.checkers.groups) > 1, "a recovery")
    sim.wait_until_settled()
    sim.zone.add(late.address)
    sim.start_pod(late)
    assert_recovers(sim, kept)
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
    sim = serving()
    survivor = sim.leader()
    sim.workload.stop()
    if not committed:
        sim.partition([survivor])
    sim.call(survivor.process, lambda: action(survivor))
    sim.run(1)
    assert (survivor.replica.core.commit == survivor.replica.core.log.last_index) == committed
    for pod in sim.running():
        if pod is not survivor:
            sim.kill_pod(pod)
    assert_waits(sim, survivor, reason)


def decided_survivor() -> tuple[ElasticSimulation, Pod]:
    """Return a survivor that has recorded its decision, and has not restarted."""
    sim = serving()
    (survivor,) = lose_majority(sim)
    sim.start_pod = lambda pod: None
    sim.wait_for(lambda: survivor.process is None, "the decision")
    sim.run(2)
    del sim.start_pod
    return sim, survivor


def test_crashes_at_every_step_of_the_rewrite_lose_nothing():
    sim, survivor = decided_survivor()
    kept, crash_countdown = keys(survivor), 0
    while survivor.process is None:
        assert sim.start(survivor.name, crash_countdown=crash_countdown) is None
        # A late crash leaves a snapshot, which the next start reads, so single steps would never reach the end.
        crash_countdown += 1 + crash_countdown // 100
    assert crash_countdown > 5
    survivor.process.crash_countdown = -1
    assert_recovers(sim, kept)


def test_a_damaged_promise_keeps_the_member_from_starting():
    sim, survivor = decided_survivor()
    disk, identity = sim.disks[survivor.name], survivor.replica.identity
    assert load_promise(disk, DATA, identity).decided
    assert not load_promise(disk, DATA, identity._replace(incarnation=1)).serial
    data = disk.read(f"{DATA}/{PROMISE}", 0, 100)
    disk.unlink(f"{DATA}/{PROMISE}")
    disk.write(disk.create(f"{DATA}/{PROMISE}", 0), 0, [data[:-1] + b"\0"])
    assert "may have promised to leave its group" in str(sim.start(survivor.name))


@pytest.mark.slow
@pytest.mark.parametrize("seed", [2, 4])
def test_faults_during_a_recovery_leave_one_group(seed):
    rng = random.Random(seed)
    sim = serving(rng.randint(5, 8), seed=seed, voters=rng.choice([3, 5]))
    survivors = lose_majority(sim, unlisted_after=rng.uniform(0, 20))
    kept = set().union(*map(keys, survivors))
    sim.deploy(rng.randint(0, 2))
    sim.run(58)
    for _ in range(12):
        sim.run(rng.uniform(0, 2))
        if not (pods := sim.running()):
            continue
        pod, fault = rng.choice(pods), rng.random()
        if fault < 0.2:
            sim.partition([pod], rng.sample(pods, rng.randint(1, len(pods))))
        elif fault < 0.6:
            sim.heal()
        elif fault < 0.7:
            sim.restart(pod, rng.uniform(0, 3))
        elif fault < 0.85:
            sim.pause(pod.name, rng.uniform(0, 10))
        else:
            pod.resolver.lag = rng.uniform(0, 10)
    sim.heal()
    assert_recovers(sim, kept)


MUTANTS = {
    "a silent address is ignored": (
        Edit(SurvivorScan, "incomplete_reason", "if silent:", "if False:"),
        test_no_recovery_while_dns_lists_a_missing_voter,
    ),
    "an unlisted voter is taken for dead": (
        Edit(Recovery, "_lead", "self._may_run_unlisted(others) or ", ""),
        partial(test_no_recovery_while_members_that_dns_never_listed_may_be_running, True),
    ),
    "a restart forgets which members were listed": (
        Edit(ListedMembers, "update", "self._keep(self._incarnations)", "pass"),
        test_a_restarted_survivor_knows_that_dns_listed_the_lost_voters,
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
        Edit(SurvivorScan, "update", ", *self._joining.peers().values()", ""),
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
        partial(test_the_last_of_three_grants_within_105_seconds_and_keeps_its_writes, 0, None),
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_caught(name):
    edit, scenario = MUTANTS[name]
    with rewritten([edit], {"set_epoch": commands.set_epoch}), pytest.raises(AssertionError):
        scenario()
