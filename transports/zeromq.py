"""The ZeroMQ transport. It receives on one ROUTER socket, and sends through one DEALER socket per peer.

One-way links need no routing IDs. With a stable ID, a restarted peer's messages would be lost silently, or another
process could take its place. Peers therefore set no ID, and each frame names its sender. libzmq assigns its own ID to
each connection. That ID is the connection's route, or part of it if there are keys (see `coord.transports.routes`).

Clients do not listen, so replies go back over the client's connection while it lasts. A member with the wrong identity
is rejected in the same way. A member's DEALER receives nothing but such rejections, which are not urgent.
"""

import itertools
import math
import os
import time
import zlib
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from functools import partial

import zmq

from coord._concurrency.dns import Lookup
from coord._logs.logs import Log, clean_up
from coord._logs.warn_once import WarnOnce
from coord._platform import forks
from coord._text.remedies import with_remedy
from coord.errors import ConfigurationError
from coord.transports import routes
from coord.transports.address import Address, Target, look_up, parse_bind, parse_peers
from coord.transports.base import Arrival, PeerEvent
from coord.transports.contexts import new_context, terminate
from coord.transports.curve import Authenticator, Keyring
from coord.transports.direct import Connection, Direct
from coord.transports.incoming import IncomingConnections
from coord.transports.ipc import key_for
from coord.transports.link import Link, Services, milliseconds
from coord.transports.listeners import Listeners
from coord.transports.poller import Poller
from coord.transports.port_file import NOT_LISTENING
from coord.transports.router import Router
from coord.transports.worker_port import PREFIX, WorkerPort

#: Earlier versions let an unauthenticated peer crash the process (CVE-2020-15166 and older issues).
LIBZMQ_MIN = (4, 3, 3)
HANDSHAKE_TIMEOUT_MS = 3000
CONNECT_TIMEOUT_MS = 2000
#: A peer sends back only rejections of a few hundred bytes. These constants are their size limit, their queue limit,
#: the seconds between checks, and the number read from each peer per check.
DEALER_FRAME_BYTES_MAX = 4096
REJECTIONS_QUEUED = 256
REJECTIONS_CHECK_SECONDS = 0.1
REJECTIONS_PER_CHECK = 16
#: Events that the owner has not taken; the oldest are dropped first. They are hints, so that does no harm.
EVENTS_MAX = 1024

REASONS = (
    "unknown_peer",
    "unresolved",
    "not_connected",
    "queue_full",
    "oversize",
    "parts",
    "flood",
    "route_gone",
    "route_full",
    "unknown_key",
    "forged",
    "handshake",
    "ended",
    "endless",
    "descriptors",
)

#: Transports that are started and not closed. This reference prevents garbage collection, during which pyzmq would
#: terminate the context on an application thread and wait forever for its monitors.
_open: set[ZeroMQTransport] = set()
#: Transports may share a context, in which each name is used once.
_monitor_numbers = itertools.count()

_log = Log("coord.net")


class ZeroMQTransport:
    """Implements `coord.transports.base.Transport`.

    bind: the address to listen on, or None for a transport that only sends.
    attach: a second, ipc address for local processes. Its frames are received and answered like all others.
    keys: the CURVE keys. Without them, nothing is encrypted and any process may connect. `attach` needs no key.
        A port file that these keys do not protect requires its own key.
    name_of: returns a frame's sender name. A frame is dropped if its connection's key may not use that name.
    max_frame_bytes: longer frames are not sent, and a connection that delivers a longer frame is dropped.
    queue_frames: the send queue limit per peer. The queue uses at most `queue_frames * max_frame_bytes` bytes.
    heartbeat_timeout: the seconds of silence after which a connection is dropped.
    reconnect_interval: the initial reconnect delay in seconds. It doubles up to `reconnect_interval_max`.
    clock: used only to measure intervals.
    direct: if False, all frames go through libzmq, as they do between machines.

    Construction checks the arguments (ConfigurationError) and does nothing else.
    """

    def __init__(
        self,
        bind: str | None,
        *,
        attach: str | None = None,
        keys: Keyring | None = None,
        name_of: Callable[[bytes], str] = repr,
        max_frame_bytes: int = 4 << 20,
        queue_frames: int = 64,
        heartbeat_interval: float = 2.0,
        heartbeat_timeout: float = 4.0,
        reconnect_interval: float = 0.01,
        reconnect_interval_max: float = 1.0,
        clock: Callable[[], float] = time.monotonic,
        direct: bool = True,
    ) -> None:
        assert max_frame_bytes > 0
        assert queue_frames > 0
        assert 0 < heartbeat_interval <= heartbeat_timeout
        assert 0 < reconnect_interval <= reconnect_interval_max
        self._bind: Address | None = None if bind is None else parse_bind(bind)
        self._attach: Address | None = None if attach is None else parse_bind(attach, "attach")
        if self._attach is not None and not self._attach.path:
            raise ConfigurationError(
                f"attach: {attach!r} is not an ipc address. Use an address such as ipc:///run/app/coord"
            )
        self._dropped = dict.fromkeys(REASONS, 0)
        self._auth = Authenticator(keys, name_of, self._dropped)
        self._max_frame_bytes = max_frame_bytes
        self._queue_frames = queue_frames
        self._heartbeat_interval = heartbeat_interval
        self._heartbeat_timeout = heartbeat_timeout
        self._reconnect_interval = reconnect_interval
        self._reconnect_interval_max = reconnect_interval_max
        self._clock = clock
        self._wants_direct = direct

        self._address = self._attach_address = ""
        self._context: zmq.Context[zmq.Socket[bytes]] | None = None
        #: Closes the ROUTER sockets.
        self._cleanup = ExitStack()
        self._router_auth = self._auth
        self._worker_port: WorkerPort | None = None
        self._router: Router | None = None
        self._direct: Direct | None = None
        self._poller: Poller | None = None
        #: libzmq could resolve names itself, but a slow name server would then stall every connection.
        self._lookups: dict[Address, Lookup[list[Target]]] = {}
        self._listeners: Listeners | None = None
        self._incoming: IncomingConnections | None = None
        self._links: dict[str, Link] = {}
        self._orphans: dict[str, Link] = {}
        #: The earliest time at which a link's timer is due.
        self._links_due = math.inf
        #: When to check next for what peers sent back.
        self._rejections_at = -math.inf
        self._events: deque[PeerEvent] = deque(maxlen=EVENTS_MAX)
        self._unreachable_logged = WarnOnce()
        self._pid = os.getpid()
        self._closed = False

    @property
    def address(self) -> str:
        """The listening address, including the port chosen for port 0. It is "" before `start` or without `bind`."""
        return self._address

    @property
    def attach_address(self) -> str:
        """The ipc address for local workers. Empty before `start`, or if `attach` was not set."""
        return self._attach_address

    # -----------------------------------------------------------------------------------------------------------------
    # Start and end.

    def start(self) -> None:
        assert self._poller is None, "a transport can be started only once"
        assert not self._closed
        if zmq.zmq_version_info() < LIBZMQ_MIN:
            raise ConfigurationError(
                f"libzmq {zmq.zmq_version()} lets unauthenticated peers crash this process. Install pyzmq with libzmq "
                f"{'.'.join(map(str, LIBZMQ_MIN))} or newer: pip install --upgrade pyzmq"
            )
        self._pid = os.getpid()
        # A forked child must find the transport either unopened or complete.
        with forks.postponed():
            self._open_all()

    def _open_all(self) -> None:
        try:
            self._poller = Poller()
            self._poller.wake()  # so that a `wake` that came before this is not lost
            self._direct = Direct(self._poller, self._max_frame_bytes, self._dropped, wanted=self._wants_direct)
            self._context = self._take_context()
            _open.add(self)
            self._listeners = Listeners(self._poller, self._direct)
            # This path needs no keys, because the processes that may use it may read the data, too.
            if self._attach is not None:
                self._attach_address = self._listen_for_workers(self._attach, self._listeners)
            if self._bind is not None:
                self._listen(self._bind, self._listeners)
        except (OSError, zmq.ZMQError) as error:
            self.close()
            raise ConfigurationError(with_remedy(f"cannot start the transport: {error}.", error)) from error
        except ConfigurationError:
            self.close()
            raise

    def close(self) -> None:
        if os.getpid() != self._pid:
            self.abandon()
        with forks.postponed():
            if not self._closed:
                self._close_all()

    def _close_all(self) -> None:
        self._closed = True
        links, self._links = self._links, {}
        # Close the sockets first, because their context and paths cannot be released while they are open.
        steps: list[Callable[[], object]] = [link.close for link in links.values()]
        if self._listeners is not None:
            steps.append(self._listeners.close)
        if self._direct is not None:
            steps.append(self._direct.close)
        steps.append(self._cleanup.close)
        if self._context is not None:
            steps.append(partial(self._end_context, self._context))
        if self._listeners is not None:
            steps.append(self._listeners.release)
        if self._poller is not None:
            steps.append(self._poller.close)
        clean_up(_log, *steps)
        self._router = self._worker_port = None
        _open.discard(self)

    def _take_context(self) -> zmq.Context[zmq.Socket[bytes]]:
        """Return the libzmq context, whose threads do the sending and receiving."""
        return new_context()

    def _end_context(self, context: zmq.Context[zmq.Socket[bytes]]) -> None:
        terminate(context)

    def abandon(self) -> None:
        """Close the child's copies of the file descriptors, including those of libzmq's connections."""
        if self._closed:
            return
        self._closed = True
        # No call into libzmq: in a child its sockets spin or abort. The links are kept, so that nothing finalizes them.
        self._orphans, self._links = self._links, {}
        self._router = self._worker_port = None
        for link in self._orphans.values():
            link.abandon()
        if self._listeners is not None:
            self._listeners.abandon()
        if self._direct is not None:
            self._direct.abandon()
        if self._poller is not None:
            self._poller.abandon()
        if self._incoming is not None:
            self._incoming.abandon()

    def _listen_for_workers(self, address: Address, listeners: Listeners) -> str:
        key = key_for(address)
        if not key:
            return listeners.attach(address)
        self._worker_port = WorkerPort(self._auth.for_port_file(key), self._make_router, self._cleanup)
        return listeners.attach_port(address, self._worker_port, key)

    def _listen(self, address: Address, listeners: Listeners) -> None:
        assert self._context is not None
        key = key_for(address)
        if key and not self._auth.has_keys:
            self._router_auth = self._auth.for_port_file(key)
        self._router, self._incoming = self._make_router(self._context, self._router_auth, self._cleanup)
        self._address = listeners.bind(address, self._router, direct=not self._router_auth.has_keys, key=key)

    def _make_router(
        self, context: zmq.Context[zmq.Socket[bytes]], auth: Authenticator, cleanup: ExitStack
    ) -> tuple[Router, IncomingConnections]:
        assert self._poller is not None
        cleanup.callback(auth.close)
        socket = context.socket(zmq.ROUTER)
        cleanup.callback(socket.close, linger=0)
        self._set_common_options(socket)
        incoming = IncomingConnections(
            context,
            socket,
            self._monitor_endpoint(),
            max_frame_bytes=self._max_frame_bytes,
            handshake=HANDSHAKE_TIMEOUT_MS / 1000,
            dropped=self._dropped,
            clock=self._clock,
        )
        cleanup.callback(incoming.close)
        router = Router(
            socket,
            incoming,
            auth,
            self._poller,
            max_frame_bytes=self._max_frame_bytes,
            dropped=self._dropped,
            clock=self._clock,
        )
        auth.secure_router(context, socket, self._poller, incoming.count_accepted)
        return router, incoming

    def rebind(self) -> None:
        if self._listeners is not None and not self._closed:
            self._listeners.rebind()

    def why_not_listening(self) -> str:
        return "" if self._listeners is None else self._listeners.problem()

    # -----------------------------------------------------------------------------------------------------------------
    # Peers.

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        assert self._poller is not None, "start() must be called first"
        if self._closed:
            return
        parsed, wrong = parse_peers(addresses)
        self._unreachable_logged.keep_only(addresses)
        for peer, reason in wrong.items():
            self._log_unreachable(peer, reason)
        for peer, link in list(self._links.items()):
            if parsed.get(peer) != link.address:
                link.close()
                del self._links[peer]
                self._unreachable_logged.forget(peer)
        services = self._services(self._poller)
        for peer, address in parsed.items():
            if peer in self._links:
                continue
            self._links[peer] = Link(peer, address, services)
            self._resolve(address)

    def _services(self, poller: Poller) -> Services:
        return Services(
            poller=poller,
            make_dealer=self._make_dealer,
            keys_of=self._auth.keys_of,
            monitor_endpoint=self._monitor_endpoint,
            resolve=self._resolve,
            report=self._events.append,
            clock=self._clock,
            planned=self._plan,
            dial_directly=self._dial_directly,
        )

    def _plan(self, due: float) -> None:
        self._links_due = min(self._links_due, due)

    def _dial_directly(self, peer: str, target: Target) -> Connection | None:
        assert self._direct is not None
        return None if target.port_file else self._direct.dial(target.endpoint, self._route_of(peer))

    def _route_of(self, peer: str) -> bytes:
        """Return the route for frames received on the outgoing connection to `peer`.

        The route is empty, because these frames never get a reply.
        """
        return b""

    def _resolve(self, address: Address) -> None:
        if address.fixed:
            self._take_targets(address, look_up(address), "")
        elif address.is_port_file:
            try:
                targets = look_up(address)
            except OSError as error:
                self._take_targets(address, [], "" if isinstance(error, NOT_LISTENING) else str(error))
            else:
                self._take_targets(address, targets, "")
        elif address not in self._lookups:
            assert self._poller is not None
            self._lookups[address] = Lookup(partial(look_up, address), self._poller.wake)

    def _take_lookups(self) -> None:
        for address, lookup in list(self._lookups.items()):
            if lookup.is_done:
                del self._lookups[address]
                reason = lookup.error if lookup.result is None else "the host name does not resolve to any address"
                self._take_targets(address, lookup.result or [], reason)

    def _take_targets(self, address: Address, targets: list[Target], reason: str) -> None:
        for link in list(self._links.values()):
            if link.address != address:
                continue
            link.take_targets(targets, reason)
            if not targets and reason and not link.up:
                self._log_unreachable(link.peer, f"{address.text}: {reason}. Retrying.")

    def _log_unreachable(self, peer: str, reason: str) -> None:
        if self._unreachable_logged.is_first(peer):
            _log.warning("cannot reach peer %s yet: %s", peer, reason)

    def _auth_for(self, target: Target, key: bytes) -> Authenticator:
        """Return the authenticator for dialling `target`. `key` is the peer's key in the group, if one is required."""
        return self._auth if key or target.port_file is None else self._auth.for_port_file(target.port_file.key)

    def _make_dealer(self, peer: str, target: Target, key: bytes) -> zmq.Socket[bytes]:
        assert self._context is not None
        dealer = self._context.socket(zmq.DEALER)
        self._set_common_options(dealer)
        auth = self._auth_for(target, key)
        auth.secure_dealer(dealer, key if auth is self._auth else auth.keys_of(None)[0])
        dealer.setsockopt(zmq.IMMEDIATE, 1)  # else a dead peer gets a backlog of stale frames when it returns
        dealer.setsockopt(zmq.SNDHWM, self._queue_frames)
        dealer.setsockopt(zmq.RCVHWM, REJECTIONS_QUEUED)
        dealer.setsockopt(zmq.MAXMSGSIZE, DEALER_FRAME_BYTES_MAX)
        dealer.setsockopt(zmq.CONNECT_TIMEOUT, CONNECT_TIMEOUT_MS)
        dealer.setsockopt(zmq.IPV6, int(target.needs_ipv6))
        # libzmq adds no jitter once a maximum is set. Jitter derived from the name keeps peers from reconnecting
        # together.
        spread = 1.0 + zlib.crc32(f"{self._address} {peer}".encode()) / (1 << 32) / 2
        dealer.setsockopt(zmq.RECONNECT_IVL, milliseconds(self._reconnect_interval * spread))
        dealer.setsockopt(zmq.RECONNECT_IVL_MAX, milliseconds(self._reconnect_interval_max * spread))
        return dealer

    def _set_common_options(self, zmq_socket: zmq.Socket[bytes]) -> None:
        zmq_socket.setsockopt(zmq.LINGER, 0)
        zmq_socket.setsockopt(zmq.HANDSHAKE_IVL, HANDSHAKE_TIMEOUT_MS)
        zmq_socket.setsockopt(zmq.HEARTBEAT_IVL, milliseconds(self._heartbeat_interval))
        zmq_socket.setsockopt(zmq.HEARTBEAT_TIMEOUT, milliseconds(self._heartbeat_timeout))
        zmq_socket.setsockopt(zmq.HEARTBEAT_TTL, milliseconds(self._heartbeat_timeout))

    def _monitor_endpoint(self) -> str:
        return f"inproc://monitor-{next(_monitor_numbers)}"

    # -----------------------------------------------------------------------------------------------------------------
    # Frames and events.

    def send(self, peer: str, frame: bytes) -> bool:
        link = self._links.get(peer)
        if link is None:
            self._dropped["unknown_peer"] += 1
            return False
        if link.send is None:
            self._dropped["not_connected" if link.resolved else "unresolved"] += 1
            return False
        if len(frame) > self._max_frame_bytes:
            self._dropped["oversize"] += 1
            return False
        direct = link.direct
        if direct.send(frame) if direct is not None and direct.socket is not None else link.send(frame):
            return True
        # The queue is full, or the connection has ended and its event has not been read yet.
        self._dropped["queue_full"] += 1
        return False

    def poll(self, timeout: float) -> None:
        if self._closed:
            return
        assert self._poller is not None
        self._poller.poll(self.prepare_to_sleep(timeout))
        if self._lookups:
            self._take_lookups()
        if self._links_due < math.inf and self._links_due <= (now := self._clock()):
            for link in self._links.values():
                if link.due <= now:
                    link.run_timers(now)
            self._links_due = min((link.due for link in self._links.values()), default=math.inf)

    def prepare_to_sleep(self, timeout: float) -> float:
        """Do the work that is due before sleeping. Return the allowed sleep time, at most `timeout` seconds."""
        assert self._direct is not None and self._listeners is not None
        now, router, incoming = self._clock(), self._router, self._incoming
        if self._worker_port is not None and self._worker_port.run_checks(now):
            timeout = 0.0
        if self._router_auth.has_keys and self._router_auth.run_checks(now):
            timeout = 0.0
        if router is not None and incoming is not None:
            if now >= incoming.due:
                timeout = min(timeout, incoming.run_checks(now, router.messages_wait, self._direct.paired_count))
                self._listeners.hide_if_scarce(now)
                self._direct.free_descriptors(incoming.newest)
            if router.readable:
                return 0.0
        if self._direct.readable:
            return 0.0
        return timeout if now + timeout <= self._links_due else self._links_due - now

    def receive(self, limit: int) -> list[Arrival]:
        router, direct = self._router, self._direct
        arrived = self._receive_rejections(limit) if self._clock() >= self._rejections_at else []
        if self._worker_port is not None:
            found = self._worker_port.receive((limit - len(arrived) + 1) // 2)
            arrived += self._auth.client_frames(found) if self._auth.has_keys else found
        if direct is not None and direct.readable:
            room = limit - len(arrived)
            found = direct.receive((room + 1) // 2 if router is not None and router.readable else room)
            arrived += self._auth.client_frames(found) if self._auth.has_keys else found
        if router is not None and router.readable and len(arrived) < limit:
            arrived += router.receive(limit - len(arrived))
        return arrived

    def _receive_rejections(self, limit: int) -> list[Arrival]:
        """Return the frames that peers sent back through libzmq."""
        self._rejections_at = self._clock() + REJECTIONS_CHECK_SECONDS
        rejections: list[Arrival] = []
        for link in self._links.values():
            if link.direct is not None and link.direct.socket is not None:
                continue
            frames, discarded, _ = link.receive(min(limit - len(rejections), REJECTIONS_PER_CHECK))
            trusted = [frame for frame in frames if not link.key or self._auth.may_send(link.key, frame)]
            rejections += [(b"", frame) for frame in trusted]
            self._dropped["forged"] += len(frames) - len(trusted)
            self._dropped["parts"] += discarded
        return rejections

    def reply(self, route: bytes, frame: bytes) -> bool:
        if len(frame) > self._max_frame_bytes:
            self._dropped["oversize"] += 1
            return False
        if self._worker_port is not None and route.startswith(PREFIX):
            return self._worker_port.reply(route, frame)
        connection = self._direct.accepted.get(route) if self._direct is not None else None
        if connection is None and self._router is not None:
            return self._router.reply(route, frame)
        if connection is None:
            self._dropped["route_gone"] += 1
            return False
        sent = connection.send(frame)
        self._dropped["route_full"] += not sent
        return sent

    def events(self) -> list[PeerEvent]:
        if not self._events:
            return []
        taken = list(self._events)
        self._events.clear()
        return taken

    def check_paused(self, peer: str, timeout: float) -> None:
        if (link := self._links.get(peer)) is not None:
            link.check_paused(timeout, self._bytes_from)

    def check_address(self, peer: str) -> None:
        if (link := self._links.get(peer)) is not None:
            link.check_address()

    def _bytes_from(self, target: Target) -> dict[int, int]:
        if self._incoming is None or not isinstance(target.sockaddr, tuple):
            return {}
        return self._incoming.bytes_from(target.sockaddr[0])

    def wake(self) -> None:
        if self._poller is not None:
            self._poller.wake()

    def is_worker(self, route: bytes) -> bool:
        """Return whether the connection `route` is open and came through the `attach` address."""
        if self._worker_port is not None:
            return self._worker_port.is_open(route)
        return self._direct is not None and route in self._direct.workers

    def worker_connection(self, route: bytes) -> Connection | None:
        """Return the connection `route` if it is a direct connection through the `attach` address."""
        connection = self._direct.accepted.get(route) if self._direct is not None else None
        return connection if type(connection) is Connection and self.is_worker(route) else None

    def key_of(self, route: bytes) -> bytes:
        return routes.key_in(route) if self._auth.has_keys else b""

    def watch(self, fd: int, ready: Callable[[], None]) -> None:
        if self._poller is not None:
            self._poller.watch(fd, ready)

    def forget(self, fd: int) -> None:
        if self._poller is not None:
            self._poller.forget(fd)

    def dropped(self) -> Mapping[str, int]:
        return self._dropped
