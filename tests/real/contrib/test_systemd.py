"""The notifications that `coord.contrib.systemd` sends, received on a socket like systemd's."""

import os
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack
from pathlib import Path
from unittest import mock

import pytest

import coord
from coord._coordinator.health import WorkerHealth
from coord.contrib import systemd
from support.harness import STORES, Harness
from support.node_group import STEADY
from support.pages import blocks, read, shell_variables
from support.waiting import MAX_WAIT, until

#: The page's program, which runs until the test closes its input.
DAEMON = "\n".join([*blocks(read("health-checks")), "import sys; sys.stdin.read()"])


def receive(listener: socket.socket) -> list[str]:
    return listener.recv(4096).decode().splitlines()


@pytest.mark.parametrize("kind", ["path", "abstract"])
def test_ready_is_followed_by_watchdog_pings(kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    address = str(tmp_path / "notify") if kind == "path" else f"@coord-test-{os.getpid()}"
    monkeypatch.setenv("NOTIFY_SOCKET", address)
    monkeypatch.setenv("WATCHDOG_USEC", "20000")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(address.replace("@", "\0"))
        listener.settimeout(MAX_WAIT)
        node = coord.Node("a", registry=None)
        systemd.notify(node)
        with node:
            while (lines := receive(listener)) == ["WATCHDOG=1"]:
                pass
            assert lines == ["READY=1", "STATUS=a: leads its group"]
            assert receive(listener) == ["WATCHDOG=1"]
            assert receive(listener) == ["WATCHDOG=1"]


def test_the_documented_snippets_report_readiness(directory: Path) -> None:
    with ExitStack() as running:
        for role in "first", "standby":
            listener = running.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
            listener.bind(str(directory / role))
            listener.settimeout(MAX_WAIT)
            variables = shell_variables(directory) | {"NOTIFY_SOCKET": str(directory / role)}
            command = sys.executable, "-c", DAEMON
            running.enter_context(subprocess.Popen(command, cwd=directory, env=variables, stdin=subprocess.PIPE))
            while "READY=1" not in (lines := receive(listener)):
                assert "thread of coord" not in lines[0]


def test_only_a_hanging_background_thread_stops_the_watchdog_pings(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(directory / "notify"))
    monkeypatch.setenv("WATCHDOG_USEC", "200000")
    hanging = threading.Event()
    released = threading.Event()
    # The readiness check waits, as it does for a paused member.
    monkeypatch.setattr(WorkerHealth, "why_not_ready", lambda health: released.wait() and "")
    with ExitStack() as running:
        listener = running.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        listener.bind(str(directory / "notify"))
        listener.settimeout(MAX_WAIT)
        here = running.enter_context(coord.from_env(data_dir=directory / "shared", options=STEADY, registry=None))
        running.callback(released.set)
        systemd.notify(here)
        assert [receive(listener) for _ in range(3)] == [["WATCHDOG=1"]] * 3

        here._caller.running_loop().post(lambda: (hanging.set(), released.wait()))
        assert hanging.wait(MAX_WAIT)
        listener.settimeout(0.3)
        with pytest.raises(TimeoutError):  # noqa: PT012 (earlier pings may still be queued)
            for _ in range(1000):
                receive(listener)


def test_without_a_watchdog_only_changes_are_sent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    monkeypatch.setenv("WATCHDOG_USEC", "20000")
    monkeypatch.setenv("WATCHDOG_PID", str(os.getppid()))  # the watchdog is for another process
    monkeypatch.setattr(systemd, "_PAUSE", 0.01)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(tmp_path / "notify"))
        listener.settimeout(MAX_WAIT)
        with coord.Node("a", registry=None) as node:
            systemd.notify(node)
            assert receive(listener) == ["READY=1", "STATUS=a: leads its group"]
            counters = node._caller.running_loop().engine.counters
            before = counters.iterations
            while counters.iterations < before + 10:
                node.config["k"] = counters.iterations
            listener.setblocking(False)
            with pytest.raises(BlockingIOError):
                listener.recv(1)


def test_a_missing_notify_socket_is_ignored_and_an_invalid_one_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    systemd.notify(coord.Node("a", registry=None))
    monkeypatch.setenv("NOTIFY_SOCKET", "tcp://10.0.0.1")
    with pytest.raises(coord.ConfigurationError, match="NOTIFY_SOCKET"):
        systemd.notify(coord.Node("a", registry=None))


def test_a_socket_without_a_listener_does_not_affect_the_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "nobody"))
    monkeypatch.setattr(systemd, "_PAUSE", 0.0)
    with coord.Node("a", registry=None) as node:
        systemd.notify(node)
        node.config["k"] = 1
        assert node.config["k"] == 1


def test_a_failed_notification_is_sent_again_and_logged_once(
    directory: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(directory / "notify"))
    monkeypatch.setattr(systemd, "_PAUSE", 0.01)
    with (
        coord.from_env(data_dir=directory / "shared", options=STEADY, registry=None) as here,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener,
        mock.patch.object(WorkerHealth, "why_not_ready", return_value="") as check,
    ):
        until(lambda: not here.health().why_not_raft_leader(), "the member leads")
        systemd.notify(here)
        until(lambda: check.call_count > 3 and "cannot send" in caplog.text, "several attempts have failed")
        listener.bind(str(directory / "notify"))
        listener.settimeout(MAX_WAIT)
        assert receive(listener) == ["READY=1", f"STATUS={here.name}: leads its group"]
        assert caplog.text.count("cannot send") == 1


@pytest.mark.parametrize("store", STORES)
def test_the_status_on_a_store_mentions_no_leader(store: str, harness: Harness) -> None:
    if store == "postgresql":
        pytest.importorskip("psycopg")
    (host,) = harness.deploy(store)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(host.directory / "notify"))
        listener.settimeout(MAX_WAIT)
        host.start("-c", DAEMON, NOTIFY_SOCKET=host.directory / "notify")
        while "READY=1" not in (lines := receive(listener)):
            pass
    assert lines[1].endswith(": is connected to its group")
