"""`coord once run` on a single machine, where the application may be stopped, or start and stop during the job."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import coord
from coord.cli.connection.stopped import read_directory
from coord.cli.connection.takeover import is_standby
from support.command_line import Process, environment, error_line, run, run_forked
from support.ports import free_port
from support.waiting import MAX_WAIT, until


@pytest.fixture
def directory(workdir: Path) -> Path:
    coord.open("web", data_dir=workdir / "d", group="shop", registry=None).stop()
    return workdir / "d"


def once(directory: Path, *options: str, key: str = "monday", command: str = "echo ran") -> tuple[int, str]:
    done = run_forked("once", "run", *options, "report", key, "-d", str(directory), "--", "sh", "-c", command)
    return done.returncode, done.stdout + done.stderr


def records(directory: Path) -> list[tuple]:
    found = json.loads(run("once", "ls", "-d", str(directory), "-o", "json").stdout)
    return [(each["name"], each["key"], each["state"], each["tries"], each["by"]) for each in found]


class Job(Process):
    """A job whose program runs until `finish` is called."""

    def __init__(self, directory: Path, name: str) -> None:
        self._flag = directory.with_name(f"{name}.finish")
        program = f"echo started; until [ -e {self._flag} ]; do sleep 0.05; done"
        super().__init__("once", "run", name, "monday", "-d", str(directory), "--", "sh", "-c", program)

    def finish(self) -> None:
        self._flag.touch()
        assert (self.wait(), self.errors) == (0, "")


@pytest.fixture
def start_job(directory: Path) -> Iterator:
    jobs = []

    def start(name: str) -> Job:
        jobs.append(Job(directory, name))
        jobs[-1].wait_for("started")
        return jobs[-1]

    yield start
    for job in jobs:
        job.end(signal.SIGKILL)


def test_only_create_makes_a_new_group(workdir: Path) -> None:
    for path in (workdir, workdir / "d"):
        assert "--create" in error_line(1, "once", "run", "report", "monday", "-d", str(path), "--", "true")
    assert list(workdir.iterdir()) == []
    assert once(workdir / "d", "--create") == (0, "ran\n")
    written = (workdir / "d" / "LOCK").stat().st_mtime_ns
    assert run("once", "run", "--create", "report", "monday", "-d", str(workdir / "d"), "--", "false").returncode == 0
    assert (workdir / "d" / "LOCK").stat().st_mtime_ns == written, "a job that is done needs no member"
    with coord.open(data_dir=workdir / "d", registry=None) as application:
        assert application.once("report", key="monday")(lambda: None).run().outcome == "done"


def test_a_stopped_member_of_a_larger_group_is_refused(workdir: Path) -> None:
    peers = {name: f"ipc://{workdir}/{name}.sock" for name in "ab"}
    a, b = (coord.Node(name, bind=peers[name], peers=peers, data_dir=workdir / name, registry=None) for name in peers)
    with a, b:
        for node in (a, b):
            node.config.put("k", 1, timeout=60.0)
    error = error_line(3, "once", "run", "--create", "report", "monday", "-d", str(workdir / "a"), "--", "true")
    assert "is not running. Its group has the members a, b" in error


@pytest.mark.parametrize("order", [("first", "second"), pytest.param(("second", "first"), marks=pytest.mark.slow)])
def test_overlapping_jobs_end_in_any_order(directory: Path, start_job, order: tuple[str, str]) -> None:
    jobs = {name: start_job(name) for name in ("first", "second")}
    for name in order:
        again = run("once", "run", name, "monday", "-d", str(directory), "--", "false")
        assert (again.returncode, again.stderr) == (0, ""), "the job is still running"
        jobs[name].finish()
    assert records(directory) == [("first", "monday", "done", 1, "web"), ("second", "monday", "done", 1, "web")]


def test_the_application_starts_and_stops_during_a_job(directory: Path, start_job) -> None:
    address, key = f"tcp://127.0.0.1:{free_port()}", str(directory.with_name("key"))
    run("keygen", key)
    keys = coord.Keys.load(key)
    application = coord.open("web", data_dir=directory, group="shop", bind=address, keys=keys, registry=None, lazy=True)
    before = start_job("before")
    # Only the application's member listens at `address`.
    with application, coord.connect([address], group="shop", keys=keys, timeout=60.0) as client:
        assert client.once("before", key="monday")(lambda: None).run().outcome == "busy"
        during = start_job("during")
    before.finish()
    during.finish()
    assert records(directory) == [("before", "monday", "done", 1, "web"), ("during", "monday", "done", 1, "web")]


def test_the_limits_and_the_address_of_the_application_are_kept(workdir: Path) -> None:
    options = coord.Options(
        max_keys=500_000, max_value_bytes=1 << 20, max_transaction_bytes=2 << 20, max_batch_bytes=3 << 20
    )
    with coord.open(
        data_dir=workdir / "d", bind=f"ipc://{workdir}/bind", options=options, registry=None
    ) as application:
        application.config["k"] = 1
    before = read_directory(str(workdir / "d")).coordinator
    assert before.machine.limits.keys == 500_000
    assert once(workdir / "d") == (0, "ran\n")
    after = read_directory(str(workdir / "d")).coordinator
    assert (after.machine.limits, after.membership) == (before.machine.limits, before.membership)


#: The command's worker, with a session of 1 s instead of 10 s, is killed while it holds the job's lock.
KILLED = """
import os, signal, sys
import coord
from coord.cli.connection import standby
worker = standby.standby_worker(sys.argv[1], "web", "shop", coord.Options(session_ttl=1.0)).start(60.0)
hold = worker.lock("once:report").acquire()
os.kill(os.getpid(), signal.SIGKILL)
"""


def test_the_call_after_a_kill_waits_until_the_lock_has_expired(directory: Path) -> None:
    killed = subprocess.run([sys.executable, "-c", KILLED, directory], env=environment(), timeout=MAX_WAIT)
    assert killed.returncode == -signal.SIGKILL
    assert once(directory) == (0, "ran\n")
    assert not is_standby(str(directory))


def test_ttls_of_a_job_count_the_time_without_a_member(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def call(key: str, program: str, seconds_later: float = 0.0) -> int:
        monkeypatch.setattr(time, "time", lambda: time.time_ns() / 1e9 + seconds_later)
        return run("once", "run", "--retry", "600", "report", key, "-d", str(directory), "--", program).returncode

    assert [call("sunday", "true"), call("monday", "false")] == [0, 1]
    assert [call("monday", "false", 300), call("monday", "false", 601)] == [0, 1]
    assert [key for _, key, *_ in records(directory)] == ["monday", "sunday"]
    assert call("monday", "true", 3 * 86_400) == 0
    assert records(directory) == [("report", "monday", "done", 3, "web")]


@pytest.mark.skipif(os.geteuid() != 0, reason="platform: needs root")
def test_root_leaves_all_files_to_the_owner_of_the_directory(directory: Path, start_job) -> None:
    for path in (directory, *directory.iterdir()):
        os.chown(path, 12345, 12345)
    job = start_job("report")
    until(lambda: {path.lstat().st_uid for path in directory.iterdir()} == {12345})
    job.finish()
    assert {path.lstat().st_uid for path in directory.iterdir()} == {12345}

    deep = directory.rename(directory.with_name("d" * 120))
    assert "as that user" in error_line(1, "once", "run", "report", "tuesday", "-d", str(deep), "--", "true")
