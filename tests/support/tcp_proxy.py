"""A TCP proxy on loopback. Subclasses hold back, drop, change or record the data."""

import socket
import threading
from contextlib import suppress

from support.waiting import MAX_WAIT


class TcpProxy:
    """Forwards the connections to `port`, with one thread for each direction."""

    def __init__(self, target, port=0):
        #: The port to which new connections are forwarded. None: they are closed.
        self.target = target
        self._listener = socket.create_server(("127.0.0.1", port))
        self.port = self._listener.getsockname()[1]
        self._clients, self._threads, self._closed = [], [], False
        self._spawn(self._accept)

    def reset(self):
        """End the client's side of every connection. A request that is held back can still reach the target."""
        shut_down(*self._clients)

    def close(self):
        if not self._closed:
            self._closed = True
            socket.create_connection(("127.0.0.1", self.port)).close()  # wakes `accept`
            self._threads[0].join(MAX_WAIT)
            self._listener.close()
        self.reset()

    def _forward(self, piece, upward, request):
        """Return the bytes to send in place of `piece`. It may block.

        upward: the piece comes from the client.
        request: a buffer that both directions of the connection share.
        """
        return piece

    def _configure(self, far):
        """Set the options of the socket to the target, before it connects."""

    def _end(self, source, sink):
        """Handle the end of the data from `source`."""
        with suppress(OSError):
            sink.shutdown(socket.SHUT_WR)

    def _spawn(self, work, *arguments):
        thread = threading.Thread(target=work, args=arguments, daemon=True)
        thread.start()
        self._threads.append(thread)
        return thread

    def _accept(self):
        while True:
            near, _ = self._listener.accept()
            if self._closed:
                near.close()
                return
            self._clients.append(near)
            self._spawn(self._serve, near)

    def _serve(self, near):
        with near, suppress(OSError):
            if (target := self.target) is None:
                return
            with socket.socket() as far:
                self._configure(far)
                far.connect(("127.0.0.1", target))
                request = bytearray()
                back = self._spawn(self._pass, far, near, False, request)
                self._pass(near, far, True, request)
                back.join()

    def _pass(self, source, sink, upward, request):
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while piece := source.recv(1 << 16):
                if piece := self._forward(piece, upward, request):
                    sink.sendall(piece)
        self._end(source, sink)


def shut_down(*sockets):
    for one in sockets:
        with suppress(OSError):
            one.shutdown(socket.SHUT_RDWR)
