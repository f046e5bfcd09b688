"""A Unix socket whose backlog is full has a live listener, although macOS refuses the connection."""

import errno
import socket
import tempfile
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from coord.transports import probe
from coord.transports.address import Target
from coord.transports.ipc import SocketFile

pytestmark = [pytest.mark.ported, pytest.mark.posix]


@pytest.fixture
def listener(monkeypatch):
    """A listener with a full backlog, which is reported as on macOS."""
    connect_ex = socket.socket.connect_ex

    def connect_as_on_macos(self, address):
        code = connect_ex(self, address)
        return errno.ECONNREFUSED if code == errno.EAGAIN else code

    monkeypatch.setattr(socket.socket, "connect_ex", connect_as_on_macos)
    monkeypatch.setattr(probe, "sys", SimpleNamespace(platform="darwin"), raising=False)
    with ExitStack() as stack:
        path = stack.enter_context(tempfile.TemporaryDirectory()) + "/socket"
        listener = stack.enter_context(socket.create_server(path, family=socket.AF_UNIX, backlog=1))
        for _ in range(10):
            waiting = stack.enter_context(socket.socket(socket.AF_UNIX))
            waiting.setblocking(False)
            code = waiting.connect_ex(path)
        assert code == errno.ECONNREFUSED
        yield listener


def test_a_probe_reports_a_refusal_only_after_the_listener_has_closed(listener):
    target = Target("", socket.AF_UNIX, listener.getsockname())
    assert probe.Probe(target).verdict == probe.NO_EVIDENCE
    listener.close()
    assert probe.Probe(target).verdict == probe.REFUSED


def test_the_socket_is_replaced_only_after_the_listener_has_closed(listener):
    file = SocketFile(listener.getsockname())
    with pytest.raises(OSError, match="in use"):
        file.listen(private=True).close()
    listener.close()
    file.listen(private=True).close()
