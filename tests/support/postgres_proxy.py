"""A TCP proxy for a database. It can delay traffic in either direction, and close its connections."""

import threading

from support.tcp_proxy import TcpProxy


class Proxy(TcpProxy):
    def __init__(self, port):
        self._open = {"request": threading.Event(), "answer": threading.Event()}
        #: Set while the proxy holds data back.
        self.holds = threading.Event()
        self.heal()
        super().__init__(port)

    def hold(self, way):
        self.holds.clear()
        self._open[way].clear()

    def heal(self):
        for gate in self._open.values():
            gate.set()

    def close(self):
        super().close()
        self.heal()

    def _forward(self, piece, upward, request):
        gate = self._open["request" if upward else "answer"]
        if not gate.is_set():
            self.holds.set()
            gate.wait()
        return piece
