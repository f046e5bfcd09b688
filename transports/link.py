"""Manages the outgoing connection to one peer, and detects when the peer's process has died."""

import math
import os
import struct
import sys
from collections.abc import Callable
from typing import Any, NamedTuple

import zmq
import zmq.backend

from coord._logs.logs import Log
from coord._platform.descriptors import close_socket_if
from coord._platform.polling import WRITABLE
from coord.transports import nonblocking
from coord.transports.address import Address, Target
from coord.transports.base import DENIED, DOWN, GONE, INTERRUPTED, LOOKUP, PAUSED, UP, PeerEvent
from coord.transports.direct import DIRECT_MARKER, Connection
from coord.transports.pause_check import PauseCheck
from coord.transports.poller import Poller
from coord.transports.probe import PENDING, REFUSED, Greeting, Probe

_log = Log("coord.net")


def _extension_path() -> str | None:
    """Return the file of pyzmq's Cython extension, or None for another backend. Its name depends on pyzmq's version."""
    name = zmq.backend.Socket.__module__
    return getattr(sys.modules.get(name), "__file__", None) if name.startswith("zmq.backend.cython.") else None


# Look the symbol up through pyzmq's extension, because the process may have loaded another libzmq too.
_extension = _extension_path()
_zmq_send: Any = nonblocking.find(_extension, "zmq_send") if _extension else None

_EVENTS, _POLLIN, _NOBLOCK = int(zmq.EVENTS), int(zmq.POLLIN), int(zmq.NOBLOCK)
_EVENT = struct.Struct("=Hi")
_KEYS_AT_ONE_END = "only one end of the connection has keys"
_KEY_REJECTED = "it does not know this process's key"
#: A CURVE server that cannot decrypt the first command closes the connection without a reply.
_HANDSHAKE_INTERRUPTED = (
    "the connection keeps closing during the handshake; either this process has the wrong key for that member, that "
    "member has a wrong key or secret itself, or the network drops connections"
)
_FAILED = zmq.Event.HANDSHAKE_FAILED_NO_DETAIL | zmq.Event.HANDSHAKE_FAILED_PROTOCOL | zmq.Event.HANDSHAKE_FAILED_AUTH
_MONITORED = zmq.Event.CONNECTED | zmq.Event.HANDSHAKE_SUCCEEDED | zmq.Event.DISCONNECTED | _FAILED

#: A peer that cannot decrypt a handshake closes it within this many seconds. libzmq reports a timeout, after 3 s, with
#: the same event.
_PROMPT_SECONDS = 2.0

#: A dying process may close the connection before its listener, so a single probe is not enough. All probes together
#: take a third of a second, far less than an election timeout, after which detection no longer helps.
PROBES = 6
PROBE_PAUSE = 0.01
#: The probe timeout in seconds. An unreachable machine does not respond at all. Windows takes 2 s to report a refused
#: TCP connection, but the election timeout makes it pointless to wait that long.
PROBE_TIMEOUT = 1.0
#: The initial and maximum backoff, in seconds, after a connection closes during its handshake. libzmq itself never
#: redials after a non-ZMTP response, such as a web server's, and does not back off if a proxy accepts and closes.
DIAL_PAUSE, DIAL_PAUSE_MAX = 0.01, 1.0
#: How long a peer with a name stays unconnected before a new lookup; doubled each time up to RESOLVE_PAUSE_MAX.
RESOLVE_PAUSE = 0.25
RESOLVE_PAUSE_MAX = 5.0
#: A port file is read after this share of those delays, because it changes with every restart and is cheap to read.
_PORT_FILE_SHARE = 0.1


class Services(NamedTuple):
    """The services that a link needs from its transport."""

    poller: Poller
    #: Make a DEALER with all options set but not connected, for a peer with that key. Raises zmq.ZMQError.
    make_dealer: Callable[[str, Target, bytes], zmq.Socket[bytes]]
    #: The public keys that the peer may have; an empty key means no encryption.
    keys_of: Callable[[str], list[bytes]]
    #: A name for a monitor's endpoint, never used before.
    monitor_endpoint: Callable[[], str]
    resolve: Callable[[Address], None]
    report: Callable[[PeerEvent], None]
    clock: Callable[[], float]
    #: Called with the link's `due` whenever that has changed.
    planned: Callable[[float], None]
    #: Make a direct connection to the peer, if possible.
    dial_directly: Callable[[str, Target], Connection | None]
    #: Called when there may be something to receive. If None, the transport polls the link periodically.
    on_readable: Callable[[Link], None] | None = None


class Link:
    """The connection to one peer, which consists of a DEALER socket and its monitor.

    Invariants: `up` is true only while the socket exists. Probes run only while the link is down after having been
    connected. `due` is the earliest time at which `run_timers` has work, or infinity if it has none.
    """

    __slots__ = (
        "_connected_at",
        "_connection",
        "_dealer",
        "_dial_at",
        "_dial_pause",
        "_failed_keys",
        "_greeting",
        "_is_checking_address",
        "_pause_check",
        "_logged_why",
        "_monitor",
        "_probe",
        "_probe_at",
        "_probe_pause",
        "_probes_left",
        "_resolve_at",
        "_resolve_pause",
        "_services",
        "_target",
        "address",
        "direct",
        "due",
        "key",
        "peer",
        "reached",
        "resolved",
        "send",
        "up",
    )

    def __init__(self, peer: str, address: Address, services: Services) -> None:
        self.peer = peer
        self.address = address
        self.up = False
        self.resolved = False
        self.due = math.inf
        #: Sends a frame by the DEALER, or returns False; only while `up`.
        self.send: Callable[[bytes], bool] | None = None
        #: The direct connection, which carries the frames instead while the link is `up` and its socket is open.
        self.direct: Connection | None = None
        self._services = services
        self._dealer: zmq.Socket[bytes] | None = None
        self._monitor: zmq.Socket[bytes] | None = None
        self._target: Target | None = None
        #: The file descriptor of libzmq's connection, or -1.
        self._connection = -1
        self._connected_at = math.inf
        #: Where the last connection led.
        self.reached: Target | None = None
        self._probe: Probe | None = None
        self._probe_at = math.inf
        self._probe_pause = PROBE_PAUSE
        self._probes_left = 0
        self._resolve_at = math.inf
        self._resolve_pause = RESOLVE_PAUSE
        #: Whether the next lookup may end the connection. Other links to the same address start lookups too.
        self._is_checking_address = False
        self._dial_at, self._dial_pause = math.inf, DIAL_PAUSE
        self._greeting: Greeting | None = None
        self._pause_check: PauseCheck | None = None
        #: The key with which the peer is, or was last, dialled; and the keys that failed since the last connection.
        self.key = b""
        self._failed_keys: set[bytes] = set()
        self._logged_why = ""

    def take_targets(self, targets: list[Target], reason: str) -> None:
        """Apply the result of a DNS lookup. If the lookup failed, `targets` is empty, and `reason` explains why.

        If the link is not connected, try the next target.
        """
        was_checking, self._is_checking_address = self._is_checking_address, False
        if was_checking and self.up and targets and self._target not in targets:
            _log.info("%s now resolves to another address. Reconnecting to peer %s.", self.address.host, self.peer)
            # Start no probes: a refusal at the old address would prove nothing about the peer.
            self._close_sockets()
            self._services.report(PeerEvent(DOWN, self.peer))
        self._schedule_lookup()
        if self.up:
            return
        if not self.address.numeric:
            error = "" if targets else f"the DNS name {self.address.host} does not resolve ({reason})"
            self._services.report(PeerEvent(LOOKUP, self.peer, error))
        if not targets:
            # Keep the previous target, so that a DNS outage does not break a working address. A stale port file's port
            # may belong to another program by now.
            if self.address.is_port_file:
                self._close_sockets()
                self._dial_at = math.inf
            return
        self.resolved = True
        following = targets[0]
        if self._target in targets:
            following = targets[(targets.index(self._target) + 1) % len(targets)]
        if following != self._target or self._dealer is None:
            self._open(following)

    def run_timers(self, now: float) -> None:
        """Run the timers that are due at `now`."""
        if self._probe_at <= now:
            if self._probe is None:
                self._start_probe()
            else:
                self._settle_probe()
        if self._resolve_at <= now:
            self._resolve_at = math.inf
            self._services.resolve(self.address)
        if self._dial_at <= now and self._target is not None:
            self._open(self._target)
        if self._pause_check is not None:
            self._pause_check.run_timers(now)
        self._update_due()

    def check_paused(self, timeout: float, bytes_from: Callable[[Target], dict[int, int]]) -> None:
        """Check whether the peer is paused, as in `Transport.check_paused`. See `PauseCheck` for `bytes_from`.

        Only a target where the peer was reached before is checked, because silence elsewhere proves nothing. The link
        need not be connected, because libzmq drops a connection after a few seconds of silence.
        """
        if self._target is None or self._target != self.reached:
            return
        self._end_pause_check()
        self._pause_check = PauseCheck(
            self._target,
            timeout,
            poller=self._services.poller,
            clock=self._services.clock,
            planned=self._update_due,
            report=lambda why: self._services.report(PeerEvent(PAUSED, self.peer, why)),
            bytes_from=bytes_from,
        )
        self._update_due()

    def check_address(self) -> None:
        """Schedule a lookup, as in `Transport.check_address`. The delay limits the rate of lookups."""
        if self.up and not self.address.numeric:
            self._is_checking_address = True
            self._resolve_at = min(self._resolve_at, self._services.clock() + RESOLVE_PAUSE)
            self._update_due()

    def check_readable(self) -> None:
        """Check whether frames are waiting on the socket.

        Polling is not enough, because the socket's file descriptor does not signal frames that arrived before the
        socket was last used.
        """
        self._read_dealer()

    def receive(self, limit: int) -> tuple[list[bytes], int, bool]:
        """Receive up to `limit` frames.

        Returns the frames, the number of multipart messages that were discarded, and whether the socket is now empty.
        libzmq delivers the parts of a message together, so reading never stops within a message.
        """
        frames: list[bytes] = []
        discarded = 0
        dealer = self._dealer
        if dealer is None:
            return frames, discarded, True
        try:
            while len(frames) + discarded < limit:
                if not _has_frame(dealer):
                    return frames, discarded, True
                frame = dealer.recv(zmq.NOBLOCK, False)
                if not frame.more:
                    frames.append(frame.bytes)
                    continue
                discarded += 1
                while frame.more:
                    frame = dealer.recv(zmq.NOBLOCK, False)
        except zmq.ZMQError:
            return frames, discarded, True
        return frames, discarded, False

    def close(self) -> None:
        self._end_pause_check()
        self._stop_probing()
        self._close_sockets()
        self.due = math.inf

    def abandon(self) -> None:
        """Close a forked child's copy of the connection, so that the peer can detect when the parent dies."""
        target = self._target
        if self._connection >= 0 and target is not None:
            close_socket_if(self._connection, lambda found: _same_address(found.getpeername(), target.sockaddr))

    # -----------------------------------------------------------------------------------------------------------------
    # The connection.

    def _open(self, target: Target) -> None:
        """Open new sockets to `target`. The monitor is not reused, because it could still hold stale events."""
        # Probes of another target would prove nothing about the process that the old connection led to.
        self._stop_probing()
        self._end_pause_check()
        self._dial_at = math.inf
        self._close_sockets()
        self._target = target
        known = self._services.keys_of(self.peer)
        if not known:
            self._report_failure(DENIED, "this process has no key for it")
            return
        self.key = next((key for key in known if key not in self._failed_keys), known[0])
        try:
            dealer = self._services.make_dealer(self.peer, target, self.key)
        except zmq.ZMQError:
            self._schedule_lookup(always=True)  # no descriptors left: try again later
            return
        self._dealer = dealer
        try:
            monitor = self._monitor = dealer.get_monitor_socket(_MONITORED, self._services.monitor_endpoint())
            self._services.poller.watch(descriptor(monitor), self._read_monitor)
            # The queue does not signal before the first attempt to read it, so that must come before the first event.
            _drain(monitor)
            if self._services.on_readable is not None:
                self._services.poller.watch(descriptor(dealer), self._read_dealer)
                self._read_dealer()  # for the same reason
            dealer.connect(target.endpoint)
        except zmq.ZMQError:
            self._close_sockets()
            self._schedule_lookup(always=True)

    def _close_sockets(self) -> None:
        """Close the monitor and then the DEALER. libzmq never finishes closing a socket whose monitor is open."""
        self._drop_greeting()
        self._drop_direct()
        self.up = False
        self.send = None
        dealer, monitor = self._dealer, self._monitor
        self._dealer = self._monitor = None
        self._connection = -1
        if dealer is None:
            return
        if monitor is not None:
            self._services.poller.forget(descriptor(monitor))
            # Empty it first: libzmq's thread may wait for room in it, and hold the lock that `disable_monitor` needs.
            _drain(monitor)
        if self._services.on_readable is not None:
            self._services.poller.forget(descriptor(dealer))
        dealer.disable_monitor()
        if monitor is not None:
            monitor.close(linger=0)
        dealer.close(linger=0)

    def _read_monitor(self) -> None:
        assert self._monitor is not None
        assert self._dealer is not None
        for kind, value in _drain(self._monitor):
            if kind in (zmq.Event.CONNECTED, zmq.Event.DISCONNECTED):
                self._connection = value if kind == zmq.Event.CONNECTED else -1
            if kind == zmq.Event.CONNECTED:
                self._connected_at = self._services.clock()
            if kind == zmq.Event.HANDSHAKE_SUCCEEDED and not self.up:
                self._connected()
            elif kind == zmq.Event.DISCONNECTED and self.up:
                self._disconnected()
            elif kind == zmq.Event.DISCONNECTED:
                self._dial_later()
                return
            elif kind & _FAILED and not self.up and self._handshake_failed(kind):
                return
        # A socket runs libzmq's internal commands only when it is called. This makes a new connection usable at once,
        # and keeps the commands from piling up in a socket that sends nothing.
        self._read_dealer()
        self._update_due()

    def _dial_later(self) -> None:
        """Schedule a redial with backoff, after the connection closed during its handshake."""
        self._close_sockets()
        self._dial_at = self._services.clock() + self._dial_pause
        self._dial_pause = min(2 * self._dial_pause, DIAL_PAUSE_MAX)
        self._update_due()

    def _handshake_failed(self, kind: int) -> bool:
        """Try the peer's next key, or diagnose the failure if every key has failed. Return True if the sockets were
        closed."""
        if kind == zmq.Event.HANDSHAKE_FAILED_AUTH:
            # The peer could decrypt the handshake, so there is no point in trying its other keys.
            self._close_sockets()
            self._report_failure(DENIED, _KEY_REJECTED)
            return True
        known = self._services.keys_of(self.peer)
        is_late = self._services.clock() - self._connected_at > _PROMPT_SECONDS
        if kind == zmq.Event.HANDSHAKE_FAILED_NO_DETAIL and is_late:
            return False  # a timeout is not evidence about the key
        first = self.key not in self._failed_keys
        self._failed_keys.add(self.key)
        if kind == zmq.Event.HANDSHAKE_FAILED_NO_DETAIL and first and known == [self.key]:
            return False  # a single interrupted handshake is not worth a warning
        self._close_sockets()
        if self._failed_keys.issuperset(known):
            self._failed_keys.clear()
            self._diagnose_handshake()
        else:
            self._resolve_at = self._services.clock()  # dial with the next key at once
            self._update_due()
        return True

    def _diagnose_handshake(self) -> None:
        """Read the peer's ZMTP greeting to diagnose a handshake that failed without an explicit rejection.

        The greeting shows whether the peer uses keys. A proxy without a backend sends no greeting at all.
        """
        assert self._target is not None
        self._dial_later()
        greeting = self._greeting = Greeting(self._target)
        if greeting.is_open:
            self._services.poller.watch(greeting.fileno(), self._read_greeting)
            # Treat a timeout as a result too.
            self._dial_at = self._services.clock() + PROBE_TIMEOUT
            self._update_due()

    def _read_greeting(self) -> None:
        assert self._greeting is not None
        mechanism = self._greeting.mechanism()
        if mechanism is None:
            return
        self._drop_greeting()
        has_keys = mechanism == b"CURVE"
        if mechanism and (has_keys or self.key):
            self._dial_at = math.inf
            if (has_keys and self.key) or self.address.is_port_file:
                self._report_failure(INTERRUPTED, _HANDSHAKE_INTERRUPTED)
            else:
                self._report_failure(DENIED, _KEYS_AT_ONE_END)
        else:
            self._dial_later()

    def _drop_greeting(self) -> None:
        greeting, self._greeting = self._greeting, None
        if greeting is not None and greeting.is_open:
            self._services.poller.forget(greeting.fileno())
            greeting.close()

    def _report_failure(self, kind: str, why: str) -> None:
        """Report why the connection failed, and schedule a retry."""
        if why != self._logged_why:
            self._logged_why = why
            _log.warning("cannot talk to peer %s: %s. Retrying.", self.peer, why)
        self._services.report(PeerEvent(kind, self.peer, why))
        self._schedule_lookup(always=True)

    def _read_dealer(self) -> None:
        if self._dealer is not None and _has_frame(self._dealer) and self._services.on_readable is not None:
            self._services.on_readable(self)

    def _connected(self) -> None:
        assert self._dealer is not None
        self._stop_probing()
        self.up = True
        self.reached = self._target
        self._failed_keys.clear()
        self._logged_why = ""
        self.send = sender(self._dealer)
        self._drop_direct()
        if not self.key and self._target is not None:
            self.direct = self._services.dial_directly(self.peer, self._target)
        if self.direct is not None:
            self._read_dealer()  # this makes the new connection usable
            self.send(DIRECT_MARKER)
        self._resolve_at = math.inf
        self._resolve_pause, self._dial_pause = RESOLVE_PAUSE, DIAL_PAUSE
        self._services.report(PeerEvent(UP, self.peer))

    def _drop_direct(self) -> None:
        direct, self.direct = self.direct, None
        if direct is not None:
            direct.close()

    def _disconnected(self) -> None:
        if self.direct is not None:
            self.direct.hang_up()
        self.up = False
        self.send = None
        self._services.report(PeerEvent(DOWN, self.peer))
        self._schedule_lookup()
        self._probes_left = PROBES
        self._probe_pause = PROBE_PAUSE
        self._start_probe()

    def _schedule_lookup(self, *, always: bool = False) -> None:
        """Schedule another DNS lookup in case the peer stays disconnected. A fixed address needs no further lookup."""
        if always or (not self.up and not self.address.fixed):
            share = _PORT_FILE_SHARE if self.address.is_port_file else 1.0
            self._resolve_at = self._services.clock() + self._resolve_pause * share
            self._resolve_pause = min(2 * self._resolve_pause, RESOLVE_PAUSE_MAX)
        else:
            self._resolve_at = math.inf
        self._update_due()

    # -----------------------------------------------------------------------------------------------------------------
    # Detecting that the peer's process has exited.

    def _start_probe(self) -> None:
        assert self._target is not None
        self._probes_left -= 1
        probe = self._probe = Probe(self._target)
        if probe.verdict is PENDING:
            self._services.poller.watch(probe.fileno(), self._read_probe, WRITABLE)
            self._probe_at = self._services.clock() + PROBE_TIMEOUT
        else:
            self._settle_probe()

    def _read_probe(self) -> None:
        assert self._probe is not None
        self._probe.decide()
        self._settle_probe()
        self._update_due()

    def _settle_probe(self) -> None:
        """Handle a probe's result or timeout: report GONE, schedule another probe, or stop probing."""
        assert self._probe is not None
        verdict = self._probe.verdict
        self._drop_probe()
        if verdict is REFUSED:
            self._stop_probing()
            self._services.report(PeerEvent(GONE, self.peer))
        elif verdict is PENDING or self._probes_left == 0:
            self._stop_probing()  # a host that stays silent proves nothing, and is left to the election timeout
        else:
            self._probe_at = self._services.clock() + self._probe_pause
            self._probe_pause *= 2

    def _stop_probing(self) -> None:
        self._drop_probe()
        self._probes_left = 0
        self._probe_at = math.inf

    def _drop_probe(self) -> None:
        probe, self._probe = self._probe, None
        if probe is not None:
            if probe.is_open:
                self._services.poller.forget(probe.fileno())
            probe.close()

    def _end_pause_check(self) -> None:
        pause_check, self._pause_check = self._pause_check, None
        if pause_check is not None:
            pause_check.close()

    def _update_due(self) -> None:
        check_at = math.inf if self._pause_check is None else self._pause_check.due
        self.due = min(self._probe_at, self._resolve_at, self._dial_at, check_at)
        self._services.planned(self.due)


def sender(dealer: zmq.Socket[bytes]) -> Callable[[bytes], bool]:
    """Return a function that sends a frame without releasing the GIL, and returns False on failure. Do not call it
    after the socket is closed."""
    handle = nonblocking.pointer(dealer.underlying) if _zmq_send is not None else None

    def send_frame(frame: bytes) -> bool:
        if handle is not None and _zmq_send(handle, frame, len(frame), _NOBLOCK) >= 0:
            return True
        # Also after a failure: pyzmq repeats a call that a signal has interrupted.
        try:
            dealer.send(frame, _NOBLOCK)
        except zmq.ZMQError:
            return False
        return True

    return send_frame


def _has_frame(dealer: zmq.Socket[bytes]) -> bool:
    """Return whether a frame is waiting. This is cheaper than catching Again, and does not release the GIL."""
    events = dealer.get(_EVENTS)
    assert isinstance(events, int)
    return bool(events & _POLLIN)


def descriptor(zmq_socket: zmq.Socket[bytes]) -> int:
    """Return the socket's edge-triggered file descriptor, which signals pending events."""
    fd = zmq_socket.getsockopt(zmq.FD)
    assert isinstance(fd, int)
    return fd


def milliseconds(seconds: float) -> int:
    """Convert seconds to milliseconds for a libzmq option. The minimum is 1, because 0 has a special meaning."""
    return max(1, round(seconds * 1000))


def _drain(monitor: zmq.Socket[bytes]) -> list[tuple[int, int]]:
    """Return the kind and value of every waiting event, oldest first. The monitor's descriptor is edge-triggered."""
    events: list[tuple[int, int]] = []
    while True:
        try:
            events.append(_EVENT.unpack(monitor.recv_multipart(zmq.NOBLOCK)[0]))
        except zmq.Again:
            return events


def _same_address(one: Any, other: Any) -> bool:
    if isinstance(one, tuple) or isinstance(other, tuple):
        return bool(one[:2] == other[:2])
    return os.fsencode(one) == os.fsencode(other)
