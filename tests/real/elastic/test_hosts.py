"""The lifecycle of a machine in an elastic group. Coordinators in this process simulate each machine's processes."""

import re
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import coord
from coord._backends import elastic_host, presence
from coord._consensus.storage.directory import read_identity
from coord._consensus.storage.files import OsFiles
from coord._consensus.storage.retirement import PREVIOUS
from coord._consensus.storage.seen_group import has_seen_group
from real.elastic.fleet import python_environment
from real.health.hosts import get
from support.command_line import error_line, run
from support.ports import free_port
from support.waiting import until

OPTIONS = coord.Options(
    heartbeat=0.1,
    election_timeout=(0.5, 1.0),
    disk_stall_timeout=0.5,
    session_ttl=120.0,
    default_timeout=60.0,
    wal_segment_bytes=64 << 10,
)


class Hosts:
    """The simulated machines. Host "a" is the only seed, unless the test passes `seeds`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.handles: list[coord.Coordinator] = []

    def arguments(self, name: str, seeds: str = "a") -> dict[str, Any]:
        return {
            "bind": f"ipc://{self.directory}/{name}.sock",
            "data_dir": str(self.directory / name),
            "seeds": [f"ipc://{self.directory}/{seed}.sock" for seed in seeds],
            "voters": 3,
            "registry": None,
        }

    def open(self, name: str, seeds: str = "a", **more: Any) -> coord.Client:
        settings = {**self.arguments(name, seeds), "options": OPTIONS, "mode": "thread", "timeout": 60, **more}
        self.handles.append(handle := coord.open(name, **settings))
        return handle

    def ready(self, *names: str, **more: Any) -> list[coord.Client]:
        handles = [self.open(name, **more) for name in names]
        until(lambda: not any(handle.health().why_not_ready() for handle in handles))
        return handles

    def with_locks(self) -> coord.Client:
        """Start host "a" from a group that existed before `voters=`, which grants locks without the initial wait."""
        with coord.open("a", **{**self.arguments("a"), "voters": None}, options=OPTIONS, timeout=60) as plain:
            plain.lock("first").acquire(timeout=60).release()
        return self.ready("a")[0]

    def incarnation(self, name: str) -> int:
        return read_identity(OsFiles(), str(self.directory / name)).incarnation


@contextmanager
def running_hosts() -> Iterator[Hosts]:
    with tempfile.TemporaryDirectory(prefix="coord") as path:
        made = Hosts(Path(path))
        yield made
        for handle in made.handles:
            handle.stop(0)


@pytest.fixture
def hosts() -> Iterator[Hosts]:
    with running_hosts() as made:
        yield made


@pytest.fixture
def no_linger(monkeypatch: pytest.MonkeyPatch) -> None:
    """For tests that stop a host's processes one by one, because each would needlessly wait for the others to stop."""
    monkeypatch.setattr("coord._backends.elastic_host._LINGER_SECONDS", 0.0)


def members(handle: coord.Coordinator) -> dict[str, bool]:
    return {member.name: member.voter for member in handle.cluster.members()}


def wait_voters(handle: coord.Coordinator, names: str) -> None:
    until(lambda: members(handle) == dict.fromkeys(names, True))


def test_open_returns_before_the_group_exists_and_reports_why(hosts: Hosts) -> None:
    first, second = hosts.open("a", "ab"), hosts.open("a", "ab")
    events: list[str] = []
    second.config.watch(callback=lambda event: events.append(event.key))
    for worker in (first, second):
        until(lambda worker=worker: "b.sock" in worker.health().why_not_ready())
        assert worker.health().why_not_alive() == ""
    with pytest.raises(coord.Unavailable, match=r"b\.sock"):
        second.config.get("key", timeout=0.1)
    with pytest.raises(coord.Unavailable, match="has no data yet"):
        until(lambda: first._backend._host.member.coordinator.config.get("key", timeout=1.5))  # as a command does
    hosts.open("b", "ab").config["key"] = 1
    until(lambda: events == ["key"] and not first.health().why_not_ready() and not second.health().why_not_ready())


def test_a_directory_that_has_left_its_group_waits_for_it_after_a_restart(hosts: Hosts) -> None:
    a, b = hosts.ready("a", "b")
    wait_voters(a, "ab")
    a.config["key"] = 1
    a.stop(60)
    b.stop(60)
    a = hosts.open("a")
    until(lambda: "has seen the group before" in a.health().why_not_ready())
    b.start(60)
    until(lambda: not a.health().why_not_ready())
    assert a.config["key"] == 1


def test_a_node_takes_its_generated_name(hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    real, port = socket.getaddrinfo, free_port()
    monkeypatch.setattr(socket, "getaddrinfo", lambda host, *rest, **more: real("127.0.0.1", *rest, **more))
    addresses = {"seeds": f"dns+tcp://orders.test:{port}", "bind": f"tcp://127.0.0.1:{port}"}
    hosts.handles.append(node := coord.Node(**{**hosts.arguments("n"), **addresses}, options=OPTIONS))
    node.start(60)
    assert node.name == read_identity(OsFiles(), str(hosts.directory / "n")).name != "node"


@pytest.mark.slow
def test_a_spare_routes_to_its_leading_worker_and_reports_an_outage(hosts: Hosts) -> None:
    voters_and_learners = [hosts.with_locks(), *hosts.ready(*"bcdefg")]
    port = free_port()
    (spare,) = hosts.ready("s", metrics=port)
    with spare.election("poller").lead(60):
        until(lambda: get(port, "elected/poller")[0] == 200)
    assert get(port, "elected/poller")[0] == 503

    until(lambda: sum(members(spare).values()) == 3)
    is_voter = members(spare)
    for name, host in zip("abcdefg", voters_and_learners, strict=True):
        if is_voter[name]:
            host.stop(0)
    until(lambda: re.search(r'coord_problem\{.*kind="quorum".*\} 1', get(port, "metrics")[1]))
    assert run("status", "-d", str(hosts.directory / "s")).stdout.startswith("quorum: ")
    doctor = run("doctor", "--seconds", "0.1", "-o", "json", "-d", str(hosts.directory / "s"))
    assert doctor.returncode == 1 and "This machine is a spare, and no member" in doctor.stdout


@pytest.mark.usefixtures("no_linger")
def test_a_spare_works_as_a_client_and_joins_when_there_is_room(hosts: Hosts) -> None:
    a = hosts.with_locks()
    last = hosts.ready(*"bcdefg")[-1]
    runner, spare = hosts.ready("s", "s")
    assert "s" not in members(a)
    assert {spare.home, runner.home} <= set("abcdefg")
    assert runner.status().role == "client"
    for command in ("members", "leader", "history", "get key", "put key text", "ls", "lock ls", "session ls"):
        assert "--endpoints" in error_line(2, *command.split(), "-d", str(hosts.directory / "s")), command
    seeds = ",".join(hosts.arguments("s")["seeds"])
    variables = {"COORD_DATA_DIR": str(hosts.directory / "s"), "COORD_SEEDS": seeds, "COORD_VOTERS": "3"}
    for command in ("put key text", "get key", "members", "job ls"):
        done = run(*command.split(), **variables)
        assert done.returncode == 0, done.stderr
    assert a.config.get("key", linearizable=True) == "text"
    status = run("status", **variables).stdout
    assert "is a spare" in status and "quorum" not in status
    hold = spare.lock("l").acquire(timeout=60)
    with coord.connect(hosts.arguments("s")["bind"], options=OPTIONS, registry=None, timeout=60) as outsider:
        assert outsider.home in set("abcdefg")
    runner.stop()
    assert has_seen_group(OsFiles(), str(hosts.directory / "s"))
    last.stop()
    until(lambda: spare.home == "s" and not spare.health().why_not_ready())
    assert members(a).keys() == set("abcdefs")
    assert hold.held()


@pytest.mark.parametrize("mode", ["thread", pytest.param("process", marks=pytest.mark.slow)])
@pytest.mark.usefixtures("no_linger")
def test_a_removed_member_joins_again_and_its_workers_keep_their_locks(hosts: Hosts, mode: str) -> None:
    a = hosts.with_locks()
    hosts.ready("b")
    workers = hosts.ready("c", "c", mode=mode)
    holds = [worker.lock(f"l{number}").acquire(timeout=60) for number, worker in enumerate(workers)]
    wait_voters(a, "abc")
    before = hosts.incarnation("c")
    a.cluster.remove("c")
    until(lambda: hosts.incarnation("c") != before)
    wait_voters(a, "abc")
    until(lambda: all(worker.home == "c" and not worker.health().why_not_ready() for worker in workers))
    assert all(hold.held() for hold in holds)
    assert [len(a.lock(f"l{number}").describe().holders) for number in range(2)] == [1, 1]
    assert list((hosts.directory / "c").glob(f"{PREVIOUS}{before:016x}-wal-*"))
    assert has_seen_group(OsFiles(), str(hosts.directory / "c"))
    for worker in workers:
        worker.stop(60)
    assert presence.was_removed(str(hosts.directory / "c"))


def test_a_node_follows_a_group_whose_other_members_are_all_replaced(hosts: Hosts) -> None:
    (a,) = hosts.ready("a")
    hosts.handles.append(node := coord.Node("n", **hosts.arguments("n"), options=OPTIONS))
    node.start(60).config["key"] = 1
    b, _ = hosts.ready("b", "c", seeds="n", join=True)
    a.stop(60)
    wait_voters(node, "nbc")
    until(lambda: b.cluster.leader() in ("n", "b", "c"))
    b.cluster.remove("n")  # its only seed is gone too, so it relies on the addresses that it has learned
    until(lambda: node._backend.home in ("b", "c"))
    assert node.config.get("key", linearizable=True) == 1


SCRIPT = """
import sys, coord, coord._process.stop_limits
coord._process.stop_limits.CLOSE_SECONDS = 0.0
coord._process.stop_limits.LEAVE_SECONDS = 60.0
here = coord.open("c", **{arguments!r}, options=coord.{options!r}, mode="thread", stop_on_sigterm=True, timeout=60)
print("opened", flush=True)
sys.stdin.read()
"""


class TestLeaving:
    """Host "c" joins and leaves a group of "a" and "b", which these tests share."""

    @pytest.fixture(scope="class")
    @classmethod
    def hosts(cls) -> Iterator[Hosts]:
        with running_hosts() as made:
            made.ready("a", "b")
            yield made

    @pytest.fixture
    def a(self, hosts: Hosts) -> Iterator[coord.Coordinator]:
        wait_voters(hosts.handles[0], "ab")
        yield hosts.handles[0]
        while len(hosts.handles) > 2:
            hosts.handles.pop().stop(60)
        shutil.rmtree(hosts.directory / "c")

    @pytest.mark.usefixtures("no_linger")
    def test_only_the_last_process_leaves(self, hosts: Hosts, a: coord.Client) -> None:
        runner, other = hosts.ready("c", "c")
        wait_voters(a, "abc")
        before = hosts.incarnation("c")
        runner.stop()
        until(lambda: other.home == "c" and not other.health().why_not_ready())
        assert (hosts.incarnation("c"), members(other)["c"]) == (before, True)
        other.stop(60)
        wait_voters(a, "ab")
        assert presence.was_removed(str(hosts.directory / "c"))
        other.start(60)
        wait_voters(a, "abc")

    def test_processes_that_stop_together_leave_once(self, hosts: Hosts, a: coord.Client) -> None:
        workers = hosts.ready(*"cccc")
        wait_voters(a, "abc")
        before = hosts.incarnation("c")
        threads = [threading.Thread(target=worker.stop, args=(60,)) for worker in workers]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert presence.was_removed(str(hosts.directory / "c"))
        assert hosts.incarnation("c") == before
        wait_voters(a, "ab")

    @pytest.mark.parametrize("mode", ["thread", "process"])
    @pytest.mark.usefixtures("no_linger")
    def test_the_last_process_starts_the_member_in_order_to_leave(
        self, hosts: Hosts, a: coord.Client, monkeypatch: pytest.MonkeyPatch, mode: str
    ) -> None:
        (runner,) = hosts.ready("c")
        (last,) = hosts.ready("c", mode=mode)
        wait_voters(a, "abc")
        attempt = elastic_host.ElasticHost._attempt

        def only_while_stopping(host: elastic_host.ElasticHost, *arguments: Any) -> bool:
            return host._client_stopped and attempt(host, *arguments)

        monkeypatch.setattr(elastic_host.ElasticHost, "_attempt", only_while_stopping)
        runner.stop()
        assert presence.has_member(str(hosts.directory / "c"))
        last.stop(60)
        assert presence.was_removed(str(hosts.directory / "c"))
        wait_voters(a, "ab")

    def test_sigterm_leaves_the_group_at_interpreter_exit(self, hosts: Hosts, a: coord.Client) -> None:
        program = SCRIPT.format(arguments=hosts.arguments("c"), options=OPTIONS)
        environment = python_environment(hosts.directory)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen([sys.executable, "-c", program], **pipes, env=environment) as process:
            # The member can become a voter before `open` returns, and an interrupted start has no time to leave here.
            assert process.stdout.readline().strip() == b"opened"
            wait_voters(a, "abc")
            process.terminate()
            assert process.wait(90) == 143
        wait_voters(a, "ab")
