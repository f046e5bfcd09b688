"""A client of a simulated elastic group: the real `Remote`, which is not a pod and outlives the members."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from coord.engine.lock_requests import GRANTED, LockRequest
from coord.options import Options
from coord.remote.engine import Remote
from coord.remote.member_selector import MemberSelector
from coord.testing.random_streams import stream
from coord.transports.base import UP, PeerEvent
from coord.wire.frame import Identity
from elastic.workload import LOCK

if TYPE_CHECKING:
    from elastic.simulation import World


class Client:
    """Starts with the addresses that DNS lists now, and learns later ones from the members. It asks for the lock once,
    and never releases it."""

    def __init__(self, world: World, options: Options) -> None:
        self._world, self.name = world, f"client{len(world.clients)}"
        world.clients[self.name] = self
        rng = stream(world.seed, self.name)
        self._peers: set[str] = set()
        self._events: list[PeerEvent] = []
        self._turns = 0
        self._remote = Remote(
            Identity(f"{self.name}~00000001", rng.getrandbits(64) | 1, 0),
            world.group,
            MemberSelector(sorted(world.zone.addresses), rng),
            options,
            send=self._send,
            set_peers=self._set_peers,
            rng=rng,
            now=world.now,
        )
        self.request = LockRequest(LOCK, notify=self._notified, lost=lambda request, reason: None)
        self._remote.requests.acquire(self.request)
        self._turn()

    @property
    def is_rejected(self) -> bool:
        """Whether the group has rejected its session because of the TTL."""
        return "session_ttl" in str(self._remote.own.refusal)

    def local(self) -> float:
        return self._world.now

    def receive(self, source: str, frame: bytes) -> None:
        self._turn((self._world.pods[source].address.encode(), frame))

    def _turn(self, *frames: tuple[bytes, bytes]) -> None:
        now, events, self._events = self._world.now, self._events, []
        self._turns += 1
        due = self._remote.iterate(now, frames, events, ())
        self._world.timeline.at(max(now if self._events else due, now + 1e-4), self._wake, self._turns)

    def _wake(self, turns: int) -> None:
        if turns == self._turns:
            self._turn()

    def _send(self, address: str, frame: bytes) -> bool:
        place = self._world.place_at(address)
        if place is not None:
            self._world.network.send(self.name, place, frame)
        return place is not None

    def _set_peers(self, peers: Mapping[str, str]) -> None:
        running = [pod.address for pod in self._world.running()]
        self._events += [PeerEvent(UP, address) for address in running if address in peers.keys() - self._peers]
        self._peers = set(peers)

    def _notified(self, request: LockRequest) -> None:
        if request.outcome == GRANTED:
            self._world.checkers.granted(self, request)
