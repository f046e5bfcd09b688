"""The notifications that systemd receives while the group is unusable, and after failures to send them."""

import socket
from contextlib import closing
from unittest import mock

import pytest

import coord
from coord._coordinator.health import MemberHealth
from coord.contrib import systemd
from support.node_group import QUICK, STEADY
from support.waiting import MAX_WAIT, until


def listen(path):
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    listener.bind(str(path))
    listener.settimeout(MAX_WAIT)
    return closing(listener)


def receive(listener):
    return listener.recv(4096).decode().splitlines()


@pytest.fixture
def path(directory, monkeypatch):
    monkeypatch.setenv("NOTIFY_SOCKET", str(directory / "notify"))
    monkeypatch.delenv("WATCHDOG_USEC", raising=False)
    monkeypatch.setattr(systemd, "_PAUSE", 0.01)
    return directory / "notify"


@pytest.fixture
def reason():
    """Return the mock of a member's `Health.why_not_ready`, whose result is why the member is not ready."""
    with mock.patch.object(MemberHealth, "why_not_ready", return_value="") as ready:
        yield ready


@pytest.fixture
def node(path, reason):
    with coord.Node("a", options=STEADY, registry=None) as node:
        until(lambda: not node.health().why_not_raft_leader(), "the member leads")
        yield node


def test_a_member_is_not_ready_until_it_has_a_quorum(path, directory):
    peers = {name: f"ipc://{directory}/{name}" for name in "ab"}
    a, b = (
        coord.Node(name, bind=peers[name], peers=peers, data_dir=None, options=QUICK, registry=None) for name in "ab"
    )
    with listen(path) as listener, a:
        systemd.notify(a)
        (line,) = receive(listener)
        assert line.startswith("STATUS=a: ")
        with b:
            while "READY=1" not in (lines := receive(listener)):
                pass
    assert lines[1] in ("STATUS=a: leads its group", "STATUS=a: follows its Raft leader")


def test_each_reason_is_only_a_status_and_ready_is_sent_once(path, reason, node):
    reason.return_value = "has no leader"
    with listen(path) as listener:
        systemd.notify(node)
        assert receive(listener) == ["STATUS=a: has no leader"]
        for reason.return_value, expected in [
            ("is catching up", ["STATUS=a: is catching up"]),
            ("", ["READY=1", "STATUS=a: leads its group"]),
            ("has no leader", ["STATUS=a: has no leader"]),
            ("", ["STATUS=a: leads its group"]),
        ]:
            assert receive(listener) == expected


@pytest.mark.parametrize("value", ["soon", "-1", "²"])
def test_an_invalid_watchdog_timeout_disables_only_the_pings(path, node, monkeypatch, value):
    monkeypatch.setenv("WATCHDOG_USEC", value)
    with listen(path) as listener:
        systemd.notify(node)
        assert receive(listener) == ["READY=1", "STATUS=a: leads its group"]


def test_each_outage_of_the_socket_is_logged_and_the_pings_continue(path, node, monkeypatch, caplog):
    monkeypatch.setenv("WATCHDOG_USEC", "20000")
    systemd.notify(node)
    for _ in range(2):
        until(lambda: "cannot send" in caplog.text, "the failure is logged")
        caplog.clear()
        with listen(path) as listener:
            while receive(listener) != ["WATCHDOG=1"]:
                pass
        path.unlink()
