"""The proxy through which the other tests inject network faults."""

import socket
from contextlib import closing
from queue import SimpleQueue

from support.etcd_servers import Relay
from support.waiting import MAX_WAIT


def test_a_cut_connection_delivers_nothing_while_the_relay_heals(monkeypatch):
    def record(*arguments):
        piece = forward(*arguments)
        forwarded.put(piece)
        return piece

    def respond_before_the_first_reset():
        monkeypatch.undo()
        server.sendall(b"late response")
        assert forwarded.get(timeout=MAX_WAIT) == b""
        relay.reset()

    forwarded = SimpleQueue()
    with socket.create_server(("127.0.0.1", 0)) as listener, closing(Relay(listener.getsockname()[1])) as relay:
        listener.settimeout(MAX_WAIT)
        forward = relay._forward
        relay._forward = record
        with socket.create_connection(("127.0.0.1", relay.port), MAX_WAIT) as client, listener.accept()[0] as server:
            relay.cut()
            monkeypatch.setattr(relay, "reset", respond_before_the_first_reset)
            relay.heal()
            assert client.recv(100) == b""
