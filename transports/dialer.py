"""The transport for clients. It has no listening socket, and receives replies over its outgoing connections.

Apart from receiving, it works like a member's links. Names are resolved off the loop thread, each peer has one DEALER,
nothing is queued for a disconnected peer, and the death of a peer's process is detected. All dialers of a process share
libzmq's two threads, because a process may have hundreds of clients.
"""

import math
from typing import Any

import zmq

from coord._platform.green_threads import is_gevent_patched
from coord._platform.sockets import AF_UNIX
from coord.transports import contexts, nonblocking
from coord.transports.address import Target
from coord.transports.base import Arrival
from coord.transports.direct import dial_inline
from coord.transports.inline_connection import InlineConnection, InlineConnectionPool
from coord.transports.link import Link, Services
from coord.transports.notice_connection import NoticeConnection
from coord.transports.poller import Poller
from coord.transports.router import RECEIVE_BYTES
from coord.transports.zeromq import ZeroMQTransport


class Dialer(ZeroMQTransport):
    """Implements `coord.transports.base.Transport` for a client.

    A route is the encoded name of a peer, as passed to `set_peers`, and `reply` sends to that peer. The arguments are
    those of `ZeroMQTransport`, except for the addresses.

    Each new connection is reported as UP, even if a different process now listens at the address. Frames that were sent
    over the previous connection are lost.
    """

    def __init__(self, *, keyless_peer: str = "", ping_interval: float = math.inf, **settings: Any) -> None:
        """Create the transport. `keyless_peer` names a peer on this machine, which needs no CURVE key.

        ping_interval: the seconds between the client's own checks that its member responds.
        """
        super().__init__(None, **settings)
        self._keyless_peer = keyless_peer
        self._ping_interval = ping_interval
        #: Links that may have data to read, and links that have sent a frame since they were last checked for data.
        self._readable: dict[Link, None] = {}
        self._used: dict[Link, None] = {}
        self.inline_pool = InlineConnectionPool(self._max_frame_bytes, self._clock)

    def _take_context(self) -> zmq.Context[zmq.Socket[bytes]]:
        return contexts.acquire()

    def _end_context(self, context: zmq.Context[zmq.Socket[bytes]]) -> None:
        contexts.release()

    def _services(self, poller: Poller) -> Services:
        return super()._services(poller)._replace(on_readable=self._mark_readable, keys_of=self._keys_of)

    def _keys_of(self, peer: str) -> list[bytes]:
        # The member at an address is unknown until it sends its name, so accept any member's key.
        return [b""] if peer == self._keyless_peer else self._auth.keys_of(None)

    def _make_dealer(self, peer: str, target: Target, key: bytes) -> zmq.Socket[bytes]:
        dealer = super()._make_dealer(peer, target, key)
        # Set no limit, for the same reason as in `Router`. A member sends a client only what the client requested.
        dealer.setsockopt(zmq.RCVHWM, 0)
        dealer.setsockopt(zmq.MAXMSGSIZE, self._auth_for(target, key).frame_limit(self._max_frame_bytes))
        if target.family == AF_UNIX and self._ping_interval <= self._heartbeat_interval / 2:
            # Each heartbeat would wake the member. The kernel reports its exit, and the client detects a pause sooner.
            dealer.setsockopt(zmq.HEARTBEAT_IVL, 0)
        return dealer

    def _mark_readable(self, link: Link) -> None:
        self._readable[link] = None

    def _route_of(self, peer: str) -> bytes:
        return peer.encode()

    def send(self, peer: str, frame: bytes) -> bool:
        sent = super().send(peer, frame)
        link = self._links.get(peer)
        if link is not None and (link.direct is None or link.direct.socket is None):
            self._used[link] = None
        return sent

    def reply(self, route: bytes, frame: bytes) -> bool:
        return self.send(route.decode(errors="replace"), frame)

    def borrow_inline_connection(self, peer: str) -> InlineConnection | None:
        """Borrow the connection for inline calls to a directly connected peer. May be called from any thread.

        The caller must return the connection to its pool after use.
        """
        link = self._links.get(peer)
        # Greenlets do not wait for the GIL, so inline calls would not help them.
        if link is None or is_gevent_patched():
            return None
        direct, target = link.direct, link.reached
        if direct is None or direct.socket is None or target is None:
            return None
        return self.inline_pool.take(direct, target.endpoint)

    def is_drained(self, peer: str | None) -> bool:
        """Return whether `peer` has a direct connection without unread input. May be called from any thread."""
        link = self._links.get(peer or "")
        direct = None if link is None else link.direct
        return direct is not None and direct.is_drained()

    def carries_notices(self, peer: str | None) -> bool:
        """Return whether `peer` is this host's member, and has a direct connection. May be called from any thread."""
        link = self._links.get(self._keyless_peer) if peer == self._keyless_peer else None
        direct = None if link is None else link.direct
        return direct is not None and direct.socket is not None and nonblocking.CAN_PEEK

    def dial_for_notices(self, peer: str | None) -> NoticeConnection | None:
        """Open another direct connection if `carries_notices` is true. Return None on failure."""
        if not self.carries_notices(peer):
            return None
        link = self._links[self._keyless_peer]
        if link.direct is None or link.reached is None or (connected := dial_inline(link.reached.endpoint)) is None:
            return None
        return NoticeConnection(connected, link.direct, self._max_frame_bytes, self._clock)

    def prepare_to_sleep(self, timeout: float) -> float:
        # Sending to a socket may clear its descriptor's signal that something has arrived, so check here.
        used, self._used = self._used, {}
        for link in used:
            link.check_readable()
        return super().prepare_to_sleep(0.0 if self._readable else timeout)

    def fileno(self) -> int:
        """Return the poller's file descriptor. See `Poller.fileno`."""
        assert self._poller is not None, "start() must be called first"
        return self._poller.fileno()

    def park(self, timeout: float) -> float:
        """Prepare to sleep in another poller. Return how long the caller may sleep, up to `timeout` seconds.

        Call `poll(0)` when that time has passed, or as soon as `fileno` becomes readable.
        """
        assert self._poller is not None, "start() must be called first"
        timeout = self.prepare_to_sleep(timeout)
        return timeout if self._poller.park() else 0.0

    def receive(self, limit: int) -> list[Arrival]:
        direct, room = self._direct, (limit + 1) // 2 if self._readable else limit
        arrived = direct.receive(room) if direct is not None and direct.readable else []
        size = 0
        while self._readable and len(arrived) < limit and size < RECEIVE_BYTES:
            link = next(iter(self._readable))
            # Read no more than a fair share from each link, so that none has to wait for the others.
            share = max(1, (limit - len(arrived)) // len(self._readable))
            frames, discarded, empty = link.receive(share)
            del self._readable[link]
            if not empty:
                self._readable[link] = None
            self._dropped["parts"] += discarded
            if self._links.get(link.peer) is not link:
                continue  # the link was replaced, and another process now has the peer's name
            route = link.peer.encode()
            for frame in frames:
                if link.key and not self._auth.may_send(link.key, frame):
                    self._dropped["forged"] += 1
                    continue
                arrived.append((route, frame))
                size += len(frame)
        return arrived

    def close(self) -> None:
        self.inline_pool.close()
        super().close()
        self._readable, self._used = {}, {}

    def abandon(self) -> None:
        self.inline_pool.close()
        super().abandon()
        contexts.abandon()
        self._readable, self._used = {}, {}
