"""`health()` and `wait_ready()`: the results of health probes."""

import json
import socket
from dataclasses import asdict

import pytest

import coord
from coord._coordinator.health import Health
from coord.contrib import systemd
from support.waiting import MAX_WAIT, until

COVERS = (Health,)


def test_a_running_coordinator_is_alive_and_ready(here, fork):
    health = here.health()
    fork()
    assert here.wait_ready(MAX_WAIT) and here.wait_ready(0)
    until(lambda: health.why_not_ready() == "", "readiness")
    assert health.why_not_alive() == ""


@pytest.mark.posix
@pytest.mark.not_on("aio")  # aio/test_lifecycle.py passes an async coordinator
def test_systemd_is_notified_of_readiness(create, directory, monkeypatch):
    monkeypatch.setenv("NOTIFY_SOCKET", f"{directory}/notify")
    here = create()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(f"{directory}/notify")
        listener.settimeout(MAX_WAIT)
        systemd.notify(here)
        with here:
            while b"READY=1" not in (message := listener.recv(4096)):
                assert b"thread of coord" not in message


def test_the_report_is_json(here):
    def current():
        report = json.loads(here.health().report())
        return report if not report["problem"] else None

    report = until(current, "a report")
    assert report["group"] == here.group
    assert report["age"] >= 0 and report["applied_index"] > 0


def test_the_problems_of_the_report_are_objects(here, other, prefix):
    health, name = here.health(), f"{prefix}nightly"
    job = other.once(name, key="k")(lambda: None)
    job()
    job.pause()
    (problem,) = until(lambda: [one for one in health.problems() if one.name == name], "the problem")
    assert isinstance(problem, coord.Problem)
    assert (problem.kind, problem.severity, problem.scope) == ("paused", "notice", "group")
    (row,) = until(lambda: [one for one in json.loads(health.report())["problems"] if one["name"] == name], "its row")
    assert asdict(problem).keys() == row.keys() and problem.remedy == row["remedy"]
    job.resume()
    until(lambda: name not in [one.name for one in health.problems()], "the end of the problem")


@pytest.mark.not_on("single", "from_env")
def test_why_not_raft_leader_names_the_leader(entry, here):
    external = "the Raft leader is an etcd server" if entry.is_etcd else "a group in PostgreSQL has no Raft leader"
    until(lambda: here.health().why_not_raft_leader() in ([external] if entry.is_external else ["a leads", "b leads"]))


def test_health_before_the_start_and_after_the_stop(entry, create):
    here = create()
    health = here.health()
    assert health.why_not_alive() == ""
    assert "not started" in health.why_not_ready()
    assert "not started" in health.why_not_raft_leader(), "a probe started the coordinator"
    assert "not started" in json.loads(health.report())["problem"]
    assert [problem.kind for problem in health.problems()] == ["unreachable"]
    with here:
        until(lambda: health.why_not_ready() == "", "readiness")
        if not entry.is_client:
            until(lambda: health.why_not_raft_leader() == "", "the leadership of its member")
    for check in health.why_not_alive, health.why_not_ready, health.why_not_raft_leader:
        assert "stopped" in check()
    until(lambda: any("stopped" in problem.text for problem in health.problems()), "the end of the cached report")
    with pytest.raises(coord.ClosedError):
        here.wait_ready()


def test_the_timeout_of_wait_ready_is_checked(here):
    for timeout in (-1, float("nan"), "1"):
        with pytest.raises(ValueError, match="timeout"):
            here.wait_ready(timeout)
