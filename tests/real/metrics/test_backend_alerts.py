"""On every backend, each fault fires its alert, the alert clears after the repair, and a rolling restart fires none.

gunicorn runs the deployment guide's application with default options. A real Prometheus evaluates the shipped rules.
It scrapes `COORD_METRICS`, or the application's own endpoint in multiprocess mode. `-rP` prints the alerts that fired.
"""

import time
from contextlib import contextmanager

import pytest

from coord._consensus.security.keys import generate
from coord.metrics.alerts import render
from real.metrics.prometheus import FASTER, PROGRAM, SLOW, Prometheus
from support.ports import free_port
from support.waiting import LONG_WAIT, until

pytest.importorskip("flask")
pytest.importorskip("gunicorn")
pytestmark = [pytest.mark.slow, pytest.mark.skipif(PROGRAM is None, reason="needs Debian's package prometheus")]

WORKERS = 2
BACKENDS = ["one_machine", "three_hosts", "postgresql", "postgresql_multiprocess", "etcd"]


class Gunicorn:
    def __init__(self, host):
        self._host = host
        self._bind = self.target = f"127.0.0.1:{free_port()}"
        if "PROMETHEUS_MULTIPROC_DIR" not in host.variables:
            self.target = host.variables["COORD_METRICS"] = f"127.0.0.1:{free_port()}"
        self.kill = host.kill
        self.start()

    def start(self):
        options = f"--workers={WORKERS}", "--preload", f"--bind={self._bind}"
        self.stop = self._host.start("-m", "gunicorn", "real.metrics.shop:app", *options, forked=False).terminate


class Deployment:
    def __init__(self, backend, harness):
        self.backend = backend
        self.directory = harness.directory
        variables = {"FAULTS": self.directory}
        if backend == "three_hosts":
            variables["COORD_KEY"] = str(self.directory / "key")
            generate(variables["COORD_KEY"])
        elif backend == "postgresql_multiprocess":
            variables["PROMETHEUS_MULTIPROC_DIR"] = "."
        self.hosts = list(map(Gunicorn, harness.deploy(backend.removesuffix("_multiprocess"), clients=2, **variables)))
        self.database = harness.store
        targets = [host.target for host in self.hosts]
        self.prometheus = harness.enter_context(Prometheus(self.directory, targets, render(faster=FASTER)))

    def wait_for(self, expression):
        until(lambda: self.prometheus.query(expression), expression, LONG_WAIT, interval=0.5)

    def wait_until_working(self):
        nodes = len(self.hosts) * (WORKERS if self.database else 1)
        self.wait_for(
            f"count(coord_job_last_success_timestamp_seconds > {time.time()}) == {nodes} "
            f"and count(coord_up) == {nodes} and sum(coord_election_is_leader) == 1 and sum(coord_shards_owned) == 1"
        )

    def wait_until_healthy(self):
        """Wait until the work runs, and no alert is pending or firing."""
        self.wait_until_working()
        self.wait_for(f'absent(ALERTS{{alertname!~"{"|".join(SLOW)}"}})')

    def wait_until_firing(self, alert):
        self.wait_for(f'ALERTS{{alertname="{alert}",alertstate="firing"}}')

    @contextmanager
    def scenario(self, name):
        """Yield a set, which has the alerts that fired once the block has ended and they have all cleared."""
        fired = set()
        start = time.time()
        yield fired
        self.wait_until_healthy()
        end = time.time()
        found = self.prometheus.query(f'max_over_time(ALERTS{{alertstate="firing"}}[{int(end - start)}s])', end)
        fired.update(series["metric"]["alertname"] for series in found)
        print(f"{self.backend}, {name}: fired and cleared in {end - start:.0f} s: {sorted(fired)}")
        fired -= SLOW


@pytest.fixture(params=BACKENDS)
def deployment(harness, request):
    deployment = Deployment(request.param, harness)
    deployment.wait_until_healthy()
    return deployment


def test_failing_work_fires_an_alert_that_clears(deployment):
    for work, alert, consequences in (
        ("job", "CoordJobsFail", set()),
        ("leader", "CoordHookErrors", {"CoordElectionNoLeader"}),
        ("shard", "CoordHookErrors", set()),
    ):
        with deployment.scenario(f"failing {work}") as fired:
            (deployment.directory / work).touch()
            deployment.wait_until_firing(alert)
            (deployment.directory / work).unlink()
        assert fired - consequences == {alert}


def test_a_rolling_restart_fires_no_alert_but_an_outage_does(deployment):
    with deployment.scenario("rolling restart") as fired:
        for host in deployment.hosts:
            host.stop()
            host.start()
            deployment.wait_until_working()
    assert fired == set()

    with deployment.scenario("outage"):
        if deployment.database:
            # The last report of these workers is that they can use the database.
            deployment.hosts[0].kill()
            deployment.hosts[0].start()
            deployment.wait_for(f"count(coord_up unless coord_up @ {time.time():.3f}) == {WORKERS}")
        victims = [deployment.database] if deployment.database else deployment.hosts[:2]
        for victim in victims:
            victim.kill()
        deployment.wait_until_firing("CoordMetricsAbsent" if deployment.backend == "one_machine" else "CoordNoLeader")
        for victim in victims:
            victim.start()
