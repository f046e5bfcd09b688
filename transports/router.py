"""Wraps a member's ROUTER socket and protects it against floods. The socket receives frames and sends replies.

One libzmq weakness remains. Tiny frames can arrive faster than they can be discarded, and each uses 64 bytes of memory.
Any process that can connect can exploit this, so without keys, only loopback and ipc addresses may be bound by default.
"""

import math
import socket
from collections.abc import Callable
from typing import Any

import zmq

from coord.transports import routes
from coord.transports.base import Arrival
from coord.transports.curve import Authenticator
from coord.transports.descriptor_limit import BIND, check_free_descriptors
from coord.transports.direct import DIRECT_MARKER
from coord.transports.incoming import IncomingConnections, source_of
from coord.transports.link import descriptor
from coord.transports.poller import Poller

#: The number of parts of malformed messages that one `receive` may discard, per requested frame.
PARTS_PER_FRAME = 4
#: One `receive` stops after this many bytes, so that large frames are not all in memory at the same time.
RECEIVE_BYTES = 16 << 20
#: A flood is assumed when input has exceeded the receive rate for FLOOD_AFTER seconds. To save memory, one `receive`
#: then takes FLOOD_SHARE frames per connection and discards the rest unread, up to FLOOD_FRAMES in total.
FLOOD_AFTER = 0.2
FLOOD_SHARE = 64
FLOOD_FRAMES = 8192
#: The reply queue limit per connection, in addition to the kernel's buffers. Further replies are dropped. All replies
#: of one loop iteration must fit. A peer that does not read also misses heartbeats, so their timeout bounds the wait.
REPLIES_QUEUED = 1024

_EVENTS, _POLLIN, _NOBLOCK = int(zmq.EVENTS), int(zmq.POLLIN), int(zmq.NOBLOCK)
_SEND_MORE, _RECEIVE_MORE = int(zmq.SNDMORE | zmq.NOBLOCK), int(zmq.RCVMORE)


class Router:
    """Wraps a ROUTER socket, which the transport creates and closes."""

    def __init__(
        self,
        router: zmq.Socket[bytes],
        incoming: IncomingConnections,
        auth: Authenticator,
        poller: Poller,
        *,
        max_frame_bytes: int,
        dropped: dict[str, int],
        clock: Callable[[], float],
    ) -> None:
        """Configure the socket. `dropped` counts discarded frames."""
        self._socket, self._incoming, self._auth = router, incoming, auth
        self._dropped, self._clock = dropped, clock
        # Bypass pyzmq's Python layer, which takes longer than the calls themselves.
        plain: Any = super(zmq.Socket, router)
        self._receive, self._get = plain.recv, plain.get
        #: The socket may have input. Its descriptor is edge-triggered, so this stays true until the socket is drained.
        self.readable = True
        #: The time since which input has exceeded the receive rate.
        self._behind_since = math.inf
        #: In the middle of a message with too many parts.
        self._discarding = False
        # Set no limit. At its limit, a connection stops reading. If the peer then disconnects, libzmq's heartbeat (at
        # least up to 4.3.5) finds a dead engine and aborts the process. Members and well-behaved clients limit their
        # own traffic: they wait for responses after a window of appends, a window of proposals, or one request. Other
        # traffic is dropped as fast as it can be read, and every connection gets a fair share.
        router.setsockopt(zmq.RCVHWM, 0)
        router.setsockopt(zmq.SNDHWM, REPLIES_QUEUED)
        # Otherwise a reply to a connection that is gone, or that does not read, would be dropped silently.
        router.setsockopt(zmq.ROUTER_MANDATORY, 1)
        router.setsockopt(zmq.MAXMSGSIZE, auth.frame_limit(max_frame_bytes))
        router.setsockopt(zmq.ROUTER_HANDOVER, 0)
        poller.watch(incoming.fd, incoming.read)
        poller.watch(descriptor(router), self._on_ready)

    def bind(self, endpoint: str, *, ipv6: bool = False, listener: socket.socket | None = None) -> str:
        """Listen on `endpoint`, and return the address that peers connect to. Raises OSError or zmq.ZMQError.

        listener: a socket that is already listening on the endpoint. libzmq takes ownership of it.
        """
        router = self._socket
        router.setsockopt(zmq.IPV6, int(ipv6))
        if listener is None:
            check_free_descriptors(BIND)
        router.setsockopt(zmq.USE_FD, -1 if listener is None else listener.detach())
        try:
            router.bind(endpoint)
        finally:
            router.setsockopt(zmq.USE_FD, -1)
        self._incoming.read()
        return router.getsockopt_string(zmq.LAST_ENDPOINT)

    def rebind(self, listener: socket.socket) -> None:
        """Replace the listening socket. libzmq closes the old socket's connections, and the peers reconnect."""
        endpoint = self._socket.getsockopt_string(zmq.LAST_ENDPOINT)
        self._incoming.forget_all()
        self._socket.unbind(endpoint)
        self.bind(endpoint, listener=listener)
        self.readable = True  # these calls may have cleared the descriptor's signal

    def receive(self, limit: int) -> list[Arrival]:
        """Return up to `limit` frames. Call this while `readable` is true."""
        frames: list[Arrival] = []
        if self._clock() - self._behind_since > FLOOD_AFTER:
            return self._receive_flood(limit)
        receive, get, auth, active = self._receive, self._get, self._auth, self._incoming.active
        size = 0
        try:
            for _ in range(limit * PARTS_PER_FRAME):
                if self._discarding:
                    self._discarding = receive(_NOBLOCK, False).more
                else:
                    route = receive(_NOBLOCK)  # libzmq's routing id, which does not say who sent this
                    # A `zmq.Frame` costs more than the copy, and is needed only to identify the connection.
                    if route in active and not auth.has_keys:
                        data, has_more = receive(_NOBLOCK), get(_RECEIVE_MORE)
                    else:
                        frame = receive(_NOBLOCK, False)
                        route, data, has_more = self._identify(route, frame), frame.bytes, frame.more
                    if has_more:
                        self._dropped["parts"] += 1
                        self._discarding = True
                    elif data != DIRECT_MARKER and auth.accepts(route, data):
                        frames.append((route, data))
                        size += len(data)
                        if len(frames) == limit or size >= RECEIVE_BYTES:
                            break
                # This is cheaper than catching Again, and does not release the GIL.
                if not self._discarding and not get(_EVENTS) & _POLLIN:
                    self._all_read()
                    return frames
        except zmq.Again:
            self._all_read()
            return frames
        if limit:
            self._behind_since = min(self._behind_since, self._clock())
        return frames

    def _identify(self, routing_id: bytes, frame: zmq.Frame) -> bytes:
        """Record that the connection which delivered `frame` is active, and return its route."""
        fd = self._incoming.active[routing_id] = source_of(frame)
        return routes.route_of(routing_id, frame, fd) if self._auth.has_keys else routing_id

    def _all_read(self) -> None:
        self.readable = False
        self._behind_since = math.inf

    def _receive_flood(self, limit: int) -> list[Arrival]:
        """Receive frames during a flood, with a quota for each connection. Discarded frames are not copied."""
        receive = self._receive
        frames: list[Arrival] = []
        taken: dict[bytes, int] = {}
        size = 0
        try:
            for _ in range(FLOOD_FRAMES):
                if self._discarding:
                    self._discarding = receive(_NOBLOCK, False).more
                    continue
                route, frame = receive(_NOBLOCK), receive(_NOBLOCK, False)
                number = taken[route] = taken.get(route, 0) + 1
                if number <= FLOOD_SHARE:
                    route = self._identify(route, frame)
                if frame.more:
                    self._dropped["parts"] += 1
                    self._discarding = True
                elif number > FLOOD_SHARE:
                    self._dropped["flood"] += 1
                elif (data := frame.bytes) != DIRECT_MARKER and self._auth.accepts(route, data):
                    frames.append((route, data))
                    size += len(data)
                    if len(frames) == limit or size >= RECEIVE_BYTES:
                        break
        except zmq.Again:
            self._all_read()
        return frames

    def reply(self, route: bytes, frame: bytes) -> bool:
        """Send a frame to the connection `route`, and never to a later connection with the same routing id."""
        if not self._auth.has_keys:
            if sent := self._select(route):
                self._socket.send(frame, _NOBLOCK)
            return sent
        connection = routes.connection_in(route)
        if connection is not None and self._incoming.is_open(*connection[1:]):
            if not self._select(connection[0]):
                return False
            # libzmq reports a disconnect before it frees the routing id, so this check cannot miss one. A message that
            # has been started cannot be cancelled, so it is left empty instead.
            self._incoming.read()
            is_open = self._incoming.is_open(*connection[1:])
            self._socket.send(frame if is_open else b"", _NOBLOCK)
            if is_open:
                return True
        self._dropped["route_gone"] += 1
        return False

    def _select(self, routing_id: bytes) -> bool:
        """Start a message to the connection with this routing id. If the result is True, a frame must follow.

        libzmq then has room for that frame. If the connection ends in between, the frame is dropped silently.
        """
        # Sending may clear the edge-triggered descriptor's signal that something has arrived.
        self.readable = True
        try:
            self._socket.send(routing_id, _SEND_MORE)
        except zmq.Again:
            self._dropped["route_full"] += 1
            return False
        except zmq.ZMQError:  # EHOSTUNREACH: the connection has ended
            self._dropped["route_gone"] += 1
            return False
        return True

    def _on_ready(self) -> None:
        self.readable = True

    def messages_wait(self) -> bool:
        events = self._socket.getsockopt(zmq.EVENTS)  # which may clear the descriptor's signal
        assert isinstance(events, int)
        self.readable = self.readable or bool(events & zmq.POLLIN)
        return bool(events & zmq.POLLIN)
