"""Manages a transport's listening sockets.

These are the `bind` address, the `attach` address, and an additional socket for direct connections to each address.

Socket files can disappear while a member runs, because tmp cleaners delete them. `Listeners.rebind` recreates them."""

import errno
import math
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import zmq

from coord._logs.logs import Log
from coord._platform.descriptors import owned_socket
from coord._platform.sockets import AF_UNIX
from coord.errors import ConfigurationError
from coord.transports.address import Address, bind_endpoint, endpoint_of, explain_bind
from coord.transports.descriptor_limit import descriptors_are_scarce
from coord.transports.direct import Direct, direct_address
from coord.transports.ipc import PathClaim, SocketFile
from coord.transports.poller import Poller
from coord.transports.router import Router
from coord.transports.worker_port import WorkerPort
from coord.transports.zmtp import ZmtpConnection

_log = Log("coord.net")

#: Seconds between two checks of how many file descriptors are left.
_CHECK_SECONDS = 0.5
#: On Windows, libzmq uses the C library's error numbers, and Python uses Winsock's.
_SYSTEM_ERRORS: dict[int | None, int] = {zmq.EADDRINUSE: errno.EADDRINUSE, zmq.EADDRNOTAVAIL: errno.EADDRNOTAVAIL}


class _ListeningSocket:
    """Accepts connections on the background thread, and passes each connection to the `accepted` callback."""

    def __init__(self, poller: Poller, accepted: Callable[[socket.socket], None]) -> None:
        self._poller, self._accepted = poller, accepted
        #: None while it does not listen.
        self.socket: socket.socket | None = None
        #: It stopped listening because `accept` failed.
        self.has_failed = False

    def use(self, listener: socket.socket) -> None:
        """Listen on this socket instead of the previous one."""
        self.close()
        self.socket = listener
        self.has_failed = False
        listener.setblocking(False)
        self._poller.watch(listener.fileno(), partial(self._accept, listener))

    def _accept(self, listener: socket.socket) -> None:
        try:
            connected = owned_socket(lambda: listener.accept()[0])
        except BlockingIOError, ConnectionAbortedError:
            return
        except OSError as error:
            # Closing tells the waiting peers to try again, and keeps the loop from spinning until `rebind`.
            _log.warning("Cannot accept connections from this machine: %s. Retrying.", error)
            self.has_failed = True
            self.close()
            return
        self._accepted(connected)

    def close(self) -> None:
        if self.socket is not None:
            self._poller.forget(self.socket.fileno())
        self.abandon()

    def abandon(self) -> None:
        """Close the socket without touching the poller, which a forked child shares with its parent."""
        listener, self.socket = self.socket, None
        if listener is not None:
            listener.close()


class _DirectListener(_ListeningSocket):
    """Accepts direct connections for a libzmq endpoint. If this socket is unavailable, frames go through libzmq."""

    def __init__(self, poller: Poller, accepted: Callable[[socket.socket], None], endpoint: str) -> None:
        super().__init__(poller, accepted)
        self._name = direct_address(endpoint)
        self._file = None if self._name.startswith("\0") else SocketFile(self._name)

    def listen(self) -> None:
        """Start listening, unless the socket is already listening or cannot be created.

        If the endpoint is a path, the caller must have locked that path.
        """
        with suppress(OSError):
            if self._file is None:
                if self.socket is None:
                    self.use(socket.create_server(self._name, family=AF_UNIX))
            elif self.socket is None or not self._file.exists():
                self.use(self._file.listen(private=True))

    def remove_file(self) -> None:
        if self._file is not None:
            self._file.remove()


class Listeners:
    """All listening sockets of one transport."""

    def __init__(self, poller: Poller, direct: Direct) -> None:
        self._poller, self._direct = poller, direct
        self._workers = _ListeningSocket(poller, partial(direct.accept_worker, ZmtpConnection))
        self._attach_claim: PathClaim | None = None
        self._bind_claim: PathClaim | None = None
        self._router: Router | None = None
        #: By the claim on the endpoint's path; None for an endpoint that has no file.
        self._direct_listeners: dict[PathClaim | None, _DirectListener] = {}
        self._check_at = -math.inf

    def attach(self, address: Address) -> str:
        """Listen for the workers of this host, and return the address that they dial. Raises ConfigurationError."""
        claim = self._attach_claim = PathClaim(address, "attach", private=True, key=b"")
        self._workers.use(claim.listen())
        endpoint = bind_endpoint(address)[0]
        self._listen_direct(endpoint, claim, workers=True)
        return endpoint

    def attach_port(self, address: Address, port: WorkerPort, key: bytes) -> str:
        """Like `attach`, for a port file. `port` accepts the connections, and requires `key`."""
        claim = self._attach_claim = PathClaim(address, "attach", private=True, key=key)
        port.use(claim.listen())
        return address.text

    def bind(self, address: Address, router: Router, *, direct: bool, key: bytes) -> str:
        """Make the ROUTER listen, and return the address that peers dial. Raises ConfigurationError.

        direct: also accept direct connections, which are not encrypted.
        key: see `PathClaim`.
        """
        self._router = router
        endpoint, ipv6 = bind_endpoint(address)
        claim = None
        if address.path and not address.path.startswith("@"):
            # Create the socket here, because libzmq would make it world-writable if the umask is 0.
            claim = self._bind_claim = PathClaim(address, "bind", private=False, key=key)
        if direct and (address.path or address.port):
            # First, because a peer dials it only once, right after libzmq has accepted its connection.
            self._listen_direct(endpoint, claim, workers=False)
        try:
            listener = claim.listen() if claim else None
            if listener is not None and address.is_port_file:
                router.bind(endpoint_of(*listener.getsockname()), listener=listener)
                return endpoint
            bound = router.bind(endpoint, ipv6=ipv6, listener=listener)
        except (OSError, zmq.ZMQError) as error:
            number = _SYSTEM_ERRORS.get(error.errno, error.errno)
            raise ConfigurationError(explain_bind(address, "bind", number, error.strerror or str(error))) from error
        if direct and not (address.path or address.port):
            self._listen_direct(bound, None, workers=False)
        return bound

    def _listen_direct(self, endpoint: str, claim: PathClaim | None, *, workers: bool) -> None:
        if self._direct.wanted:
            accepted = partial(self._direct.accept, worker=workers)
            acceptor = self._direct_listeners[claim] = _DirectListener(self._poller, accepted, endpoint)
            acceptor.listen()

    def rebind(self) -> None:
        """See `Transport.rebind`."""
        attach, bind = self._attach_claim, self._bind_claim
        if attach is not None and (listener := attach.renew(closed=self._workers.has_failed)):
            self._workers.use(listener)
        replacement = bind.renew() if bind is not None else None
        for claim, acceptor in self._direct_listeners.items():
            if claim is None or claim.held:
                acceptor.listen()
        if replacement is not None:
            assert self._router is not None, "a bind claim requires a router"
            self._router.rebind(replacement)

    def problem(self) -> str:
        """See `Transport.why_not_listening`."""
        reasons = [claim.problem for claim in (self._attach_claim, self._bind_claim) if claim is not None]
        if self._workers.has_failed:
            reasons.append("attach: accepting a connection failed")
        return next(filter(None, reasons), "")

    def hide_if_scarce(self, now: float) -> None:
        """Hide the ROUTER's socket file while few file descriptors are left.

        libzmq (at least up to 4.3.5) aborts the process if it runs out of descriptors while accepting a connection on a
        Unix socket.
        """
        claim = self._bind_claim
        if claim is None or now < self._check_at:
            return
        self._check_at = now + _CHECK_SECONDS
        hide = descriptors_are_scarce()
        if hide != claim.hidden:
            if hide:
                _log.warning("This process has almost no file descriptors left, so its ipc address is unavailable.")
            claim.hide(hide)

    def close(self) -> None:
        """Stop accepting connections. The ROUTER closes its own socket."""
        for acceptor in (self._workers, *self._direct_listeners.values()):
            acceptor.close()

    def release(self) -> None:
        """Remove the socket files and unlock their paths. Call this after closing all sockets."""
        for acceptor in self._direct_listeners.values():
            acceptor.remove_file()
        for claim in filter(None, (self._attach_claim, self._bind_claim)):
            claim.release()

    def abandon(self) -> None:
        """Close the file descriptors in a forked child, without removing the parent's socket files."""
        for acceptor in (self._workers, *self._direct_listeners.values()):
            acceptor.abandon()
        for claim in filter(None, (self._attach_claim, self._bind_claim)):
            claim.abandon()
