"""On every backend, each fault fires its alert, the alert clears after the repair, and a rolling restart fires none.

gunicorn runs the deployment guide's application with default options. A real Prometheus evaluates the shipped rules.
It scrapes `COORD_METRICS`, or the application's own endpoint in multiprocess mode. `-rP` prints the alerts that fired.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from coord._consensus.security.keys import generate
from coord.metrics.alerts import render
from monitoring.prometheus import FASTER, PROGRAM, SLOW, Prometheus
from support.etcd_servers import Etcd
from support.ports import free_port
from support.waiting import LONG_WAIT, MAX_WAIT, until
from transactions.conftest import postgres_template  # noqa: F401
from transactions.databases import Postgres

pytest.importorskip("flask")
pytest.importorskip("gunicorn")
pytestmark = [pytest.mark.slow, pytest.mark.skipif(PROGRAM is None, reason="needs Debian's package prometheus")]

WORKERS = 2
BACKENDS = ["one_machine", "three_hosts", "postgresql", "postgresql_multiprocess", "etcd"]


class Host:
    def __init__(self, directory, variables):
        directory.mkdir()
        self._directory = directory
        self._bind = self.target = f"127.0.0.1:{free_port()}"
        self._environment = {**os.environ, **variables, "TMPDIR": str(directory)}
        if "PROMETHEUS_MULTIPROC_DIR" not in variables:
            self.target = self._environment["COORD_METRICS"] = f"127.0.0.1:{free_port()}"

    def start(self):
        command = [sys.executable, "-m", "gunicorn", "monitoring.shop:app", f"--workers={WORKERS}", "--preload"]
        command += [f"--bind={self._bind}", f"--pythonpath={Path(__file__).parents[1]}"]
        self._process = subprocess.Popen(command, cwd=self._directory, env=self._environment, start_new_session=True)

    def stop(self):
        self._process.terminate()
        self._process.wait(MAX_WAIT)

    def kill(self):
        if self._process.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()


class Deployment:
    def __init__(self, backend, stack, request):
        self.backend = backend
        # pytest's directories are too long for the paths of Unix sockets.
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="coord")))
        self.database = None
        self.hosts = []
        for number, variables in enumerate(self._variables_by_host(stack, request)):
            host = Host(self.directory / str(number), {**variables, "FAULTS": str(self.directory)})
            host.start()
            stack.callback(host.kill)
            self.hosts.append(host)
        targets = [host.target for host in self.hosts]
        self.prometheus = stack.enter_context(Prometheus(self.directory, targets, render(faster=FASTER)))

    def _variables_by_host(self, stack, request):
        if self.backend == "one_machine":
            return [{}]
        if self.backend == "three_hosts":
            generate(key := str(self.directory / "key"))
            binds = {name: f"tcp://127.0.0.1:{free_port()}" for name in "abc"}
            common = {"COORD_PEERS": ",".join(map("=".join, binds.items())), "COORD_KEY": key}
            return [{**common, "COORD_NAME": name, "COORD_BIND": bind} for name, bind in binds.items()]
        if self.backend == "etcd":
            self.database = stack.enter_context(Etcd()).servers[0]
            return [{"COORD_ENDPOINTS": self.database.address}] * 2
        self.database = stack.enter_context(Postgres(template=request.getfixturevalue("postgres_template")))
        common = {"COORD_ENDPOINTS": f"postgresql://app@127.0.0.1:{self.database.port}/one"}
        if self.backend == "postgresql_multiprocess":
            common["PROMETHEUS_MULTIPROC_DIR"] = "."
        return [common] * 2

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
def deployment(request):
    with ExitStack() as stack:
        deployment = Deployment(request.param, stack, request)
        deployment.wait_until_healthy()
        yield deployment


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
