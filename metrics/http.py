"""Serves a coordinator's metrics, health checks and status page over HTTP. Read-only.

    /metrics        metrics, for Prometheus
    /livez          200 if the background thread runs, even without a quorum: a partition must not restart all members
    /readyz         200 if the group can be used through this coordinator
    /leader         200 if this member leads the group, for requests that must reach the leader only
    /               the status page, for people; /report.json has its data

Otherwise the three checks answer 503 and the reason. Mount all of it as an app in a server that you already have
(`wsgi`, `asgi`), or let the node start a small server of its own: `coord.Node(..., metrics=9464)`.
What must not live here: what the answers are (`coord.health`).
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import hashlib
import logging
import os
import re
import socket
import threading
import time
from collections.abc import Awaitable, Callable, Iterable, MutableMapping
from contextlib import AbstractContextManager
from functools import cache
from pathlib import Path
from socketserver import TCPServer, ThreadingMixIn
from typing import Any, Protocol
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer

from prometheus_client import CollectorRegistry, make_wsgi_app

from coord.metrics.collector import GLOBAL

logger = logging.getLogger("coord.metrics")

#: Requests that the server answers at the same time; it refuses further connections.
_REQUESTS_MAX = 32
#: Seconds after which the server closes a connection, whether or not the request is done.
_PATIENCE = 5.0
#: Seconds for which a page of metrics is used again. Only a wrong setting makes Prometheus ask more often.
_METRICS_SECONDS = 0.5

WsgiApp = Callable[[dict[str, Any], Callable[..., Any]], Iterable[bytes]]
AsgiApp = Callable[
    [
        MutableMapping[str, Any],
        Callable[[], Awaitable[MutableMapping[str, Any]]],
        Callable[[MutableMapping[str, Any]], Awaitable[None]],
    ],
    Awaitable[None],
]


class Health(Protocol):
    """`coord.health.Health`: the first three methods return "" if it is so, else the reason why not."""

    def alive(self) -> str: ...
    def ready(self) -> str: ...
    def leads(self) -> str: ...
    def report(self) -> str: ...


class Coordinator(Protocol):
    """A `coord.Node` or any other coordinator."""

    def health(self) -> Health: ...


class AsyncCoordinator(Protocol):
    """A coordinator of `coord.aio`."""

    @property
    def sync(self) -> Coordinator: ...


def wsgi(coordinator: Coordinator | AsyncCoordinator, registry: CollectorRegistry = GLOBAL) -> WsgiApp:
    """All pages as a WSGI app, to mount under any path or to serve by itself. A request takes a second at most."""
    return _wsgi((coordinator.sync if hasattr(coordinator, "sync") else coordinator).health(), registry)


def asgi(coordinator: Coordinator | AsyncCoordinator, registry: CollectorRegistry = GLOBAL) -> AsgiApp:
    """All pages as an ASGI app. Requests are answered on the event loop's executor, so none blocks the loop."""
    served = wsgi(coordinator, registry)

    async def app(scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] != "http":
            raise ValueError(f"coord.metrics.http serves HTTP, and was asked for {scope['type']}")
        said: list[Any] = []

        def answer() -> bytes:
            return b"".join(served(_environment(scope), lambda status, headers: said.extend((status, headers))))

        body = await asyncio.get_running_loop().run_in_executor(None, answer)
        status, headers = said
        named = [(name.lower().encode(), value.encode()) for name, value in headers]
        await send({"type": "http.response.start", "status": int(status[:3]), "headers": named})
        await send({"type": "http.response.body", "body": body})

    return app


def _environment(scope: Any) -> dict[str, Any]:
    """The WSGI environment of an ASGI request, as far as this module uses it."""
    prefix = scope.get("root_path", "")
    headers = {f"HTTP_{name.decode('latin-1').upper().replace('-', '_')}": value for name, value in scope["headers"]}
    return {
        **{name: value.decode("latin-1") for name, value in headers.items()},
        "REQUEST_METHOD": scope["method"],
        "SCRIPT_NAME": prefix,
        "PATH_INFO": scope["path"].removeprefix(prefix),
        "QUERY_STRING": scope.get("query_string", b"").decode("latin-1"),
    }


def _wsgi(health: Health, registry: CollectorRegistry) -> WsgiApp:
    metrics = _Metrics(registry)

    def app(environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        path, method = environ.get("PATH_INFO", ""), environ["REQUEST_METHOD"]
        if path == "/metrics":
            status, headers, body = metrics.page(environ)
        else:
            status, headers, body = _answer(health, method, environ.get("SCRIPT_NAME", ""), path)
        # A list of its own: whoever stands between this app and the server may add to it.
        start_response(status, list(headers))
        return [b"" if method == "HEAD" else body]

    return app


# ---------------------------------------------------------------------------------------------------------------------
# Answers.

_Response = tuple[str, list[tuple[str, str]], bytes]

_CHECKS: dict[str, Callable[[Health], str]] = {
    "/livez": lambda health: health.alive(),
    "/readyz": lambda health: health.ready(),
    "/leader": lambda health: health.leads(),
}


def _answer(health: Health, method: str, prefix: str, path: str) -> _Response:
    """prefix: the path under which the app is mounted."""
    if method not in ("GET", "HEAD"):
        return _text("405 Method Not Allowed", "there is nothing to change here", ("Allow", "GET, HEAD"))
    if path in _CHECKS:
        why_not = _CHECKS[path](health)
        return _text("503 Service Unavailable", why_not) if why_not else _text("200 OK", "ok")
    if path == "/report.json":
        return _response("200 OK", "application/json", health.report().encode())
    if path == "/":
        page, policy = _page()
        return _response("200 OK", "text/html; charset=utf-8", page, ("Content-Security-Policy", policy))
    if not path:
        return _text("308 Permanent Redirect", "its pages are below", ("Location", f"{prefix}/"))
    return _text("404 Not Found", f"there are /, /metrics, /report.json, {', '.join(_CHECKS)}")


def _text(status: str, text: str, *headers: tuple[str, str]) -> _Response:
    return _response(status, "text/plain; charset=utf-8", f"{text}\n".encode(), *headers)


def _response(status: str, kind: str, body: bytes, *headers: tuple[str, str]) -> _Response:
    always = [("Content-Type", kind), ("Content-Length", str(len(body))), ("Cache-Control", "no-store")]
    return status, [*always, ("X-Content-Type-Options", "nosniff"), *headers], body


class _Metrics:
    """The page that prometheus_client makes of a registry. That takes some milliseconds, so a page is used again for
    `_METRICS_SECONDS`, however many requests come. Other methods than GET and HEAD are answered as it does."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self._app = make_wsgi_app(registry)
        self._made_at = float("-inf")
        #: What the last page was made for (headers and query of the request), and that page.
        self._last: tuple[object, _Response] | None = None

    def page(self, environ: dict[str, Any]) -> _Response:
        if environ["REQUEST_METHOD"] not in ("GET", "HEAD"):
            return self._make(environ)
        wanted = [environ.get(name) for name in ("HTTP_ACCEPT", "HTTP_ACCEPT_ENCODING", "QUERY_STRING")]
        last, now = self._last, time.monotonic()
        if last is None or last[0] != wanted or now - self._made_at >= _METRICS_SECONDS:
            last = self._last = wanted, self._make({**environ, "REQUEST_METHOD": "GET"})
            self._made_at = now
        return last[1]

    def _make(self, environ: dict[str, Any]) -> _Response:
        said: list[Any] = []
        body = b"".join(self._app(environ, lambda status, headers: said.extend((status, headers))))
        return said[0], said[1], body


@cache
def _page() -> tuple[bytes, str]:
    """The status page, and the policy that tells a browser what the page may do: run its own script, which is named by
    its hash, and ask this server."""
    page = Path(__file__).with_name("status.html").read_bytes()
    script = re.search(rb"<script>(.*?)</script>", page, re.DOTALL)
    assert script is not None
    digest = base64.b64encode(hashlib.sha256(script[1]).digest()).decode()
    loaded = f"script-src 'sha256-{digest}'; style-src 'unsafe-inline'; img-src data:; connect-src 'self'"
    return page, f"default-src 'none'; {loaded}; frame-ancestors 'self'; base-uri 'none'; form-action 'none'"


# ---------------------------------------------------------------------------------------------------------------------
# A server.


class Guard(Protocol):
    """`coord.system.forks.Guard`: a fork of this process waits while a thread holds the lock."""

    @property
    def lock(self) -> AbstractContextManager[Any]: ...


class _Handler(WSGIRequestHandler):
    wbufsize = -1  # a response that is written in pieces is sent as one

    def handle(self) -> None:
        # A client may disconnect at any time, or send nothing until the server closes the connection.
        with contextlib.suppress(OSError):
            super().handle()

    def address_string(self) -> str:
        return str(self.client_address[0])  # without asking a name server for the name

    def log_message(self, format: str, *arguments: Any) -> None:
        """Log nothing: probes come every few seconds."""


class Server(ThreadingMixIn, WSGIServer):
    """Serves one coordinator, on a thread of its own and one for each request, until `close`."""

    daemon_threads = True
    #: `close` does not wait for the threads of requests, which only read.
    block_on_close = False
    request_queue_size = _REQUESTS_MAX

    def __init__(self, host: str, port: int, health: Health, registry: CollectorRegistry, guard: Guard) -> None:
        """Listens from now on; raises OSError if it cannot. guard: held while metrics are read. Each metric has a lock,
        and a child that is forked at that moment would find it locked for ever."""
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        #: Open connections, and when each is closed at the latest.
        self._open: dict[socket.socket, float] = {}
        super().__init__((host, port), _Handler)
        app = _wsgi(health, registry)

        def still(environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
            with guard.lock if environ["PATH_INFO"] == "/metrics" else contextlib.nullcontext():
                return app(environ, start_response)

        self.set_app(still)
        self._thread = threading.Thread(target=self.serve_forever, name=f"coord-http-{port}", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop the server: no client can connect any more when this returns. Blocks for half a second at most."""
        # Wake the server's thread, which otherwise checks only twice a second whether to end.
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)
        self.shutdown()
        self.server_close()

    def _let_go_in_child(self) -> None:
        # The server's thread does not run in a forked child; see `coord.system.forks`.
        self.socket.close()
        for connection in self._open:
            with contextlib.suppress(OSError):
                os.close(connection.detach())  # `close` would wait for the handler's files

    def server_bind(self) -> None:
        # Not the method of `WSGIServer`, which asks a name server for the name of this host.
        TCPServer.server_bind(self)
        self.server_name, self.server_port = self.socket.getsockname()[:2]
        self.setup_environ()

    def verify_request(self, request: Any, client_address: Any) -> bool:
        return len(self._open) < _REQUESTS_MAX

    def process_request(self, request: Any, client_address: Any) -> None:
        self._open[request] = time.monotonic() + _PATIENCE
        super().process_request(request, client_address)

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
        logger.debug("a request from %s failed", client_address, exc_info=True)
