"""The notifications that `coord.contrib.systemd` sends, received on a socket like systemd's."""

from __future__ import annotations

import os
import socket
from pathlib import Path

import pytest

import coord
from coord.contrib import systemd
from support.waiting import MAX_WAIT

pytestmark = pytest.mark.newest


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
            assert receive(listener) == ["READY=1", "STATUS=a: leads its group", "WATCHDOG=1"]
            assert receive(listener) == ["WATCHDOG=1"]
            assert receive(listener) == ["WATCHDOG=1"]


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
