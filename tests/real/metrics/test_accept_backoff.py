"""The metrics server backs off, instead of spinning, while accept() fails for lack of file descriptors."""

import errno
import socket
import time
from contextlib import closing
from http.client import HTTPConnection

from prometheus_client import CollectorRegistry

import coord
from support.ports import free_port
from support.waiting import MAX_WAIT


def test_the_server_waits_between_attempts_and_then_answers(tmp_path, monkeypatch):
    port = free_port()
    attempts = []
    real_accept = socket.socket.accept

    def accept(listener):
        if listener.getsockname() == ("127.0.0.1", port) and len(attempts) < 3:
            attempts.append(time.monotonic())
            raise OSError(errno.EMFILE, "Too many open files")
        return real_accept(listener)

    monkeypatch.setattr(socket.socket, "accept", accept)
    with (
        coord.Node(data_dir=tmp_path / "data", registry=CollectorRegistry(), metrics=f"127.0.0.1:{port}"),
        closing(HTTPConnection("127.0.0.1", port, timeout=MAX_WAIT)) as connection,
    ):
        connection.request("GET", "/session.json")
        with connection.getresponse() as response:
            assert response.status == 200
    assert attempts[-1] - attempts[0] >= 0.1
