"""Serves a coordinator's metrics, health checks and dashboard over HTTP. Read-only.

    /metrics        metrics, for Prometheus
    /livez          200 if the background thread is running, even without a quorum, so a partition causes no restarts
    /readyz         200 if the group is usable through this coordinator
    /leader         200 if this member is the Raft leader, which is unrelated to the application's elections
    /elected/NAME   200 if a process of this host leads the election NAME, for load balancers
    /               the dashboard without actions; its data is in /report.json, /jobs.json and /job.json

There is no login, so the endpoints show only the type of an application's exception, and no config keys. The built-in
server shows the dashboard only to peers on this machine, because lock names and job keys often come from requests.

A failed check returns 503 with the reason. Mount the endpoints as an app in an existing server (`wsgi`, `asgi`), or let
the node start a small built-in server with `coord.Node(..., metrics=9464)`.
"""

import contextlib
import errno
import ipaddress
import os
import socket
import time
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from socketserver import ThreadingMixIn
from typing import Any, Protocol
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer

from prometheus_client import CollectorRegistry, make_wsgi_app

from coord._concurrency.event_loops import to_thread
from coord._logs.logs import blocking_logger
from coord._platform import sigpipe
from coord._platform.own_threads import new_thread
from coord._platform.sleeping import sleep
from coord._platform.sockets import bind_exclusively
from coord._reporting.redaction import redacted_reason
from coord.metrics.collector import GLOBAL
from coord.metrics.pages import AsgiApp as AsgiApp
from coord.metrics.pages import (
    Reports,
    Response,
    answer_page,
    environment_of,
    json_response,
    send_asgi,
    send_wsgi,
    text_response,
)
from coord.metrics.pages import WsgiApp as WsgiApp

logger = blocking_logger("coord.metrics")

#: Maximum number of concurrent requests. The server refuses further connections.
_REQUESTS_MAX = 32
#: Seconds after which the server closes a connection, whether or not the request is done.
_REQUEST_TIMEOUT = 5.0
#: Seconds for which a metrics response is cached. Only a misconfigured Prometheus scrapes more often.
_METRICS_SECONDS = 0.5
#: Seconds between attempts to accept a connection while the process lacks file descriptors or memory.
_ACCEPT_RETRY_SECONDS = 0.1


class Health(Reports, Protocol):
    """The interface of `Health`. Each check returns "" if it passes, or the reason why it failed."""

    def why_not_alive(self) -> str: ...
    def why_not_ready(self) -> str: ...
    def why_not_raft_leader(self) -> str: ...
    def report(self) -> str: ...
    def _elected(self, election: str) -> str: ...


class Coordinator(Protocol):
    """A `coord.Node` or any other coordinator."""

    def health(self) -> Health: ...


class AsyncCoordinator(Protocol):
    """An asyncio coordinator from `coord.aio`."""

    @property
    def sync(self) -> Coordinator: ...


def wsgi(coordinator: Coordinator | AsyncCoordinator, registry: CollectorRegistry = GLOBAL) -> WsgiApp:
    """Return a WSGI app that serves the metrics, the health checks and the dashboard.

    The app can be mounted at any path or served on its own. A request takes at most about a second.
    """
    return _wsgi(_health_of(coordinator), registry)


def asgi(coordinator: Coordinator | AsyncCoordinator, registry: CollectorRegistry = GLOBAL) -> AsgiApp:
    """Return an ASGI app that serves the metrics, the health checks and the dashboard.

    Requests run on threads of their own, so they neither block the event loop nor wait for its default executor.
    """
    served = _responder(_health_of(coordinator), registry)

    async def app(scope: Any, receive: Any, send: Any) -> None:
        await send_asgi(await to_thread(served, environment_of(scope)), scope, send)

    return app


def _health_of(coordinator: Coordinator | AsyncCoordinator) -> Health:
    return (coordinator.sync if hasattr(coordinator, "sync") else coordinator).health()


def _wsgi(health: Health, registry: CollectorRegistry) -> WsgiApp:
    served = _responder(health, registry)
    return lambda environ, start_response: send_wsgi(served(environ), environ, start_response)


def _responder(health: Health, registry: CollectorRegistry) -> Callable[[dict[str, Any]], Response]:
    metrics = _Metrics(registry)
    return lambda environ: metrics.page(environ) if environ.get("PATH_INFO") == "/metrics" else _answer(health, environ)


# ---------------------------------------------------------------------------------------------------------------------
# Responses.

_CHECKS: dict[str, Callable[[Health], str]] = {
    "/livez": lambda health: health.why_not_alive(),
    "/readyz": lambda health: health.why_not_ready(),
    "/leader": lambda health: health.why_not_raft_leader(),
}
_ELECTED = "/elected/"
#: With `_ELECTED`, the paths that the built-in server offers to other machines.
_OPEN_PATHS = ("/metrics", *_CHECKS)


def _answer(health: Health, environ: dict[str, Any]) -> Response:
    path = environ.get("PATH_INFO", "")
    if environ["REQUEST_METHOD"] not in ("GET", "HEAD"):
        return text_response(405, "This endpoint is read-only.", ("Allow", "GET, HEAD"))
    if path in _CHECKS:
        return _check_response(_CHECKS[path](health))
    if path.startswith(_ELECTED):
        # WSGI decodes the path as Latin-1.
        election = path.removeprefix(_ELECTED).encode("latin-1", errors="replace").decode(errors="replace")
        return _check_response(health._elected(election))
    if path == "/session.json":
        return json_response(200, '{"actions": false, "token": ""}')
    return answer_page(health, environ, redact=True) or text_response(
        404, f"Not found. Available paths: /, /metrics, /report.json, /jobs.json, {', '.join(_CHECKS)}, {_ELECTED}NAME"
    )


def _check_response(why_not: str) -> Response:
    return text_response(503, redacted_reason(why_not)) if why_not else text_response(200, "ok")


def _refusal(environ: dict[str, Any], bound: str) -> Response | None:
    """Return the response of the built-in server at the address `bound` if the peer may not read this path."""
    path, peer, own = environ["PATH_INFO"], ipaddress.ip_address(environ["REMOTE_ADDR"]), ipaddress.ip_address(bound)
    # Compare with the bound address, and not the connection's. Rootless Podman gives every peer the container's own
    # address, so a wildcard must admit only loopback.
    if path in _OPEN_PATHS or path.startswith(_ELECTED) or peer.is_loopback or peer == own:
        return None
    port = environ["SERVER_PORT"]
    target = "127.0.0.1" if own.is_unspecified else f"[{own}]" if own.version == 6 else own
    return text_response(
        403,
        f"This path is served only {'on loopback' if own.is_unspecified else f'to peers at {own}'}, because it has no "
        "login and can show data from your users' requests. "
        f"Other machines can read {', '.join(_OPEN_PATHS)} and {_ELECTED}NAME. To see the status page, forward the "
        f"port, as with `ssh -L {port}:{target}:{port} HOST` or `kubectl port-forward POD {port}`. You can also run "
        "`coord status` on that machine or in that container, or mount the admin page behind your application's "
        "login.",
    )


class _Metrics:
    """Renders a registry with prometheus_client. Rendering takes several milliseconds, so the response is cached for
    `_METRICS_SECONDS`. Methods other than GET and HEAD bypass the cache and are handled by prometheus_client."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self._app = make_wsgi_app(registry)
        self._made_at = float("-inf")
        #: The cache key (the request's headers and query string) and the cached response.
        self._last: tuple[object, Response] | None = None

    def page(self, environ: dict[str, Any]) -> Response:
        if environ["REQUEST_METHOD"] not in ("GET", "HEAD"):
            return self._make(environ)
        wanted = [environ.get(name) for name in ("HTTP_ACCEPT", "HTTP_ACCEPT_ENCODING", "QUERY_STRING")]
        last, now = self._last, time.monotonic()
        if last is None or last[0] != wanted or now - self._made_at >= _METRICS_SECONDS:
            last = self._last = wanted, self._make({**environ, "REQUEST_METHOD": "GET"})
            self._made_at = now
        return last[1]

    def _make(self, environ: dict[str, Any]) -> Response:
        captured: list[Any] = []
        body = b"".join(self._app(environ, lambda status, headers: captured.extend((status, headers))))
        return Response(int(captured[0][:3]), captured[1], body)


# ---------------------------------------------------------------------------------------------------------------------
# The built-in server.


class Guard(Protocol):
    """The interface of `coord._platform.forks.ForkGuard`, a lock that delays forks while any thread holds it."""

    @property
    def lock(self) -> AbstractContextManager[Any]: ...


class _Handler(WSGIRequestHandler):
    wbufsize = -1  # a response that is written in pieces is sent as one

    def handle(self) -> None:
        # A client may disconnect at any time, or send nothing until the server closes the connection.
        with contextlib.suppress(OSError):
            super().handle()

    def address_string(self) -> str:
        return str(self.client_address[0])  # avoids a reverse DNS lookup

    def log_message(self, format: str, *arguments: Any) -> None:
        """Suppress the access log, because probes arrive every few seconds."""


class Server(ThreadingMixIn, WSGIServer):
    """Serves one coordinator's endpoints until `close`, using one listener thread and one thread per request."""

    daemon_threads = True
    #: `close` does not wait for request threads, because they are read-only.
    block_on_close = False
    request_queue_size = _REQUESTS_MAX

    def __init__(self, host: str, port: int, health: Health, registry: CollectorRegistry, guard: Guard) -> None:
        """Start listening, or raise OSError.

        guard: held while metrics are read. Each metric has a lock, which would stay locked forever in a child process
            that was forked during the read.
        """
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        #: Open connections, each with the deadline at which it is closed.
        self._open: dict[socket.socket, float] = {}
        super().__init__((host, port), _Handler)
        app = _wsgi(health, registry)

        def guarded_app(environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
            if refusal := _refusal(environ, str(self.server_address[0])):
                return send_wsgi(refusal, environ, start_response)
            with guard.lock if environ["PATH_INFO"] == "/metrics" else contextlib.nullcontext():
                return app(environ, start_response)

        self.set_app(guarded_app)
        self._thread = new_thread(self.serve_forever, name=f"coord-http-{port}")
        try:
            self._thread.start()
        except RuntimeError:
            self.server_close()  # otherwise the next attempt would find the port in use
            raise

    def close(self) -> None:
        """Stop the server. No client can connect after this returns. Blocks for at most half a second."""
        # Wake the server's thread, which otherwise checks for shutdown only twice a second.
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)
        self.shutdown()
        self.server_close()

    def _release_in_child(self) -> None:
        # The server's thread does not run in a forked child; see `coord._platform.forks`.
        self.socket.close()
        for connection in self._open:
            with contextlib.suppress(OSError):
                os.close(connection.detach())  # `close` would wait for the handler's files

    def server_bind(self) -> None:
        # Bypass `WSGIServer.server_bind`, which looks up this machine's hostname in DNS.
        bind_exclusively(self.socket, self.server_address)
        self.server_address = self.socket.getsockname()
        self.server_name, self.server_port = self.socket.getsockname()[:2]
        self.setup_environ()

    def get_request(self) -> tuple[socket.socket, Any]:
        try:
            return self.socket.accept()
        except OSError as error:
            # The connection stays in the backlog, so `serve_forever` would retry in a busy loop.
            if error.errno in (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM):
                sleep(_ACCEPT_RETRY_SECONDS)
            raise

    def verify_request(self, request: Any, client_address: Any) -> bool:
        return len(self._open) < _REQUESTS_MAX

    def process_request(self, request: Any, client_address: Any) -> None:
        self._open[request] = time.monotonic() + _REQUEST_TIMEOUT
        super().process_request(request, client_address)

    def finish_request(self, request: Any, client_address: Any) -> None:
        with sigpipe.blocked():
            super().finish_request(request, client_address)

    def shutdown_request(self, request: Any) -> None:
        self._open.pop(request, None)
        super().shutdown_request(request)

    def service_actions(self) -> None:
        now = time.monotonic()
        for request, deadline in list(self._open.items()):
            if now >= deadline:
                with contextlib.suppress(OSError):
                    request.shutdown(socket.SHUT_RDWR)

    def handle_error(self, request: Any, client_address: Any) -> None:
        logger.debug("A request from %s failed.", client_address, exc_info=True)
