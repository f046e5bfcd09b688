"""The example application under gunicorn, with the manifest's command. Only its variables differ between deployments.

Each deployment has two servers with two workers each. Linux only, because each server has its own loopback address.
"""

import json
import os
import re
import signal
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

pytest.importorskip("yaml")
pytest.importorskip("flask")
pytest.importorskip("gunicorn")

import coord
from real.elastic.fleet import request
from real.k8s.guide import CONTAINER, EXAMPLE, STATEFUL_CONTAINER, variables_of
from support.command_line import run
from support.etcd_servers import Etcd
from support.ports import free_port
from support.postgres_fixtures import postgres, postgres_template  # noqa: F401
from support.server import Server, environment
from support.slow import slow
from support.waiting import LONG_WAIT, MAX_WAIT, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has more than one loopback address")

SECRET = "17" * 32
#: The wait before a bootstrap scales with the election timeout. Sessions must survive a busy machine.
OPTIONS = "heartbeat=0.1 election_timeout=[0.75,1.5] session_ttl=60 disk_stall_timeout=300"
#: A gunicorn configuration. No option removes the 10 s that a new elastic group waits before its first lock.
NO_FIRST_WAIT = """
from coord._consensus.machine import commands
from coord._member import leader_tasks

leader_tasks.gate_command = lambda *_, **__: commands.set_epoch(1)
"""


class Host:
    """One gunicorn server."""

    def __init__(self, directory: Path, number: int, variables: dict[str, str], running: ExitStack) -> None:
        self._ip, self._port = f"127.0.0.{number}", free_port()
        (own := directory / str(number)).mkdir()
        (own / "config.py").write_text(NO_FIRST_WAIT)
        self.variables = {name: value.format(ip=self._ip, own=own, number=number) for name, value in variables.items()}
        command = [part.replace("0.0.0.0:8000", f"{self._ip}:{self._port}") for part in CONTAINER["command"]]
        process = {
            "PYTHONPATH": os.pathsep.join([str(EXAMPLE), environment()["PYTHONPATH"]]),
            "GUNICORN_CMD_ARGS": f"--chdir={directory} --config={own / 'config.py'}",
            "COORD_OPTIONS": OPTIONS,
        }
        self.server = running.enter_context(Server(own, *command, variables=process | self.variables))
        running.callback(lambda: print(self.server.log()))
        self.await_workers(2)

    def await_workers(self, count: int) -> None:
        """Wait until `count` workers have connected since the server started."""
        until(lambda: len(self.workers()) >= count, f"{count} workers have connected")

    def workers(self) -> list[int]:
        return list(map(int, re.findall(r" (\d+) INFO coord.host \S+ this process is ", self.server.log())))

    def runs(self) -> list[tuple[str, str]]:
        """Return the process id and the due time of each run."""
        return re.findall(r" (\d+) INFO orders report for (\S+)\n", self.server.log())

    def call(self, method: str, path: str) -> dict[str, int]:
        """Retry a request until it succeeds, because the application gives up after 2 s."""

        def attempt() -> dict[str, int] | None:
            status, text = request(self._ip, self._port, path, method, "on", timeout=MAX_WAIT)
            assert status in (200, 409, 503) or "the request may have taken effect" in text, text
            return json.loads(text) if status == 200 else None

        return until(attempt, f"{method} {path}")

    def passes(self, probe: str) -> bool:
        port = int(self.variables["COORD_METRICS"].rpartition(":")[2])
        return request(self._ip, port, CONTAINER[probe]["httpGet"]["path"])[0] == 200

    def coord(self, *arguments: str) -> str:
        """Run a command with the server's variables, and return its output."""
        return run(*arguments, **self.variables).stdout

    def stop(self) -> None:
        assert self.server.stop() == 0
        assert "Traceback" not in self.server.log()


@pytest.fixture
def directory() -> Iterator[Path]:
    """A temporary directory whose path is short enough for Unix sockets."""
    with tempfile.TemporaryDirectory(prefix="coord") as path:
        yield Path(path)


@pytest.fixture
def running(directory: Path) -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def elastic_variables() -> dict[str, str]:
    """Return the manifest's variables, with local addresses and paths."""
    port = free_port()
    return variables_of(CONTAINER) | {
        "COORD_DATA_DIR": "{own}/state",
        "COORD_SEEDS": f"dns+tcp://localhost:{port}",
        "COORD_BIND": f"tcp://{{ip}}:{port}",
        "COORD_METRICS": f"{{ip}}:{free_port()}",
        "COORD_SECRET": SECRET,
    }


@pytest.fixture(params=["elastic group", *slow("one machine", "client", "etcd")])
def variables(request: pytest.FixtureRequest, running: ExitStack) -> dict[str, str]:
    if request.param == "one machine":
        return {}
    if request.param == "elastic group":
        return elastic_variables()
    if request.param == "etcd":
        return {"COORD_ENDPOINTS": running.enter_context(Etcd(1, "--unsafe-no-fsync")).address}
    address = f"tcp://127.0.0.1:{free_port()}"
    running.enter_context(coord.Node("a", bind=address, group="orders", keys=coord.Keys(SECRET), registry=None))
    return {"COORD_ENDPOINTS": address, "COORD_GROUP": "orders", "COORD_SECRET": SECRET}


def test_the_application_runs_unchanged(directory: Path, variables: dict[str, str], running: ExitStack) -> None:
    hosts = [Host(directory, number, variables, running) for number in (1, 2)]

    def due_times() -> list[str]:
        return [due for host in hosts for _, due in host.runs()]

    earlier = set(due_times())
    until(lambda: set(due_times()) - earlier, "a run while all workers compete, before any request", LONG_WAIT)
    tokens = [host.call("POST", "/export")["token"] for host in hosts]
    assert tokens[0] < tokens[1]
    for host in hosts:
        # The command cannot see the default in the code.
        host.variables = host.variables or {"COORD_DATA_DIR": str(directory / "shared")}
        assert re.search(r"^report ", host.coord("job", "ls"), re.MULTILINE)
    assert (directory / "shared").exists() == (not variables)
    for host in reversed(hosts):
        host.stop()
        assert str(host.server.process.pid) not in dict(host.runs()), "gunicorn's master ran the job"
    assert len(due_times()) == len(set(due_times()))


def test_a_pod_keeps_its_data_when_workers_restart_and_leaves_at_sigterm(directory: Path, running: ExitStack) -> None:
    """The workers run the member, so the last worker to exit leaves the group, even if the master continues."""

    def members(host: Host) -> int:
        return len(json.loads(host.coord("members", "-o", "json") or "[]"))

    def restart_workers(host: Host) -> None:
        workers = host.workers()
        for pid in workers[-2:]:
            os.kill(pid, signal.SIGTERM)
        host.await_workers(len(workers) + 2)
        until(lambda: host.passes("startupProbe") and host.passes("livenessProbe"), "the probes pass again")
        until(lambda: host.coord("get", "settings/colour").strip() == "on", "the pod has the data")

    variables = elastic_variables()
    first = Host(directory, 1, variables, running)
    first.call("PUT", "/settings/colour")
    restart_workers(first)
    second = Host(directory, 2, variables, running)
    until(lambda: second.passes("startupProbe"), "the second pod has joined")
    restart_workers(second)
    assert members(second) == 2
    first.stop()
    assert members(second) == 1
    second.call("POST", "/export")
    second.stop()


@pytest.mark.slow
def test_one_variable_moves_the_manifest_to_postgresql(
    directory: Path, running: ExitStack, request: pytest.FixtureRequest
) -> None:
    url = f"postgres://app:hunter2@127.0.0.1:{request.getfixturevalue('postgres').port}/one"
    variables = elastic_variables() | {"COORD_ENDPOINTS": url}
    hosts = [Host(directory, number, variables, running) for number in (1, 2)]
    for host in hosts:
        until(lambda host=host: host.passes("startupProbe") and host.passes("livenessProbe"), "the probes pass")
    hosts[0].call("PUT", "/settings/colour")
    tokens = [host.call("POST", "/export")["token"] for host in hosts]
    until(lambda: any(host.runs() for host in hosts), "a run of the job", LONG_WAIT)
    for host in hosts:
        host.stop()

    hosts.append(successor := Host(directory, 3, variables, running))
    assert successor.coord("get", "settings/colour").strip() == "on"
    assert tokens[0] < tokens[1] < successor.call("POST", "/export")["token"]
    assert re.search(r"^report ", successor.coord("job", "ls"), re.MULTILINE)
    successor.stop()
    due_times = [due for host in hosts for _, due in host.runs()]
    assert len(due_times) == len(set(due_times))
    assert re.search(r"WARNING .* ignoring COORD_SEEDS, .*COORD_SECRET, because PostgreSQL", successor.server.log())
    assert not any("hunter2" in host.server.log() for host in hosts)
    assert not list(directory.glob("*/state"))


@pytest.mark.slow
def test_the_statefulset(directory: Path, running: ExitStack) -> None:
    port = free_port()
    variables = variables_of(STATEFUL_CONTAINER) | {
        "COORD_DATA_DIR": "{own}/state",
        "COORD_NAME": "orders-{number}",
        "COORD_PEERS": ",".join(f"orders-{number}=tcp://127.0.0.{number}:{port}" for number in (1, 2, 3)),
        "COORD_BIND": f"tcp://{{ip}}:{port}",
        "COORD_METRICS": f"{{ip}}:{free_port()}",
        "COORD_SECRET": SECRET,
    }
    hosts = [Host(directory, 1, variables, running)]
    until(lambda: hosts[0].passes("livenessProbe"), "the first pod is alive")
    assert not hosts[0].passes("startupProbe")
    hosts += [Host(directory, number, variables, running) for number in (2, 3)]
    until(lambda: all(host.passes("startupProbe") for host in hosts), "all pods are ready")
    hosts[0].stop()
    hosts[1].call("POST", "/export")
    until(lambda: "report" in hosts[2].coord("job", "ls"), "the command lists the job")
