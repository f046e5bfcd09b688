"""A thread-safe client for etcd's JSON gateway, which handles connections, login and failover between servers.

It manages its own connections instead of using urllib3's pools. It needs to know whether a request was sent, to close a
stream from another thread, and to release connections after a fork.
"""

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

from coord._backends.etcd.address import EtcdAddress
from coord._backends.etcd.login import Login, LoginPending
from coord._backends.etcd.retry import ConflictRetries, backoff
from coord._backends.etcd.stream import Stream
from coord._concurrency.threads import ReentrantEvent
from coord._platform import sigpipe
from coord._platform.clock import clock
from coord._platform.interrupts import reraise_interrupt
from coord._text import remedies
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

type Json = dict[str, Any]

_BROKEN = (OSError, HTTPException, HTTPError, ValueError, RecursionError)
_IDLE_MAX = 8
_ANSWER_BYTES_MAX = 256 << 20
_PIECE_BYTES = 64 << 10
#: On retries, the request timeout grows to at most this multiple of its initial value.
_TIMEOUT_FACTOR_MAX = 5
#: From this pass over the servers on, a failed connection counts for all callers for this many seconds. A caller's own
#: backoff is then at least as long, so a single caller skips no attempt.
_SHARED_ROUNDS, _SHARED_SECONDS = 5, 0.25
#: The usual timeout of a login. When a fleet logs in together, each login takes as long as all of them.
_LOGIN_SECONDS = 20.0
#: TCP keepalive detects a dead connection within half a minute.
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
    """The lease has expired or was revoked. The request had no effect."""


class LeaseExists(CoordError):
    """A lease with this id already exists."""


class FutureRevision(CoordError):
    """etcd has not reached this revision yet."""


class _LoggedOut(Unavailable):
    """The client has no valid token. The request had no effect, and the server is not at fault."""


class _AuthenticationDisabled(AuthenticationError):
    """etcd rejected the login because authentication is disabled."""


_NO_GATEWAY = (
    "the server has no JSON gateway (404 page not found). etcd's gRPC proxy and peer port do not provide it. Connect "
    "to the client ports of the etcd servers, and set `enable-grpc-gateway: true` if they use a configuration file"
)
_SEND_LESS_ADVICE = "Nothing was changed. Send smaller requests, or raise etcd's"
#: Errors are matched by message, because etcd's codes are too coarse. After any other error, a write may still apply.
_REFUSALS: tuple[tuple[str, type[CoordError], str], ...] = (
    ("requested lease not found", NoLease, "Nothing was changed."),
    ("lease already exists", LeaseExists, "Nothing was changed."),
    ("is a future revision", FutureRevision, "Nothing was read."),
    ("has been compacted", Compacted, "Read the current state instead."),
    ("too many operations", QuotaExceeded, f"{_SEND_LESS_ADVICE} --max-txn-ops."),
    ("request is too large", QuotaExceeded, f"{_SEND_LESS_ADVICE} --max-request-bytes."),
    ("larger than max", QuotaExceeded, f"{_SEND_LESS_ADVICE} --max-request-bytes."),
    ("space exceeded", QuotaExceeded, remedies.ETCD_SPACE),
    ("too many requests", Unavailable, "The request had no effect."),
    ("invalid auth token", _LoggedOut, "The request had no effect."),
    ("revision of auth store is old", _LoggedOut, "The request had no effect."),
    ("revision in header is old", _LoggedOut, "The request had no effect."),
    # This must not match "authentication handshake failed", which means that a gateway cannot reach its own server.
    ("authentication failed", AuthenticationError, remedies.ETCD_LOGIN),
    ("authentication is not enabled", _AuthenticationDisabled, "No login is needed."),
    ("user name is empty", AuthenticationError, remedies.ETCD_LOGIN),
    ("permission denied", AuthenticationError, remedies.ETCD_PERMISSION),
    ("CommonName", AuthenticationError, "Use a certificate without a common name, and log in with a password."),
)


class Gateway:
    """Sends requests to one etcd server at a time, and fails over to the next. Deadlines are `clock` times."""

    def __init__(self, address: EtcdAddress, timeout: float = 2.0) -> None:
        """Create a gateway. A request fails over to the next server after `timeout` seconds."""
        self.address = address
        self._timeout = timeout
        #: Takes the start and the deadline of a `call`, and returns the deadline of its next attempt.
        self.attempt_deadline: Callable[[float, float], float] = lambda started_at, deadline: deadline
        #: The cluster id from the first response. A response with a different id raises IdentityError.
        self.cluster_id = 0
        #: The highest revision seen. A lower one later sets `revision_regressed`, after which requests raise
        #: IdentityError.
        self.revision = 0
        self.revision_regressed = False
        #: The highest Raft term seen, and when it was first seen. etcd has had the same leader since then.
        self._term = 0
        self.term_seen_at = math.inf
        self._server = random.SystemRandom().choice(address.servers)
        self._login = Login(address, self._authenticate, self.sleep, longest_backoff=2 * timeout)
        #: The reason for each server's failure since the last successful response.
        self._failures: dict[tuple[str, int], str] = {}
        self._idle: deque[tuple[tuple[str, int], HTTPConnection]] = deque()
        #: Each connection's socket, once connected. A connection drops its own reference after "Connection: close".
        self._open: dict[HTTPConnection, socket.socket | None] = {}
        self._streams: set[HTTPConnection] = set()
        self._closed = ReentrantEvent()
        #: When a connection to each server last failed, and an event that is set and replaced when an outage ends.
        self._unreachable_at: dict[tuple[str, int], float] = {}
        self._recovered = ReentrantEvent()

    @property
    def server(self) -> str:
        """The server that will receive the next request."""
        return "{}:{}".format(*self._server)

    @property
    def all_failed(self) -> bool:
        return len(self._failures) == len(set(self.address.servers))

    def report(self) -> str:
        """Describe why requests are failing, as far as is known."""
        failures = "; ".join(f"{host}:{port}: {why}" for (host, port), why in sorted(self._failures.copy().items()))
        if not failures and self._login.token is None:
            return f"not logged in to etcd at {self.server} ({self._login.problem})"
        failure = f"etcd is not responding ({failures or self.server})"
        return remedies.as_reason(failure, remedies.for_connection(failures))

    def call(self, path: str, request: Json, deadline: float) -> Json:
        """Send an idempotent request, such as "kv/range", and retry until a server responds.

        Raises Unavailable at `deadline`. Other errors are the same as for `send`.
        """
        attempt = 0
        started_at = clock()
        while clock() < (until := self.attempt_deadline(started_at, deadline)):
            with suppress(Unavailable, OutcomeUnknown):
                return self.send(path, request, until, attempt=attempt)
            attempt += 1
        raise Unavailable(f"{self.report()}.")

    def send(
        self,
        path: str,
        request: Json,
        deadline: float,
        *,
        attempt: int = 0,
        before_send: Callable[[], None] | None = None,
    ) -> Json:
        """Send a request once.

        Raises Unavailable if the request had no effect, and OutcomeUnknown if it may have taken effect. Errors such as
        QuotaExceeded, AuthenticationError, Compacted and NoLease mean that etcd rejected it.

        attempt: the number of earlier attempts. Each full pass over the servers adds a backoff and raises the timeout.
        before_send: called just before the first byte is sent. It may raise an exception to abort the request.
        """
        rounds, place = divmod(attempt, len(self.address.servers))
        if rounds:
            self._await_retry(rounds, 0.0 if place else min(backoff(rounds), deadline - clock()))
        reached, timeout = self.revision, self._timeout * min(1 + rounds, _TIMEOUT_FACTOR_MAX)
        answer = self._exchange_logged_in(path, request, deadline, timeout, before_send)
        if self._failures:
            self._failures = {}
            recovered, self._recovered = self._recovered, ReentrantEvent()
            recovered.set()
        if path in ("kv/range", "kv/txn"):
            revision = int(answer["header"].get("revision", 0))
            self.revision = max(self.revision, revision)
            if (term := int(answer["header"].get("raft_term", 0))) > self._term:
                self.term_seen_at = clock()
                self._term = term
            if revision < reached:
                self.revision_regressed = True
                self._check_open()
        return answer

    def watch(self, request: Json) -> Stream:
        """Send a watch request, without waiting for the response. The stream ends when the client fails over to another
        server. Raises Unavailable if the request cannot be sent."""
        return self._watch(request, self._log_in(math.inf))

    @sigpipe.blocked()
    def _watch(self, request: Json, token: str) -> Stream:
        server, until = self._server, clock() + self._timeout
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

    def retries(self, action: str, deadline: float = math.inf) -> ConflictRetries:
        """Return an object that applies backoff and an attempt limit to one retry loop.

        `action` names the operation in the error message, where it follows the words "Could not".
        """
        return ConflictRetries(self.sleep, action, deadline)

    def close(self) -> None:
        """Abort all requests in flight. Later requests raise ClosedError. Idempotent."""
        self._closed.set()
        self._recovered.set()
        for connection in self._open.copy():
            self._interrupt(connection)
        with suppress(IndexError):
            while True:
                self._drop(self._idle.pop()[1])

    def abandon(self) -> None:
        """Close a forked child's copies of the sockets, without affecting the parent's connections."""
        for connection, sock in self._open.copy().items():
            if (sock := sock or connection.sock) is not None:
                with suppress(OSError):
                    os.close(sock.detach())

    # -- internals

    def _check_open(self) -> None:
        if self._closed.is_set():
            raise ClosedError("This etcd client has been stopped. Start a new one.")
        if self.revision_regressed:
            raise IdentityError(
                f"The revision of {self.address.shown} has dropped below {self.revision}. The cluster was restored "
                "from a backup or has lost its data. Start a new client."
            )

    def _await_retry(self, rounds: int, seconds: float) -> None:
        """Back off for `seconds`. Raises Unavailable if another caller has just failed to connect to the next server.

        In an outage, the waiting callers thus share their attempts, and the first response wakes them all.
        """
        recovered = self._recovered
        if seconds > 0:
            (recovered if self.all_failed else self._closed).wait(seconds)
        self._check_open()
        failed_at = self._unreachable_at.get(self._server, -math.inf)
        if rounds >= _SHARED_ROUNDS and self.all_failed and clock() < failed_at + _SHARED_SECONDS:
            raise Unavailable(self.report())

    def _fail_over(self, server: tuple[str, int], why: str) -> None:
        self._failures[server] = why
        if server == self._server:
            servers = list(dict.fromkeys(self.address.servers))
            self._server = servers[(servers.index(server) + 1) % len(servers)]
            # A watch on a hung server is indistinguishable from a watch on keys that do not change.
            for connection in self._streams.copy():
                self._interrupt(connection)

    def _failed(self, server: tuple[str, int], error: CoordError) -> None:
        """Fail over from a server that failed a request. Raises ConfigurationError if no server has a JSON gateway."""
        self._fail_over(server, str(error))
        if not self.cluster_id and self.all_failed and set(self._failures.copy().values()) == {_NO_GATEWAY}:
            raise ConfigurationError(f"Cannot use {self.address.shown}: {_NO_GATEWAY}.") from None

    def _log_in(self, deadline: float) -> str:
        """Return the auth token for a request. If the client has no token, wait for it to log in first."""
        if (token := self._login.await_token(deadline)) is None:
            raise _LoggedOut(self._login.problem)
        return token

    def _authenticate(self, password: str, attempt: int) -> str:
        """Send one login. Returns the token, which is empty if etcd has authentication disabled."""
        server, times = self._server, min(1 + attempt, _TIMEOUT_FACTOR_MAX)
        probe, login = {"key": "AA==", "serializable": True}, {"name": self.address.user, "password": password}
        try:
            # A login has a long timeout, so a cheap request first rules out a hung or overloaded server.
            with suppress(_LoggedOut):
                self._exchange(server, "kv/range", probe, "", clock() + times * self._timeout, None)
            answer = self._exchange(server, "auth/authenticate", login, "", clock() + times * _LOGIN_SECONDS, None)
        except _AuthenticationDisabled:
            return ""
        except (Unavailable, OutcomeUnknown) as error:
            self._failed(server, error)
            raise LoginPending(str(error)) from error
        return str(answer.get("token", ""))

    def _exchange_logged_in(
        self, path: str, request: Json, deadline: float, timeout: float, before_send: Callable[[], None] | None
    ) -> Json:
        """Send a request to the current server, logging in first if necessary.

        Waits up to `timeout` seconds for the response.
        """
        server, token = self._server, None
        try:
            if path == "lease/keepalive" and self._login.token is None:
                # Most versions of etcd renew a lease without a token, so a session can outlast a slow login.
                with suppress(_LoggedOut):
                    return self._exchange(server, path, request, "", min(deadline, clock() + timeout), before_send)
            token = self._log_in(deadline)
            server = self._server
            return self._exchange(server, path, request, token, min(deadline, clock() + timeout), before_send)
        except _LoggedOut:
            if token is not None:
                self._login.expire(token)
            raise
        except (Unavailable, OutcomeUnknown) as error:
            # If the caller's own deadline expired, the server may be healthy.
            if clock() < deadline:
                self._failed(server, error)
            raise

    @sigpipe.blocked()
    def _exchange(
        self,
        server: tuple[str, int],
        path: str,
        request: Json,
        token: str,
        until: float,
        before_send: Callable[[], None] | None,
    ) -> Json:
        connection, body, whole = self._connect(server, until), bytearray(), False
        try:
            if before_send is not None:
                before_send()
            sock = connection.sock
            with self._post(connection, path, request, token, until) as response:
                while piece := response.read1(_PIECE_BYTES):
                    _gather(body, piece)
                    if not response.closed:
                        sock.settimeout(_left(until))
            whole = True
        except _BROKEN as error:
            reraise_interrupt(error)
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
                raise _LoggedOut("etcd requires a login. The request had no effect.") from error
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
            reraise_interrupt(error)
            if isinstance(error, ssl.SSLCertVerificationError) and not self.cluster_id and self.all_failed:
                failure = f"etcd's certificate is not trusted: {error}."
                remedy = remedies.for_certificate(getattr(error, "verify_code", None))
                raise AuthenticationError(remedies.sentences(failure, remedy)) from error
            if isinstance(error, _BROKEN):
                self._unreachable_at[server] = clock()
                raise Unavailable(str(error.__cause__ or error)) from error
            raise
        return connection

    def _post(self, connection: HTTPConnection, path: str, request: Json, token: str, until: float) -> HTTPResponse:
        self._request(connection, path, request, token, until)
        connection.timeout = _left(until)
        return connection.getresponse()

    def _request(self, connection: HTTPConnection, path: str, request: Json, token: str, until: float) -> None:
        # With this header, a server without a leader rejects requests and closes watches instead of hanging.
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
        except ValueError, TypeError, KeyError, AttributeError, RecursionError:
            raise self._refusal(f"Unexpected response from etcd's JSON gateway: {bytes(line[:120])!r}") from None
        self.cluster_id = self.cluster_id or cluster_id
        if cluster_id not in (0, self.cluster_id):
            raise IdentityError(
                f"The cluster id of {self.address.shown} changed from {self.cluster_id:x} to {cluster_id:x}. Either "
                "etcd was restored from a backup, or the address lists servers of two clusters. Check the servers, "
                "then start a new client."
            )
        return answer

    def _refusal(self, message: str) -> CoordError:
        """Return the exception that corresponds to an error message from etcd."""
        if "404 page not found" in message:
            return Unavailable(_NO_GATEWAY)
        for fragment, kind, advice in _REFUSALS:
            if fragment in message:
                return kind(f"etcd rejected the request: {message:.200}. {advice}")
        return OutcomeUnknown(f"{message:.200}")

    def _drop(self, connection: HTTPConnection) -> None:
        self._open.pop(connection, None)
        self._streams.discard(connection)
        connection.close()

    def _interrupt(self, connection: HTTPConnection) -> None:
        """Shut down the connection's socket, so that the thread using it wakes up and closes the connection.

        The shutdown bypasses TLS, because only that thread may touch the TLS state.
        """
        if (sock := self._open.get(connection) or connection.sock) is not None:
            with suppress(OSError):
                if isinstance(sock, ssl.SSLSocket):
                    super(ssl.SSLSocket, sock).shutdown(socket.SHUT_RDWR)
                else:
                    sock.shutdown(socket.SHUT_RDWR)


def _left(until: float) -> float:
    seconds = until - clock()
    if seconds <= 0:
        raise TimeoutError("timed out")
    return seconds


def _gather(body: bytearray, piece: bytes) -> None:
    body += piece
    if len(body) > _ANSWER_BYTES_MAX:
        raise ValueError(f"the response is larger than {_ANSWER_BYTES_MAX} bytes")
