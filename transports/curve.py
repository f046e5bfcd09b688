"""Encrypts and authenticates connections with ZeroMQ's CURVE (RFC 26) and ZAP (RFC 27).

Each end proves that it has the secret key for its public key, and the traffic is then encrypted with per-connection
keys. CURVE alone admits any process that knows the server's public key, so the ZAP handler (`ZapHandler`) admits only
trusted keys. libzmq consults the handler for each connection, and the handler responds on the loop thread.
"""

import math
from collections.abc import Callable
from typing import Protocol

import zmq
from zmq.utils import z85

from coord.errors import ConfigurationError
from coord.transports import routes
from coord.transports.base import UNNAMED_PREFIX, Arrival
from coord.transports.poller import Poller

KEY_BYTES = 32
#: The endpoint of the ZAP handler. There is one per context, so the context must not be shared with the application.
_ZAP_ENDPOINT = "inproc://zeromq.zap.01"
_ENCRYPTION_BYTES = 33
_ZAP_DOMAIN = b"coord"
#: The maximum number of ZAP requests handled in one batch.
_ZAP_BATCH_MAX = 256
#: Seconds between two checks whether the keys have changed.
_KEY_REFRESH_SECONDS = 1.0


class Keyring(Protocol):
    """Provides this process's own CURVE key and the keys that it trusts.

    The methods are called on the background thread, so they must not block.
    """

    @property
    def secret(self) -> bytes: ...
    @property
    def public(self) -> bytes: ...

    def refresh(self) -> None:
        """Reload the keys if they have changed. Called about once a second, and before authenticating connections."""
        ...

    def of_member(self, name: str | None) -> list[bytes]:
        """Return the valid public keys of the member `name`, or of all members if `name` is None."""
        ...

    def admits(self, public: bytes) -> bool:
        """Return whether a process with the public key `public` may connect."""
        ...

    def may_speak_as(self, public: bytes, name: str) -> bool:
        """Return whether the owner of the key `public` may send frames as `name`.

        `name` is either a member name, or a client name followed by "~" and its instance suffix.
        """
        ...


def new_secret() -> bytes:
    """Generate a key pair and return its secret key."""
    _require_curve()
    return z85.decode(zmq.curve_keypair()[1])


def public_of(secret: bytes) -> bytes:
    """Return the public key for `secret`."""
    _require_curve()
    return z85.decode(zmq.curve_public(z85.encode(secret)))


class SharedKey:
    """Implements `Keyring` for the key in a port file, which both ends use. It does not restrict sender names."""

    def __init__(self, secret: bytes) -> None:
        self.secret = secret
        self.public = public_of(secret)

    def refresh(self) -> None:
        """Do nothing, because the key lasts as long as its listener."""

    def of_member(self, name: str | None) -> list[bytes]:
        return [self.public]

    def admits(self, public: bytes) -> bool:
        return public == self.public

    def may_speak_as(self, public: bytes, name: str) -> bool:
        return self.admits(public)


class Authenticator:
    """Authenticates and encrypts a transport's connections, and verifies the sender of each frame.

    Without keys, nothing is encrypted and every sender is trusted.
    """

    def __init__(self, keys: Keyring | None, name_of: Callable[[bytes], str], dropped: dict[str, int]) -> None:
        """Set up authentication. `name_of` extracts a frame's sender name, and `dropped` counts rejected
        connections."""
        self.has_keys = keys is not None
        self._keys = keys
        self._name_of = name_of
        self._dropped = dropped
        self._keys_due = -math.inf
        self._zap_handler: ZapHandler | None = None

    def for_port_file(self, key: bytes) -> Authenticator:
        """Return an authenticator that uses and trusts only the key of a port file."""
        return Authenticator(SharedKey(key), self._name_of, self._dropped)

    def secure_router(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        router: zmq.Socket[bytes],
        poller: Poller,
        count_accepted: Callable[[], int],
    ) -> None:
        """Require authentication on every address that `router` binds from now on. This cannot be undone.

        count_accepted: returns how many connections `router` has accepted so far.
        """
        if self._keys is None:
            return
        self._zap_handler = ZapHandler(context, self._keys, poller, self._dropped, count_accepted)
        router.setsockopt(zmq.CURVE_SERVER, 1)
        router.setsockopt(zmq.CURVE_SECRETKEY, self._keys.secret)
        router.setsockopt(zmq.ZAP_DOMAIN, _ZAP_DOMAIN)
        router.setsockopt(zmq.ZAP_ENFORCE_DOMAIN, 1)  # without a ZAP handler, no process can connect

    def frame_limit(self, frame_bytes: int) -> int:
        """Return the frame size limit for libzmq, which includes the encryption overhead."""
        return frame_bytes + _ENCRYPTION_BYTES if self.has_keys else frame_bytes

    def keys_of(self, peer: str | None) -> list[bytes]:
        """Return the valid keys of `peer`, or of all members if it is None. An empty key means no encryption."""
        if peer is not None and peer.startswith(UNNAMED_PREFIX):
            peer = None
        return [b""] if self._keys is None else self._keys.of_member(peer)

    def secure_dealer(self, dealer: zmq.Socket[bytes], key: bytes) -> None:
        """Configure `dealer` to present this process's key, and to connect only to the owner of the public key
        `key`."""
        if key:
            assert self._keys is not None
            dealer.setsockopt(zmq.CURVE_SERVERKEY, key)
            dealer.setsockopt(zmq.CURVE_PUBLICKEY, self._keys.public)
            dealer.setsockopt(zmq.CURVE_SECRETKEY, self._keys.secret)

    def accepts(self, route: bytes, frame: bytes) -> bool:
        """Return whether the frame really comes from the sender named in it. If not, count the frame as forged."""
        if self._keys is None or self._keys.may_speak_as(routes.key_in(route), self._name_of(frame)):
            return True
        self._dropped["forged"] += 1
        return False

    def client_frames(self, arrived: list[Arrival]) -> list[Arrival]:
        """Filter unauthenticated frames, and return only the frames sent by clients.

        All other frames are dropped and counted as forged.
        """
        trusted = [arrival for arrival in arrived if "~" in self._name_of(arrival[1])]
        self._dropped["forged"] += len(arrived) - len(trusted)
        return trusted

    def may_send(self, key: bytes, frame: bytes) -> bool:
        """Return whether the owner of `key` is allowed to use the sender name in `frame`."""
        return self._keys is None or self._keys.may_speak_as(key, self._name_of(frame))

    def run_checks(self, now: float) -> bool:
        """Do periodic work before each sleep. Return True if work remains, in which case the caller must not sleep."""
        if self._keys is None:
            return False
        if now >= self._keys_due:
            self._keys_due = now + _KEY_REFRESH_SECONDS
            self._keys.refresh()
        if self._zap_handler is None or not self._zap_handler.has_backlog:
            return False
        self._zap_handler.handle_requests()
        return True

    def close(self) -> None:
        if self._zap_handler is not None:
            self._zap_handler.close()


class ZapHandler:
    """The ZAP handler, which decides whether a key may connect. Create it before binding any address that uses it."""

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        keys: Keyring,
        poller: Poller,
        dropped: dict[str, int],
        count_accepted: Callable[[], int],
    ) -> None:
        self._count_accepted = count_accepted
        self._keys = keys
        self._poller = poller
        self._dropped = dropped
        self._socket = context.socket(zmq.REP)
        self._socket.setsockopt(zmq.LINGER, 0)
        self._socket.bind(_ZAP_ENDPOINT)
        #: More connections may wait for an answer.
        self.has_backlog = False
        poller.watch(self._fd, self.handle_requests)
        self.handle_requests()  # the queue does not signal before it was read once

    def handle_requests(self) -> None:
        """Answer libzmq's pending authentication requests."""
        socket = self._socket
        self._keys.refresh()
        for _ in range(_ZAP_BATCH_MAX):
            try:
                version, request, _, _, _, mechanism, *credentials = socket.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                self.has_backlog = False
                return
            public = credentials[0] if mechanism == b"CURVE" and credentials else b""
            if self._keys.admits(public):
                verdict = [b"200", b"OK", routes.user_id(public, self._count_accepted()), b""]
            else:
                self._dropped["unknown_key"] += 1
                verdict = [b"400", b"unknown key", b"", b""]
            socket.send_multipart([version, request, *verdict], zmq.NOBLOCK)
        self.has_backlog = True

    def close(self) -> None:
        self._poller.forget(self._fd)
        self._socket.close(linger=0)

    @property
    def _fd(self) -> int:
        fd = self._socket.getsockopt(zmq.FD)
        assert isinstance(fd, int)
        return fd


def _require_curve() -> None:
    if not zmq.has("curve"):
        raise ConfigurationError(
            "keys: this libzmq was built without CURVE. Install the build bundled with pyzmq: "
            "pip install --force-reinstall pyzmq"
        )
