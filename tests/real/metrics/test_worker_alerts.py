"""Alerts about jobs, schedules, elections, locks, hooks and writes, provoked in workers that do not run the member.

Three machines use `coord.open` with keys. A real Prometheus evaluates the shipped rules, and scrapes each machine
twice: through `metrics=PORT` and through a worker's registry. All faults happen concurrently, beside healthy activity.
"""

from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from coord._consensus.security.keys import generate
from coord.metrics.alerts import render
from real.metrics.prometheus import FASTER, PROGRAM, Prometheus, unexpected
from real.opening.harness import SMALL, HostProcess
from support.overdue_schedules import LONG_PERIOD, key_after_outage
from support.ports import free_addresses, free_port
from support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(PROGRAM is None, reason="needs Debian's package prometheus")]

JOB = 'reports/"Zürich" 夜'
ELECTION = 'scheduler/"Zürich" 夜'
HOOK_ELECTION = 'mailer/"Zürich" 夜'
LOCK = 'customer/"Zürich" 夜'

#: Alerts with the job, election or lock in their `name` label. They resolve when the fault is repaired.
NAMED = {
    ("CoordJobsFail", JOB),
    ("CoordElectionNoLeader", ELECTION),
    ("CoordElectionNoLeader", HOOK_ELECTION),
    ("CoordLockHeldTooLong", LOCK),
}
#: The other alerts, with their `name` or else their `node` label if they have one.
OTHERS = {
    ("CoordHookErrors", HOOK_ELECTION),
    ("CoordLocksLost", "b"),
    ("CoordWritesGivenUp", "c"),
    ("CoordTransactionInDoubt", ""),
}


class Deployment:
    """Machines a, b and c, each with a process that runs the member and a worker that does not."""

    def __init__(self, directory, stack):
        self._directory, self._stack = directory, stack
        self._peers = dict(zip("abc", free_addresses(), strict=False))
        self._ports = {machine: free_port() for machine in self._peers}
        generate(str(directory / "key"))
        registry_ports = {machine: free_port() for machine in self._peers}

        self.members = [self._launch(machine, "member") for machine in self._peers]
        for member in self.members:
            member.wait_started()
        for member in self.members:
            member.call("put", key="ready", value=True)
        # Prometheus starts only now, because a slow election would fire alerts.
        targets = [f"127.0.0.1:{port}" for port in (*self._ports.values(), *registry_ports.values())]
        self.prometheus = stack.enter_context(Prometheus(directory, targets, render(faster=FASTER)))

        self.a, self.b, self.c = (
            self._launch(machine, "worker", registry_port=port) for machine, port in registry_ports.items()
        )
        self.killed = self._launch("a", "killed")
        self.paused = self._launch("b", "paused", session_ttl=6.0)
        self.workers = [self.a, self.b, self.c, self.killed, self.paused]
        for worker in self.workers:
            worker.wait_started()

    def _launch(self, machine, label, registry_port=None, **options):
        directory = self._directory / machine
        directory.mkdir(exist_ok=True)
        process = HostProcess(
            label,
            directory,
            {**SMALL, **options},
            name=machine,
            bind=self._peers[machine],
            peers=self._peers,
            metrics=self._ports[machine],
            key_file=str(self._directory / "key"),
            registry_port=registry_port,
        )
        process.script = Path(__file__).with_name("worker.py")
        self._stack.enter_context(closing(process)).launch()
        return process

    def active(self):
        """Return the summary of each firing alert."""
        alerts = (alert for alert in self.prometheus.alerts() if alert["state"] == "firing")
        return {identify(alert["labels"]): alert["annotations"]["summary"] for alert in alerts}

    def fired(self):
        """Return every alert that has ever fired. An alert that fired once for each target is repeated."""
        found = self.prometheus.query('max_over_time(ALERTS{alertstate="firing"}[1h])')
        return [identify(series["metric"]) for series in found if unexpected({series["metric"]["alertname"]})]


def identify(labels):
    return labels["alertname"], labels.get("name", labels.get("node", ""))


@pytest.fixture
def deployment(tmp_path):
    with ExitStack() as stack:
        yield Deployment(tmp_path, stack)


def start_healthy_activity(deployment):
    for worker in (deployment.a, deployment.b):
        worker.call("repeat_job", name="healthy/job")
        worker.call("repeat_lock", name="healthy/contended")
        worker.call("volunteer", name="healthy/election")
        worker.call("repeat_put", timeout=60.0)
    deployment.c.call("take", lock="healthy/held without waiters")


def prepare_faults(deployment):
    """Use the jobs, elections and locks normally first."""
    deployment.a.call("repeat_job", name=JOB)
    deployment.killed.call("volunteer", name=ELECTION)
    for _ in range(3):
        deployment.a.call("take", lock=LOCK)
        deployment.a.call("give", lock=LOCK)
    leads = f"coord_election_has_leader{{name=`{ELECTION}`}} == 1"
    until(lambda: len(deployment.prometheus.query(leads)) == 6, "all six targets show that the candidate leads")


def provoke_faults(deployment, directory):
    a, b, c = deployment.a, deployment.b, deployment.c
    assert not any(worker.call("runs") for worker in deployment.workers)
    a.call("set_broken", name=JOB, broken=True)
    deployment.killed.kill()
    b.call("set_broken", name=HOOK_ELECTION, broken=True)
    b.call("volunteer", name=HOOK_ELECTION)
    a.call("take", lock=LOCK)
    b.ask("take", lock=LOCK)
    c.call("repeat_put", timeout=1e-6)
    c.ask("hang_in_transaction", database=str(directory / "orders.db"))
    deployment.paused.call("take", lock="lost")
    deployment.paused.pause()
    until(lambda: not b.call("holders", lock="lost"), "the paused worker's session expires")
    deployment.paused.resume()


def repair_faults(deployment):
    deployment.a.call("set_broken", name=JOB, broken=False)
    deployment.c.call("volunteer", name=ELECTION)
    deployment.c.call("volunteer", name=HOOK_ELECTION)
    deployment.a.call("give", lock=LOCK)


def test_faults_in_workers_fire_their_alerts_and_no_others(deployment, tmp_path):
    start_healthy_activity(deployment)
    prepare_faults(deployment)
    provoke_faults(deployment, tmp_path)
    expected = sorted(NAMED | OTHERS)
    for alert in expected:
        until(lambda alert=alert: alert in deployment.fired(), f"{alert} fires")
    for alert, name in NAMED:
        assert name in until(lambda key=(alert, name): deployment.active().get(key), f"the summary of {alert}")

    repair_faults(deployment)
    until(lambda: not NAMED & deployment.active().keys(), "the named alerts resolve")
    assert sorted(deployment.fired()) == expected
    assert not any(worker.call("runs") for worker in deployment.workers if worker.alive)


def test_schedules_that_hang_or_whose_workers_have_all_stopped_fire_only_their_alerts(deployment):
    prometheus, member = deployment.prometheus, deployment.members[0]

    def shown_by_all_members(expression):
        return {series["metric"]["node"] for series in prometheus.query(expression)} == set("abc")

    # Neither healthy schedule may fire an alert, although "healthy/slow" has been due for longer than JOB.
    member.call("schedule", name="healthy/frequent")
    path, value = key_after_outage("healthy/slow")
    member.call("put", key=path, value=value)
    member.call("schedule", name="healthy/slow", when=LONG_PERIOD, hangs=True)
    until(lambda: prometheus.query("coord_job_running{name=`healthy/slow`} == 1"), "the slow run starts")
    member.call("schedule", name="hung", hangs=True)
    for worker in deployment.workers:
        worker.call("schedule", name=JOB)
    until(lambda: shown_by_all_members(f"coord_schedule_last_success_timestamp_seconds{{name=`{JOB}`}} > 0"), "a run")
    for worker in deployment.workers:
        worker.kill()

    alert = "CoordScheduleOverdue", JOB
    assert JOB in until(lambda: deployment.active().get(alert), "the alert fires")
    assert shown_by_all_members(f"coord_schedule_overdue_seconds{{name=`{JOB}`}} > {540 / FASTER - 5}")
    member.call("schedule", name=JOB)
    until(lambda: not deployment.active().get(alert), "the alert resolves")
    hung = "CoordScheduleOverdue", "hung"
    until(lambda: hung in deployment.fired(), "the alert fires for the hanging run")
    assert sorted(deployment.fired()) == [hung, alert]
