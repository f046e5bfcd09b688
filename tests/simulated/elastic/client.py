"""A client of a simulated elastic group: the real `Remote`, which is not a pod and outlives the members."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from coord._client.lease import HoldLease
from coord._client.lock_request import GRANTED, LockRequest
from coord._client.remote.engine import Remote
from coord._client.remote.member_selector import MemberSelector
from coord._consensus.wire.frame import Identity
from coord.options import Options
from coord.testing.random_streams import stream
from coord.transports.base import DOWN, UP, PeerEvent
from simulated.elastic.workload import LOCK

if TYPE_CHECKING:
    from simulated.elastic.simulation import ElasticSimulation


class Client:
    """Starts with the addresses that DNS lists now, and learns later ones from the members. It asks for the lock once,
    and never releases it."""

    def __init__(self, sim: ElasticSimulation, options: Options, ttl: float | None = None) -> None:
        self._sim, self.name = sim, f"client{len(sim.clients)}"
        sim.clients[self.name] = self
        rng = stream(sim.seed, self.name)
        self._peers: set[str] = set()
        self._events: list[PeerEvent] = []
        self._iterations = 0
        self._remote = Remote(
            Identity(f"{self.name}~00000001", rng.getrandbits(64) | 1, 0),
            sim.group,
            MemberSelector(sorted(sim.zone.addresses), rng),
            options,
            send=self._send,
            set_peers=self._set_peers,
            rng=rng,
            now=sim.now,
        )
        self.request = LockRequest(LOCK, notify=self._notified, lost=lambda request, reason: None)
        self.request.own_lease = None if ttl is None else HoldLease(ttl, sim.now, options)
        self._remote.requests.acquire(self.request)
        self._iterate()

    @property
    def is_rejected(self) -> bool:
        """Whether the group has rejected its session because of the TTL."""
        return "session_ttl" in str(self._remote.own.refusal)

    def local(self) -> float:
        return self._sim.now

    def receive(self, source: str, frame: bytes) -> None:
        self._iterate((self._sim.pods[source].address.encode(), frame))

    def disconnected(self, address: str) -> None:
        """Report that the process at `address` has closed its sockets."""
        if address in self._peers:
            self._events.append(PeerEvent(DOWN, address))
            self._iterate()

    def _iterate(self, *frames: tuple[bytes, bytes]) -> None:
        now, events, self._events = self._sim.now, self._events, []
        self._iterations += 1
        due = self._remote.iterate(now, frames, events, ())
        self._sim.timeline.at(max(now if self._events else due, now + 1e-4), self._wake, self._iterations)

    def _wake(self, iterations: int) -> None:
        if iterations == self._iterations:
            self._iterate()

    def _send(self, address: str, frame: bytes) -> bool:
        place = self._sim.place_at(address)
        if place is not None:
            self._sim.network.send(self.name, place, frame)
        return place is not None

    def _set_peers(self, peers: Mapping[str, str]) -> None:
        running = [pod.address for pod in self._sim.running()]
        self._events += [PeerEvent(UP, address) for address in running if address in peers.keys() - self._peers]
        self._peers = set(peers)

    def _notified(self, request: LockRequest) -> None:
        if request.outcome == GRANTED:
            self._sim.checkers.granted(self, request)
