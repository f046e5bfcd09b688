"""Restarted voters do not revive a group that was recovered without them, and otherwise elect a leader as usual."""

import pytest

from coord._consensus.raft import election
from coord._consensus.raft.election_state import ElectionState
from coord._member.elastic.recovery import Recovery
from coord._member.elastic.restart_check import RestartCheck
from coord._member.elastic.survivor_scan import SurvivorScan
from coord._reporting.member_problems import member_problems
from simulated.elastic.simulation import OPTIONS, ElasticSimulation, Pod
from support.rewrite import Edit, rewritten

#: Simulated seconds for one election timeout and the election.
ELECTION = OPTIONS.election_timeout[1] + 0.3


def settled(replicas: int = 3, *, recover: bool = True) -> tuple[ElasticSimulation, list[Pod]]:
    sim = ElasticSimulation(1, expect=1, recover=recover)
    sim.checkers.allow_second_group = True
    sim.checkers.allow_revival = False
    pods = sim.deploy(replicas)
    sim.wait_until_settled()
    sim.run(1)
    return sim, pods


def first_host_booted() -> tuple[ElasticSimulation, Pod, list[Pod]]:
    sim, (first, *late) = settled()
    sim.power_off([first, *late])
    sim.boot(first)
    return sim, first, late


def add_silent_host(sim: ElasticSimulation) -> Pod:
    return sim.create_pod()


def restart(sim: ElasticSimulation, pods: list[Pod]) -> None:
    for pod in pods:
        sim.kill(pod.name, power=False)
    for pod in pods:
        sim.start_pod(pod)


def test_late_voters_join_a_recovered_group_that_is_silent_when_they_boot():
    sim, first, late = first_host_booted()
    sim.wait_until_settled()
    key = sim.workload.write(first.process)
    sim.run(1)
    sim.pause(first.name, 28)
    for pod in late:
        sim.boot(pod)
    sim.run(10)
    assert f"no response from {first.address}" in late[0].replica.elastic.why()
    sim.wait_until_settled()
    assert all(pod.rejoining and pod.replica.machine.store.row(key) for pod in late)


def test_voters_that_have_seen_the_recovered_group_wait_for_it_until_they_restart():
    sim, first, late = first_host_booted()
    sim.wait_until_settled()
    for pod in late:
        sim.boot(pod)
    sim.run(1)
    sim.kill_pod(first)
    sim.run(80)
    assert all(f"{first.member} has recovered the group" in pod.replica.elastic.why() for pod in late)
    assert all("waiting to join" in pod.replica.refusals.reason for pod in late)
    sim.checkers.allow_revival = True
    restart(sim, late)
    sim.wait_for(sim.leader, "a leader", ELECTION)


def test_a_longer_silence_causes_a_split_whose_stopped_member_is_not_reported_as_replaced(monkeypatch):
    sim, first, late = first_host_booted()
    sim.wait_until_settled()
    sim.checkers.allow_revival = True
    sim.partition([first])
    for pod in late:
        sim.boot(pod)
    sim.wait_for(lambda: all(pod.ready for pod in late), "the old group to return")
    monkeypatch.delattr(ElasticSimulation, "stopped")  # it treats this stop as a violation
    sim.heal()
    sim.wait_for(lambda: first.process is None, "the smaller group to stop")
    assert "stopped to prevent split brain" in str(first.replica.failure)
    sim.run(10)
    (problem,) = member_problems(sim.group, sim.leader().replica.status.facts())
    assert problem.name == first.member
    assert "split brain stays stopped" in problem.remedy
    assert "automatically" not in problem.remedy


def test_a_survivor_does_not_recover_while_a_voter_that_it_cannot_reach_is_probing_it():
    sim, first, (late, _) = first_host_booted()
    sim.run(58)
    sim.cut([(first.name, late.name)])
    sim.boot(late, listed_after=10)
    sim.run(8)
    sim.heal()
    sim.wait_for(sim.leader, "a leader")
    assert len(sim.checkers.groups) == 1


def test_a_restart_of_all_voters_takes_one_election_and_reports_no_recovery(caplog):
    sim, pods = settled(8)  # with learners and a spare
    restart(sim, pods)
    sim.wait_for(sim.leader, "a leader", ELECTION)
    assert "recover" not in " ".join(caplog.messages)


@pytest.mark.parametrize("dns_error", ["", "SERVFAIL"])
def test_a_silent_host_or_a_dns_failure_delays_the_election_by_30_seconds(dns_error):
    sim, pods = settled()
    sim.zone.error = dns_error
    cause = dns_error or add_silent_host(sim).address
    restart(sim, pods)
    sim.run(29)
    assert cause in pods[0].replica.elastic.why()
    sim.wait_for(sim.leader, "a leader", 2)


@pytest.mark.parametrize(("replicas", "recover"), [(1, True), (3, False)])
def test_a_sole_voter_and_a_group_without_recovery_do_not_wait(replicas, recover):
    sim, pods = settled(replicas, recover=recover)
    add_silent_host(sim)
    restart(sim, pods)
    sim.wait_for(sim.leader, "a leader", ELECTION)


def test_a_vote_request_ends_the_wait_of_the_only_voter_that_can_win():
    sim, _ = settled(2)
    add_silent_host(sim)
    leader = sim.leader()
    sim.partition([leader])
    sim.workload.write(leader.process)
    sim.run(0.5)
    restart(sim, [leader])
    sim.heal()
    sim.wait_for(sim.leader, "a leader", 2 * ELECTION)
    assert sim.leader() is leader


def test_a_leader_ends_the_wait():
    sim, pods = settled()
    add_silent_host(sim)
    leader = sim.leader()
    restart(sim, [pod for pod in pods if pod is not leader])
    sim.run(1)
    sim.kill(leader.name)
    sim.wait_for(sim.leader, "a leader", ELECTION)


MUTANTS = {
    "a restarted voter does not wait": (
        Edit(Recovery, "__init__", "suspend_campaigns(True)", "suspend_campaigns(False)"),
        test_late_voters_join_a_recovered_group_that_is_silent_when_they_boot,
    ),
    "a response from the recovered group counts like any other": (
        Edit(RestartCheck, "on_report", "self._moved = sender.name", "pass"),
        test_voters_that_have_seen_the_recovered_group_wait_for_it_until_they_restart,
    ),
    "a probe does not show that its sender is running": (
        Edit(SurvivorScan, "on_probe", "self._probed_by[sender.name] = self._replica.now", "pass"),
        test_a_survivor_does_not_recover_while_a_voter_that_it_cannot_reach_is_probing_it,
    ),
    "a vote request does not end the wait": (
        Edit(election, "on_vote_request", "core.election.is_suspended = False", "pass"),
        test_a_vote_request_ends_the_wait_of_the_only_voter_that_can_win,
    ),
    "a leader does not end the wait": (
        Edit(ElectionState, "leader_elected", "self.is_suspended = False", "pass"),
        test_a_leader_ends_the_wait,
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_caught(name):
    edit, scenario = MUTANTS[name]
    with rewritten([edit]), pytest.raises(AssertionError):
        scenario()
