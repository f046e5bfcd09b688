"""A failure of the metrics, or of a periodic task, stops neither a member nor a session."""

import socket
import threading
from contextlib import closing

import pytest
from prometheus_client import CollectorRegistry, Gauge

import coord
from coord._backends import host, host_member, member, shared
from coord._backends.backup.rollback import RollbackDetector
from coord._client import loop
from coord._features.calls.caller import caller_of
from coord._member.assessments import Assessments
from coord._member.replica import Replica
from coord._member.report import Report
from coord._reporting.monitor import ProblemMonitor
from coord.metrics import export, http, siblings
from real.health.hosts import get
from real.opening.fixtures import SMALL
from support.ports import free_port
from support.postgres_fixtures import postgres, postgres_template  # noqa: F401
from support.waiting import until

WARNING = "for metrics and health checks"


@pytest.fixture(autouse=True)
def quick_periodic_tasks(monkeypatch):
    monkeypatch.setattr(loop, "_PERIODIC_SECONDS", 0.0)
    monkeypatch.setattr(siblings, "_INTERVAL_SECONDS", 0.1)


@pytest.fixture
def port():
    return free_port()


@pytest.fixture
def other_program(port):
    with socket.create_server(("127.0.0.1", port)) as listener:
        yield listener


def write_until(here, condition):
    """Keep writing, which also makes the loops run their periodic tasks."""

    def write_and_check():
        here.config["key"] = 1
        return condition()

    until(write_and_check)


def run_periodic_tasks(here):
    rounds = []
    caller_of(here).loop.periodic_tasks.append(lambda: rounds.append(None))
    write_until(here, lambda: len(rounds) > 2 * export._WARNING_ATTEMPTS)


def fail(*arguments, **keywords):
    raise RuntimeError("this part is broken")


@pytest.mark.parametrize(
    "deployment",
    ["open", "client", *(pytest.param(store, marks=pytest.mark.slow) for store in ("etcd", "postgres"))],
    indirect=True,
)
def test_a_worker_warns_once_and_takes_the_port_later(deployment, directory, port, other_program, monkeypatch, caplog):
    monkeypatch.chdir(directory)
    for name, value in deployment.items():
        monkeypatch.setenv(name, value)
    with coord.from_env(metrics=port, registry=None, mode="thread") as here:
        write_until(here, lambda: WARNING in caplog.text)
        run_periodic_tasks(here)
        other_program.close()
        write_until(here, lambda: get(port, "livez")[0] == 200)
    assert caplog.text.count(WARNING) == 1
    assert "failed to start" not in caplog.text


def test_only_a_sibling_that_has_the_port_counts_as_serving_it(port):
    first, second = (siblings.SiblingSource("group", name, dict, str(port)) for name in "ab")
    with closing(first), closing(second):
        for source in first, second:
            source.is_waiting = True
            source.start()
        until(lambda: second.siblings() and not second.is_served and not first.is_served)
        first.is_waiting = False
        until(lambda: second.is_served)
        assert [sibling.name for sibling in second.siblings()] == ["a"]


@pytest.mark.parametrize("mode", ["thread", "process"])
def test_a_takeover_does_not_need_the_port(opened, port, other_program, mode):
    first = opened(mode="thread")
    second = opened(mode=mode, metrics=port)
    first.stop()
    running = until(lambda: second._backend._host.member, "the takeover")
    other_program.close()
    write_until(second, lambda: get(port, "livez")[0] == 200)
    assert second._backend._host.member is running


@pytest.mark.parametrize("mode", ["thread", pytest.param("process", marks=pytest.mark.slow)])
def test_an_eager_start_needs_the_port(opened, directory, port, other_program, monkeypatch, mode):
    monkeypatch.setattr(host, "_DYING_SECONDS", 0.0)
    with pytest.raises(coord.ConfigurationError, match="Cannot listen"):
        opened(mode=mode, metrics=port)
    with pytest.raises(coord.ConfigurationError, match="Cannot listen"):
        coord.Node(data_dir=directory / "node", mode=mode, metrics=port, registry=None).start()


def test_connect_needs_the_port(opened, directory, port, other_program):
    opened()
    with pytest.raises(coord.ConfigurationError, match="Cannot listen"):
        coord.connect(host.attach_address(str(directory / "data")), metrics=port)


def test_a_lazy_start_survives_a_name_conflict_in_the_registry(opened, caplog):
    registry = CollectorRegistry()
    Gauge("coord_election_is_leader", "The application's own metric.", registry=registry)
    write_until(opened(lazy=True, registry=registry), lambda: "Cannot export metrics" in caplog.text)


def test_the_probes_do_not_need_the_publisher(opened, port, monkeypatch):
    monkeypatch.setattr(host_member, "Publisher", fail)
    monkeypatch.setattr(shared, "Publisher", fail)
    write_until(opened(lazy=True, mode="thread", metrics=port), lambda: get(port, "livez")[0] == 200)


def test_a_server_without_a_thread_releases_its_port(port, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", fail)
        with pytest.raises(RuntimeError):
            http.Server("127.0.0.1", port, None, CollectorRegistry(), None)
    socket.create_server(("127.0.0.1", port)).close()


def test_a_failing_periodic_task_is_logged_once_and_no_lock_is_lost(opened, monkeypatch, caplog):
    here = opened(mode="thread")
    with here.lock("held"):
        monkeypatch.setattr(ProblemMonitor, "__call__", fail)
        caller_of(here).loop.periodic_tasks.append(fail)
        run_periodic_tasks(here)
    until(lambda: caplog.text.count("a periodic task failed") == 2, "one message each from the member and the client")
    assert "internal error" not in caplog.text


@pytest.mark.parametrize("task", [(member, "_check_files"), (RollbackDetector, "check"), (Replica, "record_commit")])
def test_a_failing_essential_task_stops_the_member(directory, monkeypatch, task):
    failures = []
    monkeypatch.setattr(*task, lambda *arguments: failures and failures.pop()())
    with coord.Node(data_dir=directory / "data", options=SMALL, registry=None) as node:
        running = caller_of(node).loop
        failures.append(fail)
        until(lambda: not running.running, "the member stops")


def test_a_failing_report_does_not_stop_the_member(opened, monkeypatch, caplog):
    here = opened(mode="thread")
    failures = []
    with here.lock("held"):
        monkeypatch.setattr(Report, "build", fail)
        monkeypatch.setattr(Assessments, "_report_changes", lambda self: failures.append(self) or fail())
        with pytest.raises(coord.Unavailable):
            caller_of(here).view.query("report", timeout=0.5)
        write_until(here, lambda: len(failures) > 1)
    assert len(set(failures)) == 1, "a restarted member would have new assessments"
    assert "internal error" not in caplog.text


def test_the_port_opens_once_its_host_can_be_resolved(opened, port, monkeypatch):
    def fail_lookup(host):
        raise socket.gaierror("Temporary failure in name resolution")

    with monkeypatch.context() as patch:
        patch.setattr(socket, "gethostbyname", fail_lookup)
        here = opened(lazy=True, mode="thread", metrics=f"localhost:{port}")
        here.config["started"] = True
    write_until(here, lambda: get(port, "livez")[0] == 200)
