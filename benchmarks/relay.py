"""A TCP relay that delays all data, to put a slow network between the members of any system.

`python -m benchmarks.relay SECONDS LISTEN:TARGET...` forwards each loopback port LISTEN to the loopback port TARGET,
and delays each direction by SECONDS. It runs until it is killed. Unlike netem, it needs no privileges.
"""

import contextlib
import select
import socket
import sys
import time
from collections import deque


class Relay:
    def __init__(self, delay: float, routes: dict[int, int]) -> None:
        self._delay = delay
        self._targets = {socket.create_server(("127.0.0.1", port)): target for port, target in routes.items()}
        #: For each socket that is still being read, the socket that its data goes to.
        self._destinations: dict[socket.socket, socket.socket] = {}
        #: Due time, destination and data. The delay is constant, so the first item is always due first.
        self._pending: deque[tuple[float, socket.socket, bytes]] = deque()

    def run(self) -> None:
        while True:
            timeout = max(0.0, self._pending[0][0] - time.monotonic()) if self._pending else None
            # poll and epoll would round the timeout up to a whole millisecond.
            for source in select.select([*self._targets, *self._destinations], [], [], timeout)[0]:
                if source in self._targets:
                    self._accept(source)
                else:
                    self._receive(source)
            self._send_due()

    def _accept(self, listener: socket.socket) -> None:
        near, _ = listener.accept()
        try:
            far = socket.create_connection(("127.0.0.1", self._targets[listener]))
        except ConnectionError:
            near.close()
            return
        for end in (near, far):
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._destinations.update({near: far, far: near})

    def _receive(self, source: socket.socket) -> None:
        try:
            data = source.recv(65536)
        except ConnectionError:
            data = b""
        self._pending.append((time.monotonic() + self._delay, self._destinations[source], data))
        if not data:
            del self._destinations[source]

    def _send_due(self) -> None:
        while self._pending and self._pending[0][0] <= time.monotonic():
            _, destination, data = self._pending.popleft()
            # A broken connection is handled when it is read.
            with contextlib.suppress(OSError):
                if data:
                    destination.sendall(data)
                else:
                    destination.shutdown(socket.SHUT_WR)


if __name__ == "__main__":
    ports = (route.split(":") for route in sys.argv[2:])
    Relay(float(sys.argv[1]), {int(listen): int(target) for listen, target in ports}).run()
