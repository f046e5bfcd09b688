"""An in-memory network for members that run on threads of one process, and a transport that uses it.

The network has the faults that the test kit offers in real time: cuts, delay and loss. `coord.testing.network` has all
other faults, in virtual time. `MemoryNetwork` reads no clock, and `MemoryTransport` drives it with a real one. This
module must use no sockets, and no source of randomness other than the seed.
"""

import heapq
import itertools
import random
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

from coord._platform.statements import InterruptSafeCondition
from coord.errors import ConfigurationError
from coord.transports.base import DOWN, GONE, PAUSED, PROCESS_PAUSED, UNREACHABLE, UP, Arrival, PeerEvent
from coord.transports.pause_check import UNANSWERED

#: A frame or event that is delivered to a member.
type Delivery = bytes | PeerEvent

NETWORK_REASONS = ("not_connected", "queue_full", "cut", "lost")
TRANSPORT_REASONS = ("unknown_peer", "not_connected", "queue_full")


@dataclass(slots=True, frozen=True)
class LinkFaults:
    """The faults of every link. Frames take `delay` seconds, and each is lost with the probability `loss`."""

    delay: float = 0.0
    loss: float = 0.0

    def __post_init__(self) -> None:
        assert self.delay >= 0 and 0 <= self.loss <= 1


@dataclass(slots=True)
class _MemoryLink:
    """A one-way link between two members. It has its own random source, so other links do not affect its losses."""

    rng: random.Random
    cut: bool = False
    in_flight: int = 0
    #: When the last frame arrives, so that frames stay in order when the delay is reduced.
    last_at: float = 0.0


class MemoryNetwork:
    """Carries frames between the members that have called `join`. All methods may be called from any thread.

    `seed` determines all randomness. `queue_frames` limits the frames in flight on one link. `gone_delay` is the number
    of seconds until peers detect a dead process.
    """

    def __init__(
        self,
        seed: int = 0,
        *,
        faults: LinkFaults | None = None,
        queue_frames: int = 1024,
        gone_delay: float = 0.01,
    ) -> None:
        assert queue_frames > 0
        assert gone_delay >= 0
        #: Held by every method; a MemoryTransport sleeps on it.
        self.lock = threading.RLock()
        self.dropped = dict.fromkeys(NETWORK_REASONS, 0)
        self._seed = seed
        self._faults = faults if faults is not None else LinkFaults()
        self._queue_frames = queue_frames
        self._gone_delay = gone_delay
        self._links: dict[tuple[str, str], _MemoryLink] = {}
        #: The number of times each name has joined or been killed. It is odd while the process is alive. Frames in
        #: flight to an earlier incarnation of their target are lost.
        self._incarnations: dict[str, int] = {}
        #: Paused processes. They are alive and keep their connections, but send no greetings.
        self._stopped: set[str] = set()
        #: Pairs of names, in alphabetical order, that have received UP events for each other.
        self._connected_pairs: set[tuple[str, str]] = set()
        #: (when, tie-breaker in order of sending, source or "", target, the target's incarnation, what)
        self._in_flight: list[tuple[float, int, str, str, int, Delivery]] = []
        self._pushed = 0
        #: The latest time given by a caller: when a fault that is set without a time begins or ends.
        self._now = 0.0
        self._transports: dict[str, MemoryTransport] = {}

    # -----------------------------------------------------------------------------------------------------------------
    # Members.

    def join(self, now: float, name: str) -> None:
        """Start the process `name`. For each peer that it can reach, both sides receive an UP event."""
        with self.lock:
            assert not self.alive(name), f"{name} is already running"
            self._now = max(self._now, now)
            self._incarnations[name] = self._incarnations.get(name, 0) + 1
            self._connect(now)

    def kill(self, now: float, name: str) -> None:
        """Kill the process `name`. Connected processes receive DOWN and then GONE. Partitioned processes receive
        nothing."""
        with self.lock:
            assert self.alive(name), f"{name} is not running"
            for other in sorted(self._incarnations):
                pair = min(name, other), max(name, other)
                if pair in self._connected_pairs and self.connected(name, other):
                    at = now + self._faults.delay
                    self._push_event(at, other, PeerEvent(DOWN, name))
                    self._push_event(at + self._gone_delay, other, PeerEvent(GONE, name))
                self._connected_pairs.discard(pair)
            self._incarnations[name] += 1
            self._stopped.discard(name)
            self._transports.pop(name, None)

    def stop(self, name: str) -> None:
        """Mark the process `name` as paused, as by SIGSTOP, until `resume`. The caller must stop running its loop."""
        with self.lock:
            self._stopped.add(name)

    def resume(self, name: str) -> None:
        with self.lock:
            self._stopped.discard(name)

    def check_paused(self, now: float, name: str, peer: str, timeout: float) -> None:
        """Simulate a call of `Transport.check_paused` by the process `name`."""
        with self.lock:
            why = self._check_result(name, peer)
            if why:
                wait = timeout if why == PROCESS_PAUSED else UNANSWERED * timeout
                self._push_event(now + wait, name, PeerEvent(PAUSED, peer, why))

    def _check_result(self, name: str, peer: str) -> str:
        """Return the result that `name` would get from checking `peer` now, or "" if there is nothing to report."""
        if self.alive(peer) and self.connected(name, peer):
            return PROCESS_PAUSED if peer in self._stopped else ""
        return UNREACHABLE if self.alive(peer) else ""

    def alive(self, name: str) -> bool:
        with self.lock:
            return self._incarnations.get(name, 0) % 2 == 1

    def connected(self, one: str, other: str) -> bool:
        """Return whether both processes are alive and neither direction between them is cut."""
        with self.lock:
            return (
                one != other
                and self.alive(one)
                and self.alive(other)
                and not self._link(one, other).cut
                and not self._link(other, one).cut
            )

    # -----------------------------------------------------------------------------------------------------------------
    # Frames.

    def send(self, now: float, source: str, target: str, frame: bytes) -> bool:
        """Send one frame. Return False if it is rejected. True does not guarantee delivery."""
        with self.lock:
            link = self._link(source, target)
            is_lost = link.rng.random() < self._faults.loss
            if not self.alive(source) or not self.alive(target):
                self.dropped["not_connected"] += 1
                return False
            if link.cut:
                self.dropped["cut"] += 1
                return True
            if link.in_flight >= self._queue_frames:
                self.dropped["queue_full"] += 1
                return False
            if is_lost:
                self.dropped["lost"] += 1
                return True
            link.last_at = max(now + self._faults.delay, link.last_at)
            link.in_flight += 1
            self._push(link.last_at, source, target, frame)
            return True

    def due(self, now: float) -> list[tuple[str, Delivery]]:
        """Remove and return all deliveries that are due at `now`, in order of arrival.

        Each item is a (target, delivery) pair. A delivery is a frame or an event.
        """
        return [(target, what) for _, target, what in self._take_due(now)]

    def _take_due(self, now: float) -> list[tuple[str, str, Delivery]]:
        """Work like `due`, but return (source, target, delivery) tuples. The source of an event is ""."""
        arrived: list[tuple[str, str, Delivery]] = []
        with self.lock:
            self._now = max(self._now, now)
            while self._in_flight and self._in_flight[0][0] <= now:
                _, _, source, target, incarnation, what = heapq.heappop(self._in_flight)
                if source:
                    link = self._link(source, target)
                    link.in_flight -= 1
                    if link.cut:
                        self.dropped["cut"] += 1
                        continue
                if self._incarnations[target] != incarnation:
                    self.dropped["not_connected"] += bool(source)
                    continue
                if isinstance(what, PeerEvent) and not self._is_still_valid(what, target):
                    continue
                arrived.append((source, target, what))
        return arrived

    def next_due(self) -> float | None:
        """Return when the next frame or event arrives, or None if nothing is in flight."""
        with self.lock:
            return self._in_flight[0][0] if self._in_flight else None

    # -----------------------------------------------------------------------------------------------------------------
    # Faults. Each stays in effect until it is changed.

    def set_faults(self, faults: LinkFaults) -> None:
        with self.lock:
            self._faults = faults

    def cut(self, source: str, target: str) -> None:
        """Drop all frames from `source` to `target`, including those in flight. The other direction is unaffected."""
        with self.lock:
            self._link(source, target).cut = True

    def partition(self, *groups: Iterable[str]) -> None:
        """Partition the network into `groups`, replacing all earlier cuts. Any process not listed in a group is
        isolated.
        """
        with self.lock:
            side = {name: number for number, group in enumerate(groups) for name in group}
            names = sorted({*self._incarnations, *side})
            for source in names:
                for target in names:
                    if source != target:
                        self._link(source, target).cut = source not in side or side[source] != side.get(target)
            self._connect(self._now)

    def isolate(self, name: str) -> None:
        """Partition `name` from all other processes, in both directions."""
        with self.lock:
            for other in sorted(self._incarnations):
                if other != name:
                    self.cut(name, other)
                    self.cut(other, name)

    def heal(self) -> None:
        """Reconnect all partitioned links. Delay and loss stay in effect."""
        with self.lock:
            for link in self._links.values():
                link.cut = False
            self._connect(self._now)

    # -----------------------------------------------------------------------------------------------------------------

    def attach(self, name: str, transport: MemoryTransport) -> None:
        """Deliver the frames and events for `name` to `transport` until the process `name` is killed."""
        with self.lock:
            self._transports[name] = transport

    def attached(self, name: str) -> MemoryTransport | None:
        with self.lock:
            return self._transports.get(name)

    def deliver(self, now: float) -> None:
        """Deliver all due frames and events. A delivery is lost if its target has no attached transport."""
        with self.lock:
            for source, target, what in self._take_due(now):
                transport = self._transports.get(target)
                if transport is not None:
                    transport.take(source, what)

    def _connect(self, now: float) -> None:
        """Send UP events to every pair of processes that has become connected."""
        names = sorted(self._incarnations)
        for pair in itertools.combinations(names, 2):
            if pair not in self._connected_pairs and self.connected(*pair):
                self._connected_pairs.add(pair)
                for one, other in (pair, pair[::-1]):
                    self._push_event(now + self._faults.delay, one, PeerEvent(UP, other))

    def _is_still_valid(self, event: PeerEvent, target: str) -> bool:
        """Return whether `event` is still valid for `target`. Only PAUSED and GONE events can become invalid."""
        if event.kind == PAUSED:
            return event.why == self._check_result(target, event.peer)
        return event.kind != GONE or self._refuses(event.peer, target)

    def _refuses(self, peer: str, target: str) -> bool:
        """Return whether `target` can detect that `peer` is gone, because the peer's machine refuses connections."""
        return not self.alive(peer) and not self._link(peer, target).cut and not self._link(target, peer).cut

    def _link(self, source: str, target: str) -> _MemoryLink:
        link = self._links.get((source, target))
        if link is None:
            link = self._links[source, target] = _MemoryLink(random.Random(repr((self._seed, source, target))))
        return link

    def _push_event(self, at: float, target: str, event: PeerEvent) -> None:
        self._push(at, "", target, event)

    def _push(self, at: float, source: str, target: str, what: Delivery) -> None:
        heapq.heappush(self._in_flight, (at, self._pushed, source, target, self._incarnations[target], what))
        self._pushed += 1
        transport = self._transports.get(target)
        if transport is not None:
            transport.notify()


class MemoryTransport:
    """Implements `coord.transports.base.Transport` over a `MemoryNetwork`, in which peers are identified by name.

    The addresses passed to `set_peers` are ignored, and a route is the sender's name. `clock` returns the network's
    time in seconds, and must be the same for all transports of a network. To peers, `close` looks the same as
    `MemoryNetwork.kill`.
    """

    def __init__(
        self,
        network: MemoryNetwork,
        name: str,
        clock: Callable[[], float] = time.monotonic,
        *,
        queue_frames: int = 1024,
    ) -> None:
        assert name
        assert queue_frames > 0
        self._network = network
        self._name = name
        self._clock = clock
        self._queue_frames = queue_frames
        self._changed = InterruptSafeCondition(network.lock)
        self._peers: frozenset[str] = frozenset()
        self._up: set[str] = set()
        self._inbox: deque[Arrival] = deque()
        self._events: deque[PeerEvent] = deque(maxlen=queue_frames)
        self._woken = False
        self._running = False
        self._dropped = dict.fromkeys(TRANSPORT_REASONS, 0)

    @property
    def address(self) -> str:
        return f"memory://{self._name}" if self._running else ""

    def start(self) -> None:
        with self._network.lock:
            if self._network.alive(self._name):
                raise ConfigurationError(
                    f"bind: {self._name!r} is already in this network. Close the transport that uses the name first."
                )
            self._network.attach(self._name, self)
            self._network.join(self._clock(), self._name)
            self._running = True

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        with self._network.lock:
            self._peers = frozenset(addresses)
            self._up &= self._peers
            for peer in sorted(self._peers):
                if self._running and self._network.connected(self._name, peer):
                    self._report(PeerEvent(UP, peer))

    def send(self, peer: str, frame: bytes) -> bool:
        with self._network.lock:
            if peer not in self._peers:
                self._dropped["unknown_peer"] += 1
                return False
            return self._send(peer, frame)

    def reply(self, route: bytes, frame: bytes) -> bool:
        with self._network.lock:
            return self._send(route.decode(errors="replace"), frame)

    def _send(self, target: str, frame: bytes) -> bool:
        if self._running and self._network.send(self._clock(), self._name, target, frame):
            return True
        self._dropped["queue_full" if self._network.connected(self._name, target) else "not_connected"] += 1
        return False

    def poll(self, timeout: float) -> None:
        with self._changed:
            now = self._clock()
            deadline = now + timeout
            self._network.deliver(now)
            while self._running and not (self._woken or self._inbox or self._events) and now < deadline:
                arrival = self._network.next_due()
                until = deadline if arrival is None else min(deadline, arrival)
                self._changed.wait(min(max(until - now, 0.0), threading.TIMEOUT_MAX))
                now = self._clock()
                self._network.deliver(now)
            self._woken = False

    def receive(self, limit: int) -> list[Arrival]:
        with self._network.lock:
            return [self._inbox.popleft() for _ in range(min(limit, len(self._inbox)))]

    def events(self) -> list[PeerEvent]:
        with self._network.lock:
            taken = list(self._events)
            self._events.clear()
            return taken

    def check_paused(self, peer: str, timeout: float) -> None:
        with self._network.lock:
            if peer in self._up:
                self._network.check_paused(self._clock(), self._name, peer, timeout)

    def check_address(self, peer: str) -> None:
        """Do nothing, because addresses in this network contain no host names."""

    def wake(self) -> None:
        with self._changed:
            self._woken = True
            self._changed.notify_all()

    def key_of(self, route: bytes) -> bytes:
        return b""

    def rebind(self) -> None:
        """Do nothing: this transport has no socket files."""

    def why_not_listening(self) -> str:
        return ""

    def watch(self, fd: int, ready: Callable[[], None]) -> None:
        raise NotImplementedError("MemoryTransport does not support file descriptors")

    def forget(self, fd: int) -> None:
        raise NotImplementedError("MemoryTransport does not support file descriptors")

    def dropped(self) -> Mapping[str, int]:
        return self._dropped

    def close(self) -> None:
        with self._changed:
            if not self._running:
                return
            self._running = False
            # If it was killed, another transport may already have its name.
            if self._network.attached(self._name) is self:
                self._network.kill(self._clock(), self._name)
            self._inbox.clear()
            self._changed.notify_all()

    def abandon(self) -> None:
        """Mark the transport as stopped in a forked child. Do not touch the network, whose lock may be held forever."""
        self._running = False

    def take(self, source: str, what: Delivery) -> None:
        """Accept a frame or event. The network calls this while holding its lock."""
        if isinstance(what, PeerEvent):
            self._report(what)
        elif len(self._inbox) < self._queue_frames:
            self._inbox.append((source.encode(), what))
        else:
            self._dropped["queue_full"] += 1
        self._changed.notify_all()

    def notify(self) -> None:
        """Wake `poll`, because a new delivery may be due earlier. The network calls this while holding its lock."""
        self._changed.notify_all()

    def _report(self, event: PeerEvent) -> None:
        """Queue `event` unless it is about an unknown peer or is a duplicate UP, which `set_peers` can cause."""
        if event.peer not in self._peers or (event.kind == UP and event.peer in self._up):
            return
        if event.kind == UP:
            self._up.add(event.peer)
        elif event.kind != PAUSED:
            self._up.discard(event.peer)
        self._events.append(event)
