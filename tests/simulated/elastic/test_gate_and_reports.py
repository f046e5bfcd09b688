"""The wait before an elastic group's first grant, and what the group reports about itself."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.lock_table import EPOCH_SHIFT
from coord._logs import logs
from coord._member.metric_values import metric_values_of
from simulated.elastic.simulation import OPTIONS, ElasticSimulation, Pod

#: The start of epoch 1,000,000 as Unix time.
MINUTE = 1_735_689_600 + 60 * 1_000_000


def metrics(pod: Pod) -> dict[str, float]:
    return metric_values_of(SimpleNamespace(engine=pod.replica, clock=pod.process.local))


@pytest.mark.parametrize("leaders_killed", [0, 2])
def test_the_first_grant_waits_for_one_ttl_from_the_first_leaders_start(leaders_killed, caplog):
    sim = ElasticSimulation(1, options=replace(OPTIONS, session_ttl=60.0))
    sim.wall_start = MINUTE - 100
    sim.deploy(2)
    sim.run(100)  # these two processes started in an earlier minute
    sim.deploy(3)
    sim.wait_for(sim.leader, "a leader")
    opens_at = sim.now + 60
    sim.wait_until_settled()
    for _ in range(leaders_killed):
        sim.kill_pod(sim.leader())
        sim.wait_until_settled()
    leader = sim.leader()
    assert metrics(leader)["gate_seconds"] == pytest.approx(opens_at - sim.now, abs=1 + 4 * leaders_killed)
    request = sim.workload.acquire(leader.process)
    sim.wait_for_grant(100)
    assert -0.5 < sim.now - opens_at < 1 + 4 * leaders_killed
    assert request.token >> EPOCH_SHIFT == 999_999  # the tokens run a minute behind
    assert metrics(leader)["gate_seconds"] == 0
    logs.flush(60)
    assert [record.levelname for record in caplog.records if "started empty" in record.getMessage()] == ["WARNING"]


@pytest.mark.parametrize("second", [0, 55])
def test_an_empty_group_grants_after_one_ttl_at_any_second(second):
    sim = ElasticSimulation(1)
    sim.wall_start = MINUTE + second
    sim.deploy(3)
    sim.wait_for(sim.leader, "a leader")
    sim.workload.acquire(sim.leader().process)
    assert sim.wait_for_grant() == pytest.approx(OPTIONS.session_ttl, abs=0.3)
    assert sim.now < 20


def test_a_long_ttl_that_is_no_longer_used_does_not_delay_a_recovery():
    sim = ElasticSimulation(1, expect=1, recover=True, options=replace(OPTIONS, session_ttl=60.0))
    first = sim.add_pod()
    sim.wait_until_settled()
    sim.run(61)
    sim.pod_options = OPTIONS
    survivor, other = sim.deploy(2)
    sim.wait_until_settled()
    sim.terminate(first)
    sim.wait_for(lambda: first.process is None and sim.is_settled(), "the end of the rollout")
    sim.wait_for(lambda: len(survivor.replica.machine.sessions) == 2, "the end of the long session")
    sim.kill_pod(other)
    sim.wait_for(lambda: sim.leader() and metrics(survivor)["recoveries"], "the recovery")
    assert 9 < metrics(survivor)["gate_seconds"] <= 10


def test_members_and_spares_report_their_roles():
    sim = ElasticSimulation(2)
    sim.deploy(3)
    sim.wait_until_settled()
    started_by = sim.wall_start + sim.now
    sim.deploy(6)
    sim.wait_until_settled()
    sim.run(5)
    leader, spares = sim.leader(), [pod for pod in sim.running() if not pod.ready]
    expected = {"voters": 3, "voters_wanted": 3, "learners": 4, "spares": 2, "spare": 0, "recoveries": 0}
    assert expected.items() <= metrics(leader).items()
    assert [metrics(pod)["spare"] for pod in spares] == [1, 1]
    assert leader.replica.report.build()["elastic"]["spares"] == sorted(pod.member for pod in spares)
    assert spares[0].replica.report.build()["elastic"]["waiting_for"]
    learner = next(pod for pod in sim.running() if pod.ready and pod not in sim.voter_pods())
    assert "spares" not in metrics(learner) and learner.replica.report.build()["elastic"]["spares"] is None
    assert sim.wall_start <= metrics(learner)["started_empty"] <= started_by, "it joined after the start"
    assert learner.replica.machine.locks.gate.ttl_max == 10 * NANOSECONDS


def test_a_recovery_is_counted_and_delays_grants(caplog):
    sim = ElasticSimulation(3, recover=True)
    survivor, *others = sim.deploy(3)
    sim.wait_until_settled()
    sim.workload.acquire(survivor.process)
    sim.wait_for_grant()
    before, lost_at = metrics(survivor), sim.wall_start + sim.now
    logs.flush(60)
    caplog.clear()
    for pod in others:
        sim.kill_pod(pod)
    sim.wait_for(lambda: sim.leader() and metrics(survivor)["recoveries"], "the recovery")
    after = metrics(survivor)
    assert (after["recoveries"], after["started_empty"]) == (1, before["started_empty"])
    assert after["recovered"] > lost_at and 9 < after["gate_seconds"] <= 10
    sim.workload.acquire(survivor.process)
    assert sim.wait_for_grant() == pytest.approx(after["gate_seconds"], abs=1)
    logs.flush(60)
    assert "started empty" not in caplog.text
