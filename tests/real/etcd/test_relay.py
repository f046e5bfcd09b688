"""The proxy through which the other tests inject network faults."""

import socket
from contextlib import closing
from multiprocessing.connection import wait

from support.etcd_servers import Relay
from support.waiting import MAX_WAIT


def test_a_cut_connection_delivers_nothing_while_the_relay_heals(monkeypatch):
    def respond_before_the_reset():
        monkeypatch.undo()
        server.sendall(b"late response")
        wait([client], timeout=0.2)  # gives a faulty relay time to forward it
        relay.reset()

    with socket.create_server(("127.0.0.1", 0)) as listener, closing(Relay(listener.getsockname()[1])) as relay:
        listener.settimeout(MAX_WAIT)
        with socket.create_connection(("127.0.0.1", relay.port), MAX_WAIT) as client, listener.accept()[0] as server:
            relay.cut()
            monkeypatch.setattr(relay, "reset", respond_before_the_reset)
            relay.heal()
            assert client.recv(100) == b""
