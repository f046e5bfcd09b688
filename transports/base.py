"""The transport contract: datagrams between named members, and what is known about their connections.

A transport may lose, delay or repeat a frame, never corrupt one silently and never join two. It knows addresses and
bytes; what is inside a frame is checked by `coord.wire.peer_codec` and above. With keys it also knows which process is
at the other end of a connection, and drops frames that claim to be from another one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple, Protocol

#: (route, frame): a frame that arrived, and the connection it came by. A route is only good for `reply` and `key_of`.
Arrival = tuple[bytes, bytes]

#: Begins the name of a peer of which only the address is known: any member may answer there.
NAMELESS = "~"

#: There is a connection to the peer.
UP = "up"
#: The connection to the peer ended.
DOWN = "down"
#: The peer's process is gone: its connection ended and a new one was refused (architecture 5). It follows DOWN.
GONE = "gone"
#: The peer's process seems to stand still. `why` tells whether its system answers. Only after `doubt`, and no proof.
STILL = "still"
STANDS_STILL, UNREACHABLE = "stands still", "cannot be reached"
#: An explicit refusal: the peer rejected this process's key, only one end has keys, or no key is known for the peer.
#: `why` is a sentence about the peer.
DENIED = "denied"
#: Several handshakes in a row ended without a reason. A wrong key for the peer and a faulty network both look like
#: this, so it is not an authentication failure. `why` is a sentence about the peer.
INTERRUPTED = "interrupted"


class PeerEvent(NamedTuple):
    kind: str
    peer: str
    why: str = ""


class Transport(Protocol):
    """One member's end. Except for `wake`, only one thread at a time may call its methods; `start` comes first."""

    @property
    def address(self) -> str:
        """The address that this end listens on, as this host can dial it; "" before `start` or if it only sends."""
        ...

    def start(self) -> None:
        """Bind and begin. Raises ConfigurationError, as for an address that is in use, malformed or not of this
        host."""
        ...

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        """Connect to exactly these from now on. Never blocks: names are resolved elsewhere. Never raises, because some
        addresses come from other members: one that cannot be dialled is left out, and logged."""
        ...

    def send(self, peer: str, frame: bytes) -> bool:
        """Never blocks, never raises. False: dropped (no connection, full queue, unknown peer); counted. What
        cannot leave at once may wait for a `poll`."""
        ...

    def poll(self, timeout: float) -> None:
        """Sleep until a frame, a peer event or a `wake` may be there, at most `timeout` seconds. May return early."""
        ...

    def receive(self, limit: int) -> list[Arrival]:
        """Up to `limit` frames that have arrived. Never blocks, never raises; invalid frames are counted and left out.
        Only `poll` notices arrivals, so call it every turn, if only with 0."""
        ...

    def reply(self, route: bytes, frame: bytes) -> bool:
        """Send back over the connection on which something came in. Never blocks, never raises. False: dropped (the
        connection is gone, or the other end does not read what it was sent before); counted. The queue is short. A
        member may take its time to receive a reply, and cannot reply to it."""
        ...

    def events(self) -> list[PeerEvent]:
        """What changed about the connections since the last call."""
        ...

    def doubt(self, peer: str, patience: float) -> None:
        """Find out whether that peer's process is stopped. If it is, STILL is among the `events` after about `patience`
        seconds; after three times as long if its machine does not answer either. A process whose interpreter is busy is
        not stopped. Nothing is reported if there is no telling."""
        ...

    def rebind(self) -> None:
        """Listen again wherever a socket file was deleted or replaced, or a socket was closed for lack of file
        descriptors. Call it about once a second. Never blocks; a failure is logged, and the next call retries."""
        ...

    def wake(self) -> None:
        """End the current or next `poll` at once. From any thread, also after `close`."""
        ...

    def key_of(self, route: bytes) -> bytes | None:
        """Return the public key of that connection: empty if it needs none, None if the key is no longer known."""
        ...

    def watch(self, fd: int, ready: Callable[[], None]) -> None:
        """Have `poll` call `ready` whenever that descriptor can be read."""
        ...

    def forget(self, fd: int) -> None:
        """End the `watch` of that descriptor. Call it before closing the descriptor."""
        ...

    def dropped(self) -> Mapping[str, int]:
        """How many frames were dropped, by reason. All reasons are there from the start; the numbers go on rising."""
        ...

    def close(self) -> None:
        """Let go of every socket and thread. Idempotent; returns within a second; loses what was not yet sent."""
        ...

    def abandon(self) -> None:
        """In a forked child: forget the parent's transport without disturbing it. Nothing works afterwards but `wake`
        and `close`, which do nothing."""
        ...
