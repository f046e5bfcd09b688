"""Serves a member's workers through a port file, on a system without Unix sockets."""

import os
import socket
from collections.abc import Callable
from contextlib import ExitStack

import zmq

from coord.transports import routes
from coord.transports.address import endpoint_of
from coord.transports.base import Arrival
from coord.transports.contexts import new_context, terminate
from coord.transports.curve import Authenticator
from coord.transports.incoming import IncomingConnections
from coord.transports.router import Router

#: Starts each worker's route. It is random, because the peers of a ROUTER without keys choose their own routes.
PREFIX = b"w" + os.urandom(16)

type MakeRouter = Callable[
    [zmq.Context[zmq.Socket[bytes]], Authenticator, ExitStack], tuple[Router, IncomingConnections]
]


class WorkerPort:
    """A second ROUTER, which admits only the key in the port file. `cleanup` closes it."""

    def __init__(self, auth: Authenticator, make_router: MakeRouter, cleanup: ExitStack) -> None:
        # A context has only one ZAP handler, and the member's handler admits other keys.
        context = new_context()
        cleanup.callback(terminate, context)
        self._router, self._incoming = make_router(context, auth, cleanup)
        self._auth = auth

    def use(self, listener: socket.socket) -> None:
        self._router.bind(endpoint_of(*listener.getsockname()), listener=listener)

    def run_checks(self, now: float) -> bool:
        """Do the work that is due before sleeping. Return True if the caller must not sleep."""
        if now >= self._incoming.due:
            self._incoming.run_checks(now, self._router.messages_wait, 0)
        return self._auth.run_checks(now) or self._router.readable

    def receive(self, limit: int) -> list[Arrival]:
        arrived = self._router.receive(limit) if self._router.readable and limit else []
        return [(PREFIX + route, frame) for route, frame in arrived]

    def reply(self, route: bytes, frame: bytes) -> bool:
        return self._router.reply(route.removeprefix(PREFIX), frame)

    def is_open(self, route: bytes) -> bool:
        connection = routes.connection_in(route.removeprefix(PREFIX)) if route.startswith(PREFIX) else None
        return connection is not None and self._incoming.is_open(*connection[1:])
