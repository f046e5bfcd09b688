"""A handle from `from_env` in each deployment, and the `coord` command with the same variables."""

import asyncio
import queue
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

import coord
import coord.aio
from coord._backends.helper import Helper
from coord._coordinator.coordinator import backend_of
from coord._entry_points.environment import command_variables
from coord._features.calls.caller import caller_of
from coord.testing import in_memory
from real.opening.fixtures import SECRET, start_member
from support.checkout import search_path
from support.command_line import STEADY, Process, environment, error_line, output, run
from support.etcd_servers import Etcd
from support.fork_server import run_forked
from support.node_group import QUICK
from support.ports import free_addresses, free_port
from support.postgres_fixtures import postgres, postgres_template  # noqa: F401
from support.waiting import LONG_WAIT, MAX_WAIT


@pytest.fixture
def use(monkeypatch, directory):
    """Return a function that gives this process the variables of a deployment."""
    monkeypatch.chdir(directory)
    return lambda variables: [monkeypatch.setenv(name, value) for name, value in variables.items()]


def run_program(scenario, directory, **variables):
    variables = environment(PYTHONPATH=search_path(), COORD_OPTIONS=STEADY, **variables)
    done = run_forked(Path(__file__).with_name("from_env_program.py"), scenario, env=variables, cwd=directory)
    assert done.returncode == 0, done.stderr
    return done


def test_forks_and_restarts(deployment, directory):
    done = run_program("forks_and_restarts", directory, **deployment)
    assert done.stdout == "70\n"
    endpoints = deployment.get("COORD_ENDPOINTS", "").replace("root:hunter2@", "")
    role = f"a client of {'etcd at ' * ('etcd' in endpoints)}{endpoints}" if endpoints else "part of a single-machine"
    assert f"this process is {role}" in done.stderr
    assert "hunter2" not in done.stderr and SECRET not in done.stderr
    assert (directory / "shared").exists() == (not endpoints)


@pytest.mark.parametrize("deployment", ["client", "etcd"], indirect=True)
def test_clients_share_the_metrics_port(deployment, directory):
    run_program("shares_the_metrics_port", directory, COORD_METRICS=str(free_port()), **deployment)


@pytest.mark.parametrize(
    "deployment",
    ["client", *(pytest.param(name, marks=pytest.mark.slow) for name in ("open", "etcd", "postgres"))],
    indirect=True,
)
def test_the_health_check_applies_after_a_fork_and_a_restart(deployment, directory):
    run_program("checks_its_health", directory, **deployment)


@pytest.mark.parametrize(
    ("mode", "variable", "has_helper"),
    [("process", "", True), ("thread", "process", True), ("process", "thread", False)],
)
def test_the_mode_selects_where_the_member_runs(use, mode, variable, has_helper):
    use({"COORD_MODE": variable})
    with coord.aio.from_env(data_dir="shared", mode=mode, registry=None).sync as here:
        assert isinstance(backend_of(here)._host.member, Helper) == has_helper


def test_an_async_health_check_runs_on_the_event_loop_of_the_first_use(directory):
    async def check():
        loops.put(asyncio.get_running_loop())
        return True

    async def main():
        await here.config.get("k", timeout=MAX_WAIT)
        assert await asyncio.to_thread(loops.get, timeout=MAX_WAIT) is asyncio.get_running_loop()
        await here.stop()

    loops = queue.SimpleQueue()
    here = coord.aio.from_env(data_dir=directory, mode="process", healthcheck=check, options=QUICK)
    with in_memory(here):
        asyncio.run(main())


def test_a_health_check_that_outlasts_its_run_does_not_start_the_next(directory):
    def check():
        threads.put(threading.current_thread())
        return released.wait(MAX_WAIT)

    threads = queue.SimpleQueue()
    released = threading.Event()
    here = coord.from_env(data_dir=directory, healthcheck=check, options=QUICK)
    with in_memory(here), here:
        thread = threads.get(timeout=MAX_WAIT)
    with in_memory(here):
        released.set()
        thread.join(MAX_WAIT)
        assert caller_of(here).lifecycle.start_pending


DJANGO_HEALTH_CHECK = f"""
import queue, coord
from django.conf import settings
from django.db import connection

def check():
    connections.put(connection.connection)
    return connection.cursor().execute("SELECT 1").fetchone()

connections = queue.SimpleQueue()
options = coord.Options(session_ttl=2, heartbeat=0.05, election_timeout=(0.3, 0.6))
settings.configure(
    DATABASES=dict(default=dict(ENGINE="django.db.backends.sqlite3", NAME="db")),
    COORD=dict(data_dir="shared", mode="thread", healthcheck=check, options=options),
)
from coord.contrib.django import here
with here:
    assert [connections.get(timeout={MAX_WAIT}) for _ in range(2)] == [None, None]
"""


def test_each_health_check_in_django_gets_a_new_connection(directory):
    pytest.importorskip("django")
    command = [sys.executable, "-c", DJANGO_HEALTH_CHECK]
    subprocess.run(command, env=environment(), cwd=directory, timeout=LONG_WAIT, check=True)


def test_a_client_starts_after_a_failed_start(use):
    address = next(free_addresses())
    use({"COORD_ENDPOINTS": address, "COORD_GROUP": "orders", "COORD_SECRET": SECRET})
    here = coord.from_env()
    with pytest.raises(coord.Unavailable):
        here.start(0.1)
    with start_member(address), here:
        here.config.put("k", 1, timeout=MAX_WAIT)


def test_an_etcd_client_starts_after_a_failed_start(use):
    with Etcd() as etcd:
        use({"COORD_ENDPOINTS": etcd.address})
        here = coord.from_env()
        etcd.servers[0].kill()
        with pytest.raises(coord.Unavailable):
            here.start(0.1)
        etcd.servers[0].start()
        with here.start(MAX_WAIT):
            here.config.put("k", 1, timeout=MAX_WAIT)
        here.stop()


def test_in_memory_replaces_the_deployment(use, caplog):
    caplog.set_level("INFO", "coord.host")
    use({"COORD_ENDPOINTS": f"etcd://127.0.0.1:{free_port()}"})
    here = coord.from_env()
    with in_memory(here) as member:
        here.config["k"] = 1
        assert member.config["k"] == 1
    assert not any("a client of etcd" in message for message in caplog.messages)


def test_the_command_needs_no_flags(deployment, use):
    # An image sets the directory for every deployment, and it still has the data of an earlier one.
    coord.open(data_dir="shared", registry=None).stop()
    use({"COORD_DATA_DIR": "shared", "COORD_PORT": "tcp://10.0.0.1:7400", **deployment})
    with coord.from_env() as here:
        here.once("report", key="monday")(lambda: None)()
        assert "report" in output("job", "ls")


def test_the_command_prefers_a_running_member_to_the_endpoints(directory):
    with coord.open(data_dir=directory, registry=None) as here:
        here.config["k"] = "local"
        assert output("get", "k", COORD_DATA_DIR=str(directory), COORD_ENDPOINTS=next(free_addresses())) == "local\n"


def test_the_command_gets_the_defaults_of_the_application(use):
    with start_member(address := next(free_addresses())) as member:
        member.config["k"] = "remote"
        here = coord.aio.from_env(endpoints=[address], group="orders", keys=coord.Keys(SECRET))
        assert output("get", "k", **command_variables(here)) == "remote\n"


def test_the_command_finds_the_member_in_the_file(use, directory):
    (directory / "coord.toml").write_text('data_dir = "from-file"')
    use({"COORD_CONFIG": "coord.toml"})
    with coord.from_env(data_dir="shared") as here:
        here.config["k"] = "file"
        assert output("get", "k") == "file\n"


def test_a_node_and_its_clients_use_the_secret(directory):
    address, secret = next(free_addresses()), {"COORD_SECRET": SECRET}
    node = Process("node", COORD_NAME="a", COORD_BIND=address, COORD_DATA_DIR=str(directory), **secret)
    try:
        node.wait_for("a runs")
        # A client does not need COORD_VOTERS, so its value does not matter.
        assert output("leader", COORD_ENDPOINTS=address, COORD_VOTERS="many", **secret) == "a\n"
        assert "only one end of the connection has keys" in error_line(1, "leader", COORD_ENDPOINTS=address)
        bench = run("bench", "put", "--seconds", "0.1", COORD_DATA_DIR=str(directory), **secret)
        assert "calls/s" in bench.stdout, bench.stderr
    finally:
        node.end(signal.SIGTERM)


def test_errors_of_the_command_name_the_variable(directory):
    assert "COORD_ENDPOINTS" in error_line(2, "get", "k", COORD_ENDPOINTS="localhost")
    assert "cannot use COORD_ENDPOINTS" in error_line(2, "hash", COORD_ENDPOINTS="tcp://127.0.0.1:1")
    assert "COORD_SECRET" in error_line(2, "get", "k", COORD_ENDPOINTS="tcp://127.0.0.1:1", COORD_SECRET="short")
    assert "COORD_BIND" in error_line(2, "node", "-d", str(directory), COORD_BIND="7400")
    assert "Did you mean COORD_DATA_DIR?" in run("get", "k", COORD_DATADIR=str(directory)).stderr
