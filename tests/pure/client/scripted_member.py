"""A client's engine in virtual time, attached to a member whose messages the test writes."""

import random
from dataclasses import replace
from typing import Any

import coord
from coord._client.lock_request import LockRequest
from coord._client.remote.engine import Remote
from coord._client.remote.member_selector import MemberSelector
from coord._consensus.machine import command_checks, commands, replies
from coord._consensus.raft.batch import ENTRY_OVERHEAD_BYTES
from coord._consensus.wire.client_codec import decode_from_client, encode
from coord._consensus.wire.client_messages import (
    ATTACHED,
    OVER,
    Attach,
    AttachResponse,
    Renew,
    Renewed,
    Replies,
    Submit,
    Taken,
    Welcome,
    group_hash,
)
from coord._consensus.wire.frame import Identity
from coord._consensus.wire.version import NEWEST
from coord.transports.base import UP, PeerEvent

OPTIONS = replace(coord.Options(), heartbeat=0.05, election_timeout=(0.3, 0.6), session_ttl=2.0)
A, B = "tcp://10.0.0.1:7400", "tcp://10.0.0.2:7400"
MEMBERS = [("a", A, True), ("b", B, True)]
HASH = group_hash("coord")


class Harness:
    """Runs a client and records its messages. The test plays the member."""

    def __init__(self, *addresses: str, options: coord.Options = OPTIONS) -> None:
        self.now = 100.0
        self.said: list[tuple[str, Any]] = []
        self.peers: dict[str, str] = {}
        self.told: list[Any] = []
        self._events: list[PeerEvent] = []
        self._frames: list[tuple[bytes, bytes]] = []
        self.remote = Remote(
            Identity("me~00000001", 77, 0),
            "coord",
            MemberSelector(addresses or [A], random.Random(1)),
            options,
            send=self._send,
            set_peers=self._set_peers,
            rng=random.Random(2),
            now=self.now,
        )

    def _send(self, address: str, frame: bytes) -> bool:
        name = {A: "a", B: "b"}[address]
        self.said.append((address, decode_from_client(frame, member(name)).message))
        return address in self.peers

    def _set_peers(self, peers: Any) -> None:
        for address in peers.keys() - self.peers.keys():
            self._events.append(PeerEvent(UP, address))
        self.peers = dict(peers)

    def iterate(self, seconds: float = 0.0, **arguments: Any) -> float:
        self.now += seconds
        frames, self._frames = self._frames, []
        events, self._events = self._events, []
        return self.remote.iterate(self.now, frames, events, **arguments)

    def hear(self, *messages: Any, address: str = A) -> None:
        """Deliver `messages` from the member at `address`, and run one loop iteration."""
        name = {A: "a", B: "b"}[address]
        for message in messages:
            frame = encode(member(name), "me~00000001", message, recipient_incarnation=77, version=NEWEST)
            self._frames.append((address.encode(), frame))
        self.iterate()

    def event(self, kind: str, address: str = A) -> None:
        self._events.append(PeerEvent(kind, address))
        self.iterate()

    def heard(self, kind: type[Any]) -> list[Any]:
        """Return the messages of type `kind` that the client has sent since the last such call."""
        found = [message for _, message in self.said if type(message) is kind]
        self.said = [entry for entry in self.said if type(entry[1]) is not kind]
        return found

    # Steps that most tests begin with.

    def settle(self, address: str = A) -> None:
        """Attach the client to a member, without opening its session."""
        self.iterate()
        self.iterate()
        self.hear(welcome(), address=address)
        (attach,) = self.heard(Attach)
        self.hear(AttachResponse(attach.session, 1, OVER, [], []), address=address)
        assert self.remote.connection.address == address, "it is not attached"

    def open(self) -> int:
        """Attach the client, open its session, and return the session's id."""
        self.settle()
        (submit,) = self.heard(Submit)
        session: int = command(submit.entries[0])[1]
        self.hear(Taken(submit.stream, 1, True), Replies(session, 5, [(0, (replies.OK, 5, 0))]))
        (renew,) = self.heard(Renew)
        self.hear(Renewed(session, renew.number, True, 1, 0))
        assert self.remote.session_open
        return session

    def put(self, key: str = "k") -> Any:
        """Start a write, and return its proposal."""
        proposal = self.remote.numbering.begin(
            commands.put,
            (key, b"v"),
            self.told.append,
            most=100,
            max_bytes=1 << 20,
            timeout=0.0,
            expires_at=float("inf"),
        )
        self.iterate(proposals=[proposal])
        return proposal

    def acquire(self, name: str = "lock") -> LockRequest:
        request = LockRequest(name, notify=self.told.append, lost=lambda request, reason: self.told.append(reason))
        self.remote.requests.acquire(request)
        self.iterate()
        return request


def member(name: str) -> Identity:
    return Identity(name, 5, 1234, 99)


def welcome(state: str = ATTACHED, leader: str = "a", index: int = 1) -> Welcome:
    return Welcome(HASH, state, leader, 3, MEMBERS, 1, {}, index)


def command(entry: bytes) -> tuple[Any, ...]:
    return command_checks.decode(entry[ENTRY_OVERHEAD_BYTES:])
