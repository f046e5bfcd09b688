"""Polling with `select`, as on Windows, and the other socket calls that differ between systems."""

import errno
import socket
import threading
from contextlib import closing
from unittest import mock

import pytest

from coord._platform.polling import READABLE, SELECT_MAX, WRITABLE, SelectPoll
from coord._platform.sockets import listen_on_port
from coord.errors import ConfigurationError
from coord.metrics.siblings import SiblingSource
from coord.transports import poller
from coord.transports.zeromq import ZeroMQTransport
from support.waiting import MAX_WAIT, until

pytestmark = pytest.mark.ported


def test_select_reports_ready_and_closed_sockets():
    poll = SelectPoll()
    assert poll.poll(0) == []
    one, other = socket.socketpair()
    with one, other:
        fd = one.fileno()
        poll.register(fd, WRITABLE)
        assert poll.poll(None) == [(fd, WRITABLE)]
        poll.modify(fd, READABLE)
        assert poll.poll(1) == []
        other.send(b"x")
        assert poll.poll(MAX_WAIT * 1000) == [(fd, READABLE)]
    assert poll.poll(0) == [(fd, READABLE)]


def test_too_many_sockets_fail_at_registration():
    poll = SelectPoll()
    for fd in range(SELECT_MAX):
        poll.register(fd, READABLE)
    poll.modify(0, WRITABLE)
    with pytest.raises(OSError, match="512 sockets"):
        poll.register(SELECT_MAX, READABLE)


def test_a_socket_pair_wakes_the_poller(monkeypatch):
    monkeypatch.setattr(poller, "CAN_POLL_PIPES", False)
    with closing(poller.Poller()) as sleeper:
        thread = threading.Thread(target=sleeper.poll, args=(10 * MAX_WAIT,), daemon=True)
        thread.start()
        until(lambda: sleeper._parked, "the sleep")
        sleeper.wake()
        thread.join(MAX_WAIT)
        assert not thread.is_alive()


def test_a_port_has_only_one_listener():
    with listen_on_port(socket.AF_INET, ("127.0.0.1", 0)) as listener:
        host, port = listener.getsockname()
        with pytest.raises(OSError, match=str(errno.EADDRINUSE)):
            listen_on_port(socket.AF_INET, (host, port))
        with pytest.raises(ConfigurationError, match="another process listens"):
            ZeroMQTransport(f"tcp://{host}:{port}").start()


def test_siblings_share_metrics(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    with closing(SiblingSource("group", "writer", dict, "port")) as writer:
        writer.start()
        reader = SiblingSource("group", "reader", dict, "port")
        until(lambda: [sibling.name for sibling in reader.siblings()] == ["writer"], "the other's metrics")


def test_siblings_share_metrics_while_the_application_mocks_open(tmp_path, monkeypatch):
    with mock.patch("builtins.open", mock.mock_open()) as mocked:
        test_siblings_share_metrics(tmp_path, monkeypatch)
    mocked.assert_not_called()
