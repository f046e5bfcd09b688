"""A TCP proxy for a database. It can delay traffic in either direction, and close its connections."""

from __future__ import annotations

import socket
import threading
from contextlib import suppress


class Proxy:
    def __init__(self, port):
        #: The port to which new connections are forwarded. None: they are closed.
        self.target = port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self._open = {"request": threading.Event(), "answer": threading.Event()}
        self._ends = []
        #: Something is being held back.
        self.holds = threading.Event()
        self.heal()
        threading.Thread(target=self._accept, daemon=True).start()

    def hold(self, way):
        self.holds.clear()
        self._open[way].clear()

    def heal(self):
        for gate in self._open.values():
            gate.set()

    def cut(self):
        """The client's side only: a request that is held back still reaches the database."""
        for end in self._ends:
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def close(self):
        with self._listener, suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self.cut()
        self.heal()

    def _accept(self):
        with suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=self._listener.accept()[:1], daemon=True).start()

    def _serve(self, near):
        self._ends.append(near)
        if (target := self.target) is None:
            near.close()
            return
        with near, suppress(OSError), socket.create_connection(("127.0.0.1", target)) as far:
            for end in (near, far):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            back = threading.Thread(target=self._pass, args=(far, near, "answer"), daemon=True)
            back.start()
            self._pass(near, far, "request")
            back.join()

    def _pass(self, source, sink, way):
        with suppress(OSError):
            while data := source.recv(1 << 16):
                if not self._open[way].is_set():
                    self.holds.set()
                    self._open[way].wait()
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_WR)
