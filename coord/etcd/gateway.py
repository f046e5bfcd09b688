"""Requests to etcd's JSON gateway: connections, the login, and the change to another server. For any thread.

It keeps connections itself, not in urllib3's pools: it has to know whether a request has left, to end a stream from
another thread, and to let go after a fork.

What must not live here: what requests contain (`coord.etcd.kv`), which keys a group has (`coord.etcd.layout`).
"""

from __future__ import annotations

import json
import math
import os
import random
import socket
import ssl
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from http.client import HTTPException
from typing import Any

from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.exceptions import HTTPError
from urllib3.response import HTTPResponse

from coord.errors import (
    AuthenticationError,
    ClosedError,
    Compacted,
    ConfigurationError,
    CoordError,
    IdentityError,
    OutcomeUnknown,
    QuotaExceeded,
    Unavailable,
)
from coord.etcd.address import Address
from coord.etcd.login import Login, LoginPending
from coord.etcd.retry import Retries, backoff
from coord.etcd.stream import Stream
from coord.system.clock import clock
from coord.system.threads import Event

Json = dict[str, Any]

_BROKEN = (OSError, HTTPException, HTTPError, ValueError, RecursionError)
_IDLE_MAX = 8
_ANSWER_BYTES_MAX = 256 << 20
_PIECE_BYTES = 64 << 10
#: A server that is slow gets up to so many times the usual patience.
_PATIENCE_TIMES = 5
#: The usual timeout of a login. When a fleet logs in together, each login takes as long as all of them.
_LOGIN_SECONDS = 20.0
#: The system finds out within half a minute that a silent connection is dead.
_SOCKET_OPTIONS: list[tuple[int, int, int | bytes]] = [
    (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    *(
        (socket.IPPROTO_TCP, getattr(socket, name), value)
        for name, value in (("TCP_KEEPIDLE", 10), ("TCP_KEEPALIVE", 10), ("TCP_KEEPINTVL", 5), ("TCP_KEEPCNT", 3))
        if hasattr(socket, name)
    ),
]


class NoLease(CoordError):
    """The lease has expired, or was revoked; the request had no effect."""


class LeaseExists(CoordError):
    """A lease with this id was granted before."""


class FutureRevision(CoordError):
    """etcd has not come to this revision yet."""


class _LoggedOut(Unavailable):
    """The client has no valid token; the request had no effect, and the server is not at fault."""


class _AuthenticationDisabled(AuthenticationError):
    """etcd has authentication disabled, and so refuses a login."""


_LOGIN = "check the user and the password in the address, and that its role may read and write the group's prefix"
_NO_GATEWAY = (
    "the server has no JSON gateway (404 page not found). etcd's gRPC proxy and peer port have none. Use the client "
    "ports of etcd's own servers, and set `enable-grpc-gateway: true` if they are configured by a file"
)
_LESS = "nothing was changed; write less at once, or raise etcd's"
#: By etcd's words, as its codes are too coarse. After any other error a write may still happen.
_REFUSALS: tuple[tuple[str, type[CoordError], str], ...] = (
    ("requested lease not found", NoLease, "nothing was changed"),
    ("lease already exists", LeaseExists, "nothing was changed"),
    ("is a future revision", FutureRevision, "nothing was read"),
    ("has been compacted", Compacted, "read the present state"),
    ("too many operations", QuotaExceeded, f"{_LESS} --max-txn-ops"),
    ("request is too large", QuotaExceeded, f"{_LESS} --max-request-bytes"),
    ("larger than max", QuotaExceeded, f"{_LESS} --max-request-bytes"),
    ("space exceeded", QuotaExceeded, "compact and defragment etcd, then disarm its alarm"),
    ("too many requests", Unavailable, "it had no effect"),
    ("invalid auth token", _LoggedOut, "it had no effect"),
    ("revision of auth store is old", _LoggedOut, "it had no effect"),
    ("revision in header is old", _LoggedOut, "it had no effect"),
    # Not "authentication handshake failed", which is a gateway that cannot reach its own server.
    ("authentication failed", AuthenticationError, _LOGIN),
    ("authentication is not enabled", _AuthenticationDisabled, "no login is needed"),
    ("user name is empty", AuthenticationError, _LOGIN),
    ("permission denied", AuthenticationError, _LOGIN),
    ("CommonName", AuthenticationError, "use a certificate without a common name, and log in by password"),
)


class Gateway:
    """Speaks to one server of a cluster at a time, and to the next when that one fails. Deadlines go by `clock`."""

    def __init__(self, address: Address, patience: float = 2.0) -> None:
        """patience: seconds that a server has to answer, before the next one is asked."""
        self.address = address
        self._patience = patience
        #: Of the first answer. An answer with another one raises IdentityError.
        self.cluster_id = 0
        #: A revision that etcd has reached. If it later has a lower one, it `went_back`: IdentityError from then on.
        self.revision = 0
        self.went_back = False
        self._server = random.SystemRandom().choice(address.servers)
        self._login = Login(address, self._authenticate, self.sleep, longest_backoff=2 * patience)
        #: Why servers have failed, since the last answer.
        self._failures: dict[tuple[str, int], str] = {}
        self._idle: deque[tuple[tuple[str, int], HTTPConnection]] = deque()
        #: With their sockets, once connected. A connection forgets its own when an answer says "Connection: close".
        self._open: dict[HTTPConnection, socket.socket | None] = {}
        self._streams: set[HTTPConnection] = set()
        self._closed = Event()

    @property
    def server(self) -> str:
        """The server that is asked next."""
        return "{}:{}".format(*self._server)

    @property
    def all_failed(self) -> bool:
        return len(self._failures) == len(set(self.address.servers))

    def report(self) -> str:
        """Why there is no answer, as far as is known."""
        failures = "; ".join(f"{host}:{port}: {why}" for (host, port), why in sorted(self._failures.copy().items()))
        if not failures and self._login.token is None:
            return f"not logged in to etcd at {self.server} ({self._login.problem})"
        return f"etcd does not answer ({failures or self.server})"

    def ask(self, path: str, request: Json, deadline: float) -> Json:
        """Send a request that is harmless to repeat, as "kv/range", until a server answers; Unavailable at `deadline`.
        Other errors as for `send`."""
        attempt = 0
        while clock() < deadline:
            with suppress(Unavailable, OutcomeUnknown):
                return self.send(path, request, deadline, attempt=attempt)
            attempt += 1
        raise Unavailable(f"{self.report()}; try again")

    def send(
        self, path: str, request: Json, deadline: float, *, attempt: int = 0, leaving: Callable[[], None] | None = None
    ) -> Json:
        """Send a request once. Unavailable: it had no effect. OutcomeUnknown: it may have had. QuotaExceeded,
        AuthenticationError, Compacted, NoLease and the like: etcd has refused it.

        attempt: how many went before. After each round of the servers there is a pause, and they get more time.
        leaving: called just before the first byte leaves; it may raise.
        """
        rounds, place = divmod(attempt, len(self.address.servers))
        if rounds and not place:
            self.sleep(min(backoff(rounds), deadline - clock()))
        reached, timeout = self.revision, self._patience * min(1 + rounds, _PATIENCE_TIMES)
        answer = self._exchange_logged_in(path, request, deadline, timeout, leaving)
        self._failures = {}
        if path in ("kv/range", "kv/txn"):
            revision = int(answer["header"].get("revision", 0))
            self.revision = max(self.revision, revision)
            if revision < reached:
                self.went_back = True
                self._check_open()
        return answer

    def watch(self, request: Json) -> Stream:
        """Send a watch request, without waiting for the response. The stream ends when this gateway leaves the server.
        Raises Unavailable if the request cannot be sent."""
        token = self._log_in(math.inf)
        server, until = self._server, clock() + self._patience
        connection = self._connect(server, until)
        self._streams.add(connection)
        try:
            if server != self._server:
                raise ConnectionAbortedError("the client has moved to another server")
            self._request(connection, "watch", request, token, until)
            return Stream(connection.sock, self._read, partial(self._drop, connection))
        except _BROKEN as error:
            self._drop(connection)
            raise Unavailable(f"the watch request failed: {error}") from error

    def sleep(self, seconds: float) -> None:
        """Wait for `seconds`. Raises ClosedError as soon as the gateway is closed."""
        self._closed.wait(max(0.0, seconds))
        self._check_open()

    def retries(self, action: str, deadline: float = math.inf) -> Retries:
        """Return the backoff and bound for one retry loop. `action` completes the error message "Could not ..."."""
        return Retries(self.sleep, action, deadline)

    def close(self) -> None:
        """Break all requests; later ones raise ClosedError. Idempotent."""
        self._closed.set()
        for connection in self._open.copy():
            self._interrupt(connection)
        with suppress(IndexError):
            while True:
                self._drop(self._idle.pop()[1])

    def abandon(self) -> None:
        """In a forked child: let go of the parent's connections without disturbing them."""
        for connection, wire in self._open.copy().items():
            if (wire := wire or connection.sock) is not None:
                with suppress(OSError):
                    os.close(wire.detach())

    # -- within

    def _check_open(self) -> None:
        if self._closed.is_set():
            raise ClosedError("this client of etcd has been stopped; start a new one")
        if self.went_back:
            raise IdentityError(
                f"{self.address.shown} had revision {self.revision}, and has gone back: it was restored from a backup, "
                "or has lost its data; start a new client"
            )

    def _leave(self, server: tuple[str, int], why: str) -> None:
        self._failures[server] = why
        if server == self._server:
            servers = list(dict.fromkeys(self.address.servers))
            self._server = servers[(servers.index(server) + 1) % len(servers)]
            # A watch of a server that hangs looks like one of keys that do not change.
            for connection in self._streams.copy():
                self._interrupt(connection)

    def _failed(self, server: tuple[str, int], error: CoordError) -> None:
        """Move on from a server that failed a request. Raises ConfigurationError if no server has a JSON gateway."""
        self._leave(server, str(error))
        if not self.cluster_id and self.all_failed and set(self._failures.copy().values()) == {_NO_GATEWAY}:
            raise ConfigurationError(f"Cannot use {self.address.shown}: {_NO_GATEWAY}.") from None

    def _log_in(self, deadline: float) -> str:
        """Return the token for one request, after waiting for the client's login if there is none."""
        if (token := self._login.await_token(deadline)) is None:
            raise _LoggedOut(self._login.problem)
        return token

    def _authenticate(self, password: str, attempt: int) -> str:
        """Send one login. Returns the token, which is empty if etcd has authentication disabled."""
        server, times = self._server, min(1 + attempt, _PATIENCE_TIMES)
        probe, login = {"key": "AA==", "serializable": True}, {"name": self.address.user, "password": password}
        try:
            # A login is waited for a long time, so a cheap request first rules out a hung or overloaded server.
            with suppress(_LoggedOut):
                self._exchange(server, "kv/range", probe, "", clock() + times * self._patience, None)
            answer = self._exchange(server, "auth/authenticate", login, "", clock() + times * _LOGIN_SECONDS, None)
        except _AuthenticationDisabled:
            return ""
        except (Unavailable, OutcomeUnknown) as error:
            self._failed(server, error)
            raise LoginPending(str(error)) from error
        return str(answer.get("token", ""))

    def _exchange_logged_in(
        self, path: str, request: Json, deadline: float, timeout: float, leaving: Callable[[], None] | None
    ) -> Json:
        """Send a request to the current server, which has `timeout` seconds to answer once the client is logged in."""
        server, token = self._server, None
        try:
            if path == "lease/keepalive" and self._login.token is None:
                # Most versions of etcd renew a lease without a token, so a session can outlast a slow login.
                with suppress(_LoggedOut):
                    return self._exchange(server, path, request, "", min(deadline, clock() + timeout), leaving)
            token = self._log_in(deadline)
            server = self._server
            return self._exchange(server, path, request, token, min(deadline, clock() + timeout), leaving)
        except _LoggedOut:
            if token is not None:
                self._login.expire(token)
            raise
        except (Unavailable, OutcomeUnknown) as error:
            # A caller in a hurry says nothing about the server.
            if clock() < deadline:
                self._failed(server, error)
            raise

    def _exchange(
        self,
        server: tuple[str, int],
        path: str,
        request: Json,
        token: str,
        until: float,
        leaving: Callable[[], None] | None,
    ) -> Json:
        connection, body, whole = self._connect(server, until), bytearray(), False
        try:
            if leaving is not None:
                leaving()
            wire = connection.sock
            with self._post(connection, path, request, token, until) as response:
                while piece := response.read1(_PIECE_BYTES):
                    _gather(body, piece)
                    if not response.closed:
                        wire.settimeout(_left(until))
            whole = True
        except _BROKEN as error:
            raise OutcomeUnknown(str(error) or repr(error)) from error
        finally:
            if whole and len(self._idle) < _IDLE_MAX:
                self._idle.append((server, connection))
            else:
                self._drop(connection)
            if self._closed.is_set():
                self.close()
        try:
            return self._read(body.partition(b"\n")[0])
        except AuthenticationError as error:
            # Without a token, etcd reports an empty user name or, with client certificates, a missing permission.
            if self.address.user and not token and path != "auth/authenticate":
                raise _LoggedOut("etcd requires a login; the request had no effect") from error
            raise

    def _connect(self, server: tuple[str, int], until: float) -> HTTPConnection:
        self._check_open()
        with suppress(IndexError):
            while True:
                to, connection = self._idle.pop()
                if to == server and connection.is_connected:
                    return connection
                self._drop(connection)
        if self.address.tls is None:
            connection = HTTPConnection(*server, socket_options=_SOCKET_OPTIONS)
        else:
            context = self.address.tls.current()
            connection = HTTPSConnection(*server, socket_options=_SOCKET_OPTIONS, ssl_context=context)
        self._open[connection] = None
        try:
            connection.timeout = _left(until)
            connection.connect()
            self._open[connection] = connection.sock
            self._check_open()
        except BaseException as error:
            self._drop(connection)
            if isinstance(error, ssl.SSLCertVerificationError) and not self.cluster_id and self.all_failed:
                raise AuthenticationError(f"etcd's certificate is not trusted: {error}; check ca=") from error
            if isinstance(error, _BROKEN):
                raise Unavailable(str(error.__cause__ or error)) from error
            raise
        return connection

    def _post(self, connection: HTTPConnection, path: str, request: Json, token: str, until: float) -> HTTPResponse:
        self._request(connection, path, request, token, until)
        connection.timeout = _left(until)
        return connection.getresponse()

    def _request(self, connection: HTTPConnection, path: str, request: Json, token: str, until: float) -> None:
        # With this header, a server without a leader refuses requests and ends watches instead of keeping silent.
        headers = {"Content-Type": "application/json", "Grpc-Metadata-Hasleader": "true"}
        if token:
            headers["Authorization"] = token
        connection.timeout = _left(until)
        connection.request("POST", f"/v3/{path}", json.dumps(request).encode(), headers, preload_content=False)

    def _read(self, line: bytearray) -> Json:
        try:
            whole = json.loads(line)
            answer: Json = whole.get("result", whole)
            if "header" not in answer:
                error = whole.get("error")
                raise self._refusal(str((error if isinstance(error, dict) else whole)["message"]))
            cluster_id = int(answer["header"].get("cluster_id", 0))
        except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
            raise self._refusal(f"not an answer of etcd's JSON gateway: {bytes(line[:120])!r}") from None
        self.cluster_id = self.cluster_id or cluster_id
        if cluster_id not in (0, self.cluster_id):
            raise IdentityError(
                f"{self.address.shown} was etcd cluster {self.cluster_id:x}, and answers as {cluster_id:x}: it was "
                "restored from a backup, or these are servers of two clusters; check them, and start a new client"
            )
        return answer

    def _refusal(self, words: str) -> CoordError:
        """The error that etcd means by `words`."""
        if "404 page not found" in words:
            return Unavailable(_NO_GATEWAY)
        for sign, kind, advice in _REFUSALS:
            if sign in words:
                return kind(f"etcd says: {words:.200}; {advice}")
        return OutcomeUnknown(f"{words:.200}")

    def _drop(self, connection: HTTPConnection) -> None:
        self._open.pop(connection, None)
        self._streams.discard(connection)
        connection.close()

    def _interrupt(self, connection: HTTPConnection) -> None:
        """Wake the thread that uses it, which then closes it. Below TLS, whose state is that thread's."""
        if (wire := self._open.get(connection) or connection.sock) is not None:
            with suppress(OSError):
                if isinstance(wire, ssl.SSLSocket):
                    super(ssl.SSLSocket, wire).shutdown(socket.SHUT_RDWR)
                else:
                    wire.shutdown(socket.SHUT_RDWR)


def _left(until: float) -> float:
    seconds = until - clock()
    if seconds <= 0:
        raise TimeoutError("timed out")
    return seconds


def _gather(body: bytearray, piece: bytes) -> None:
    body += piece
    if len(body) > _ANSWER_BYTES_MAX:
        raise ValueError(f"an answer of more than {_ANSWER_BYTES_MAX} bytes")
