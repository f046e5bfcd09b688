"""`mode="process"`: the member runs in a helper process."""

import os
import signal
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest import mock

import pytest
from prometheus_client import CollectorRegistry

import coord
from coord._backends import host_moves
from coord._backends.helper import Helper, from_row, to_row
from coord._backends.host_member import HostMember
from coord._backends.member_config import MemberConfig
from coord._consensus.security.keys import Keys
from coord._consensus.wire.client_messages import DRAIN
from coord._host.processes import open_process, this_process
from coord._member.clients.queries import QueryService
from coord._platform import gil, spawn
from real.opening.fixtures import Opener
from real.opening.harness import SMALL, ManyProcesses
from real.opening.helper_processes import gone, serves_while_the_gil_is_held
from support.command_line import Process
from support.waiting import MAX_WAIT, until


def helper_of(one: coord.Client) -> int:
    """Return the pid of the helper process."""
    member = one._backend._host.member
    assert isinstance(member, Helper) and member._process is not None
    return member._process.pid


def test_the_helper_serves_and_exits_with_its_handle(opened: Opener) -> None:
    one = opened("a", mode="process")
    pid = helper_of(one)
    assert pid != os.getpid()
    one.config["k"] = 1
    with one.lock("l") as hold:
        assert hold.held()
    assert one.status().name.startswith("a-") and one.status().leader == "a"
    one.stop()
    assert gone(pid)
    again = opened("a", mode="process")
    assert again.config["k"] == 1


def test_startup_errors_are_raised_in_the_application(opened: Opener) -> None:
    opened("a", mode="process").stop()
    with pytest.raises(coord.IdentityError, match="belongs to member 'a', not 'b'"):
        opened("b", mode="process")
    with pytest.raises(coord.ConfigurationError, match="mode='fiber'"):
        opened("a", mode="fiber")


def test_a_dead_helper_is_restarted(opened: Opener) -> None:
    one = opened("a", mode="process")
    hold = one.lock("l").acquire()
    assert hold is not None
    one.config["k"] = 1
    pid = helper_of(one)
    os.kill(pid, signal.SIGKILL)
    one.config["k"] = 2
    assert hold.held(), "the lock belongs to the application, and must outlive the helper"
    # The new helper serves requests shortly before the application records that it is running.
    until(lambda: one._backend._host.member is not None, "another helper")
    assert helper_of(one) != pid


@contextmanager
def computing() -> Iterator[None]:
    over = threading.Event()

    def compute() -> None:
        while not over.is_set():
            sum(range(1000))

    thread = threading.Thread(target=compute)
    thread.start()
    try:
        # On a busy machine, this process may get only a small share of a core.
        with mock.patch.object(gil, "_SHARE", 0.0):
            yield
    finally:
        over.set()
        thread.join()


def test_the_member_moves_out_of_a_busy_process(opened: Opener, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host_moves, "_CHECK_SECONDS", 0.05)
    monkeypatch.setattr(spawn, "why_noticeable", lambda: "")  # other tests may have left child processes
    one, other = opened("a"), opened("a")
    assert isinstance(one._backend._host.member, HostMember), "the member must start on a thread"
    hold = one.lock("l").acquire()
    assert hold is not None
    one.config["k"] = 1
    with computing():
        until(lambda: any(isinstance(each._backend._host.member, Helper) for each in (one, other)), "the move")
        other.config["k"] = 2
        assert one.config.get("k", linearizable=True) == 2
        assert hold.held(), "the move lost the lock"
    one.stop()
    assert other.lock("l").acquire() is not None
    assert other.config["k"] == 2


def test_register_writes_keep_their_outcomes_while_the_member_moves(opened, monkeypatch):
    is_busy = threading.Event()
    monkeypatch.setattr(gil.ContentionDetector, "is_contended", lambda detector: is_busy.is_set())
    monkeypatch.setattr(host_moves, "_CHECK_SECONDS", 0.01)
    monkeypatch.setattr("coord._backends.host._MOVE_SECONDS", MAX_WAIT)
    monkeypatch.setattr(spawn, "why_noticeable", lambda: "")
    one = opened("a")
    has_moved = threading.Event()

    def count(key: str) -> None:
        expected = 0
        while not has_moved.is_set():
            expected += 1
            assert one.register(key).increment() == expected
            is_busy.set()

    with ThreadPoolExecutor(4) as threads:
        results = threads.map(count, "abcd")
        try:
            until(lambda: isinstance(one._backend._host.member, Helper), "the move")
        finally:
            has_moved.set()
        list(results)


@pytest.mark.parametrize("mode", ["thread", pytest.param("process", marks=pytest.mark.slow)])
def test_register_writes_keep_their_outcomes_while_the_owner_stops(opened, monkeypatch, mode):
    monkeypatch.setattr("coord._backends.host_member._CLIENTS_SECONDS", MAX_WAIT)
    owner = opened("a", mode=mode)
    other = opened("a", mode="thread")
    counts = dict.fromkeys("abcd", 0)
    has_stopped = threading.Event()

    def count(key: str) -> None:
        while not has_stopped.is_set():
            assert other.register(key).increment() == counts[key] + 1
            counts[key] += 1

    with ThreadPoolExecutor(4) as threads:
        results = threads.map(count, counts)
        try:
            until(lambda: all(counts.values()), "the first writes")
            owner.stop(MAX_WAIT)
        finally:
            has_stopped.set()
        list(results)


@pytest.mark.parametrize(("has_written", "timeout"), [(False, 10 * MAX_WAIT), (True, 0.5)])
def test_a_silent_worker_does_not_hold_up_the_owners_stop(opened, monkeypatch, has_written, timeout):
    def ignore_confirmation(queries, client, message):
        if message.number != DRAIN:
            handle(queries, client, message)

    handle = QueryService.handle
    monkeypatch.setattr(QueryService, "handle", ignore_confirmation)
    monkeypatch.setattr("coord._backends.host_member._CLIENTS_SECONDS", 10 * MAX_WAIT)
    owner = opened("a", mode="thread")
    other = opened("a", mode="thread")
    if has_written:
        other.register("r").increment()
    stopping = threading.Thread(target=owner.stop, args=(timeout,), daemon=True)
    stopping.start()
    stopping.join(MAX_WAIT)
    assert not stopping.is_alive()


def test_the_member_moves_only_after_a_running_command_has_ended(opened, monkeypatch, caplog):
    monkeypatch.setattr(host_moves, "_CHECK_SECONDS", 0.05)
    monkeypatch.setattr(spawn, "why_noticeable", lambda: "")
    one = opened("a")
    host, data_dir = one._backend._host, one._backend.config.data_dir
    one.config["k"] = 1
    command = Process("watch", "k", "-d", data_dir)
    try:
        command.wait_for("1")
        with computing():
            until(lambda: "running coord command" in caplog.text or isinstance(host.member, Helper), "a decision")
            assert isinstance(host.member, HostMember)
            command.end()
            one.config["k"] = 2
            until(lambda: isinstance(host.member, Helper), "the move")
    finally:
        command.end()


def test_the_member_stays_on_its_thread_if_no_helper_can_start(
    opened: Opener, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(host_moves, "_CHECK_SECONDS", 0.05)
    monkeypatch.setattr(spawn, "_interpreter", lambda: "/nowhere/python")
    monkeypatch.setattr(spawn, "why_noticeable", lambda: "")
    one = opened("a")
    with computing():
        until(lambda: "stays on its thread: the new interpreter could not load" in caplog.text, "the warning")
        one.config["k"] = 1
    assert isinstance(one._backend._host.member, HostMember)


def test_a_loaded_helper_exits_if_the_member_can_no_longer_move(tmp_path, monkeypatch):
    monkeypatch.setattr(spawn, "why_noticeable", lambda: "")
    monkeypatch.setattr(gil.ContentionDetector, "is_contended", lambda detector: True)
    helper = Helper("a", f"ipc://{tmp_path}/attach", MemberConfig(name="a", data_dir=str(tmp_path), registry=None))
    member = mock.Mock(**{"obstacle_to_move.side_effect": ["", "a command has started"]})
    try:
        assert host_moves.Mover(lambda: helper).await_move(member, MAX_WAIT) is None
        until(lambda: gone(helper._process.pid), "the helper's exit")
    finally:
        helper.stop()


def test_an_unused_helper_exits(opened: Opener, monkeypatch: pytest.MonkeyPatch) -> None:
    """The data directory is lost while the member moves."""
    host = opened("a")._backend._host
    helper = host._mover.make_helper()
    helper.load(60.0)
    monkeypatch.setattr(host, "_check_directory_lost", lambda: True)
    host._try(helper)
    assert helper._over.is_set()


def test_no_helper_is_started_if_the_member_already_runs(opened: Opener, monkeypatch: pytest.MonkeyPatch) -> None:
    opened("a", mode="process").config["k"] = 1
    monkeypatch.setattr(Helper, "load", None)
    assert opened("a", mode="process").config["k"] == 1


def test_the_helper_starts_if_sys_executable_is_not_python(opened: Opener, monkeypatch: pytest.MonkeyPatch) -> None:
    """uWSGI sets `sys.executable` to its own binary."""
    monkeypatch.setattr(sys, "executable", "/usr/bin/uwsgi")
    assert opened("a", mode="process").config.get("x") is None


def test_a_node_in_process_mode(directory: Path) -> None:
    """`coord.Node(mode="process")` behaves like any other node, metrics included."""
    registry = CollectorRegistry()
    with coord.Node(
        "a", data_dir=directory / "a", options=coord.Options(**SMALL), mode="process", registry=registry
    ) as node:
        node.config["k"] = 1
        assert node.config["k"] == 1
        status = node.status()
        assert (node.name, status.name, status.role, status.leader) == ("a", "a", "leader", "a")
        labels = {"group": "coord", "node": "a"}
        assert registry.get_sample_value("coord_raft_is_leader", labels) == 1
        value = partial(registry.get_sample_value, labels=labels)
        until(lambda: value("coord_raft_applied_index") == node.status().applied_index, "the helper has reported")
        until(lambda: value("coord_raft_entries_applied_total") and value("coord_loop_lag_seconds_count"), "counters")
    assert registry.get_sample_value("coord_up", labels) is None
    with pytest.raises(coord.ConfigurationError, match="data_dir"):
        coord.Node("a", mode="process")


@pytest.mark.parametrize("how", [signal.SIGKILL, pytest.param(signal.SIGTERM, marks=pytest.mark.slow)])
def test_the_helper_exits_when_its_worker_is_killed(directory: Path, how: signal.Signals) -> None:
    with ManyProcesses(directory / "host", SMALL, mode="process") as host:
        first, second = host.start(2)
        member, other = (first, second) if first.call("runs") else (second, first)
        member.call("put", key="k", value=1)
        pid = int((host.data / "LOCK").read_text())
        assert pid != member.pid
        member.kill(how)
        until(lambda: gone(pid), "the helper exits")
        other.call("put", key="k", value=2)
        until(lambda: other.call("runs"), "the other worker runs the member")


def test_the_member_serves_while_the_application_holds_the_gil(opened: Opener, directory: Path) -> None:
    """The same loop sends the heartbeats, so a busy application causes no election."""
    one = opened("a", mode="process")
    assert serves_while_the_gil_is_held(directory / "data")
    assert one.config.get("from outside", linearizable=True)


def test_the_member_config_survives_serialization(tmp_path: Path) -> None:
    keys = Keys("11" * 32, members={"a": "22" * 32})
    arguments = {
        "name": "a",
        "peers": {"a": "tcp://127.0.0.1:7400"},
        "options": coord.Options(heartbeat=0.2),
        "keys": keys,
        "bind": None,
        "registry": object(),
    }
    config = MemberConfig(**arguments)
    decoded = from_row(to_row(config))
    assert decoded.keys.to_row() == keys.to_row()
    assert replace(decoded, keys=keys) == replace(config, registry=None)


@pytest.mark.skipif(not hasattr(os, "pidfd_open"), reason="platform: needs os.pidfd_open")
def test_this_process_can_be_opened() -> None:
    own = this_process()
    assert own is not None
    os.close(open_process(own))
