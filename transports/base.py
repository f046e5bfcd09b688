"""The transport interface, which sends datagrams between named members and reports connection events.

A transport may lose, delay or duplicate a frame, but never silently corrupts or merges frames. It treats frames as
opaque bytes, which `coord._consensus.wire.peer_codec` and higher layers validate. With CURVE keys, a transport also
authenticates the process at the other end of each connection, and drops frames that claim to come from another process.
"""

from collections.abc import Callable, Mapping
from typing import NamedTuple, Protocol

#: (route, frame): a received frame and the connection it arrived on. A route is valid only for `reply` and `key_of`.
type Arrival = tuple[bytes, bytes]

#: The name prefix of a peer that is known only by its address. Any member may answer at that address.
UNNAMED_PREFIX = "~"

#: There is a connection to the peer.
UP = "up"
#: The connection to the peer ended.
DOWN = "down"
#: The peer's process is gone: its connection ended and a new one was refused. It follows DOWN. See
#: "Fast failover" in docs/internals/design.md.
GONE = "gone"
#: The peer's process appears to be paused, and `why` shows whether its machine responds. This is only a hint, and is
#: reported only after `check_paused`.
PAUSED = "still"
PROCESS_PAUSED, UNREACHABLE = "stands still", "cannot be reached"
#: An explicit refusal: the peer rejected this process's key, only one end has keys, or no key is known for the peer.
#: `why` is a sentence about the peer.
DENIED = "denied"
#: Several handshakes in a row ended without a reason. A wrong key for the peer and a faulty network both look like
#: this, so it is not an authentication failure. `why` is a sentence about the peer.
INTERRUPTED = "interrupted"
#: The lookup of a disconnected peer's host name has finished. `why` is the error, or "" after a success.
LOOKUP = "lookup"


class PeerEvent(NamedTuple):
    kind: str
    peer: str
    why: str = ""


class Transport(Protocol):
    """One member's endpoint. Call `start` first. Except for `wake`, only one thread at a time may call its methods."""

    @property
    def address(self) -> str:
        """The address at which local processes can connect. Empty before `start`, and for a send-only transport."""
        ...

    def start(self) -> None:
        """Bind the sockets and start the transport.

        Raises ConfigurationError on failure, for example if the address is in use, malformed or not local.
        """
        ...

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        """Replace the set of peers to connect to.

        This never blocks, because names are resolved in the background. It never raises, because some addresses come
        from other members. An address that cannot be dialled is logged and skipped.
        """
        ...

    def send(self, peer: str, frame: bytes) -> bool:
        """Send a frame without blocking or raising. If it cannot be sent immediately, it may be queued until `poll`.

        Return False and count the drop if there is no connection, the queue is full or the peer is unknown.
        """
        ...

    def poll(self, timeout: float) -> None:
        """Sleep until a frame or a peer event arrives, `wake` is called, or `timeout` seconds pass. May return
        early."""
        ...

    def receive(self, limit: int) -> list[Arrival]:
        """Return up to `limit` received frames, without blocking or raising. Invalid frames are counted and skipped.

        Only `poll` detects new frames, so call it in every loop iteration, even if only with a timeout of 0.
        """
        ...

    def reply(self, route: bytes, frame: bytes) -> bool:
        """Send a frame back over the connection `route`, without blocking or raising.

        Return False and count the drop if the connection has closed, or if the peer is not reading and the short queue
        is full. A member may receive a reply with some delay, and cannot reply to it.
        """
        ...

    def events(self) -> list[PeerEvent]:
        """Return the connection events since the last call."""
        ...

    def check_paused(self, peer: str, timeout: float) -> None:
        """Start checking whether the peer's process is paused.

        If it is, `events` reports PAUSED after about `timeout` seconds, or after three times as long if its machine
        does not respond either. A CPU-bound process does not count as paused. If the check is inconclusive, nothing is
        reported.
        """
        ...

    def check_address(self, peer: str) -> None:
        """Resolve a connected peer's host name again in the background, because the peer does not respond as expected.

        If the name no longer lists the connected address, `events` reports DOWN, and the new address is dialled. The
        connection is kept if its address is still listed, or if the lookup fails or finds no address.
        """
        ...

    def rebind(self) -> None:
        """Recreate listening sockets that have been lost.

        A socket is lost if its file was deleted or replaced, or if it was closed because file descriptors ran out.

        Call this about once a second. It never blocks. A failure is logged, and the next call retries.
        """
        ...

    def why_not_listening(self) -> str:
        """Return why a listening socket is lost and `rebind` has not restored it, or "" if all accept connections."""
        ...

    def wake(self) -> None:
        """Interrupt the current or next `poll`. Any thread may call this, even after `close`."""
        ...

    def key_of(self, route: bytes) -> bytes:
        """Return the peer's public key for the connection `route`, or b"" if the connection needs no key.

        The key of a route never changes, and remains available after the connection has closed.
        """
        ...

    def watch(self, fd: int, ready: Callable[[], None]) -> None:
        """Make `poll` call `ready` whenever the file descriptor `fd` is readable."""
        ...

    def forget(self, fd: int) -> None:
        """Stop watching the file descriptor `fd`. Call this before closing it."""
        ...

    def dropped(self) -> Mapping[str, int]:
        """Return a live view of the number of dropped frames by reason. All reasons are included, even at zero."""
        ...

    def close(self) -> None:
        """Release all sockets and threads, and discard unsent frames. Idempotent, and returns within a second."""
        ...

    def abandon(self) -> None:
        """Discard the transport in a forked child, without affecting the parent. Afterwards, only `wake` and `close`
        may be called, and they do nothing."""
        ...
