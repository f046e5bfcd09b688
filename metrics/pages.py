"""Serves the dashboard's page and its data, for the `metrics=` port and for the mounted dashboard.

This module does not import prometheus_client, which reads its settings on import.
"""

import json
from collections.abc import Awaitable, Callable, Iterable, Mapping, MutableMapping
from functools import cache
from http import HTTPStatus
from pathlib import Path
from typing import Any, NamedTuple, Protocol
from urllib.parse import parse_qs, quote

from coord.errors import Unavailable

WsgiApp = Callable[[dict[str, Any], Callable[..., Any]], Iterable[bytes]]
AsgiApp = Callable[
    [
        MutableMapping[str, Any],
        Callable[[], Awaitable[MutableMapping[str, Any]]],
        Callable[[MutableMapping[str, Any]], Awaitable[None]],
    ],
    Awaitable[None],
]

#: The page's files and their types, by the parameter `asset`. An application's Content-Security-Policy may forbid
#: inline code. Unlike a relative path, a query also works without the trailing slash, and no static route takes it.
_ASSETS = {
    "": ("status.html", "text/html"),
    "script": ("status.js", "text/javascript"),
    "elections": ("elections.js", "text/javascript"),
    "guard": ("guard.js", "text/javascript"),
    "settings": ("settings.js", "text/javascript"),
    "style": ("status.css", "text/css"),
    "icon": ("status.svg", "image/svg+xml"),
}
_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "frame-ancestors 'self'; base-uri 'none'; form-action 'none'"
)


class Reports(Protocol):
    """The part of `Health` that supplies the page's data."""

    def _page_report(self, redact: bool) -> str: ...
    def _jobs_report(self, redact: bool) -> str: ...
    def _job_report(self, name: str, redact: bool) -> str | None: ...


class Response(NamedTuple):
    status: int
    headers: list[tuple[str, str]]
    body: bytes


def answer_page(health: Reports, environ: Mapping[str, Any], *, redact: bool) -> Response | None:
    """Return the response to a GET request for the page or its data, or None for any other path.

    redact: the viewer has not logged in, so omit error messages, tracebacks and config keys.
    """
    path, mount = environ.get("PATH_INFO", ""), environ.get("SCRIPT_NAME", "").rpartition("/")[2]
    if not path and mount:
        # The location is relative, because a proxy may have removed a prefix.
        location = f"./{quote(mount, encoding='latin-1', errors='replace')}/"
        return text_response(308, "Add a trailing slash to the URL.", ("Location", location))
    query = parse_qs(environ.get("QUERY_STRING", ""))
    if path in ("", "/") and (asset := query.get("asset", [""])[0]) in _ASSETS:
        name, kind = _ASSETS[asset]
        headers = ("Content-Security-Policy", _POLICY), ("X-Frame-Options", "SAMEORIGIN")
        return _response(200, f"{kind}; charset=utf-8", _read(name), *headers)
    if path == "/report.json":
        return json_response(200, health._page_report(redact))
    if path == "/jobs.json":
        return json_response(200, health._jobs_report(redact))
    if path != "/job.json":
        return None
    names = query.get("name", [])
    if len(names) != 1:
        return message(400, "The job's name is missing or repeated. Request job.json?name=NAME.")
    try:
        job = health._job_report(names[0], redact)
    except Unavailable as error:
        return message(503, str(error))
    return message(404, f"There is no job {names[0]!r:.300}.") if job is None else json_response(200, job)


def message(status: int, text: str, *headers: tuple[str, str]) -> Response:
    return json_response(status, json.dumps({"message": text}), *headers)


def json_response(status: int, text: str, *headers: tuple[str, str]) -> Response:
    return _response(status, "application/json", text.encode(), *headers)


def text_response(status: int, text: str, *headers: tuple[str, str]) -> Response:
    return _response(status, "text/plain; charset=utf-8", f"{text}\n".encode(), *headers)


def _response(status: int, kind: str, body: bytes, *headers: tuple[str, str]) -> Response:
    always = [("Content-Type", kind), ("Content-Length", str(len(body))), ("Cache-Control", "no-store")]
    return Response(status, [*always, ("X-Content-Type-Options", "nosniff"), *headers], body)


@cache
def _read(name: str) -> bytes:
    return Path(__file__).with_name(name).read_bytes()


def send_wsgi(response: Response, environ: Mapping[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
    # Copy the headers, because middleware may append to the list.
    start_response(f"{response.status} {HTTPStatus(response.status).phrase}", list(response.headers))
    return [b"" if environ["REQUEST_METHOD"] == "HEAD" else response.body]


async def send_asgi(response: Response, scope: Any, send: Any) -> None:
    headers = [(name.lower().encode(), value.encode()) for name, value in response.headers]
    await send({"type": "http.response.start", "status": response.status, "headers": headers})
    await send({"type": "http.response.body", "body": b"" if scope["method"] == "HEAD" else response.body})


def environment_of(scope: Any) -> dict[str, Any]:
    """Convert an ASGI scope to a WSGI environment, with only the keys that coord uses."""
    if scope["type"] != "http":
        raise ValueError(f"This application only serves HTTP, but the ASGI scope type is {scope['type']}.")
    environ: dict[str, Any] = {}
    for name, value in scope["headers"]:
        key, text = f"HTTP_{name.decode('latin-1').upper().replace('-', '_')}", value.decode("latin-1")
        environ[key] = f"{environ[key]},{text}" if key in environ else text  # HTTP/2 sends each cookie separately
    # `root_path` may start with a proxy's prefix, which only some servers and frameworks add to `path`.
    prefix = root = scope.get("root_path", "").rstrip("/")
    while prefix and not f"{scope['path']}/".startswith(f"{prefix}/"):
        prefix = "".join(prefix[1:].partition("/")[1:])
    return environ | {
        "REQUEST_METHOD": scope["method"],
        "SCRIPT_NAME": root.encode(errors="replace").decode("latin-1"),
        "PATH_INFO": scope["path"].removeprefix(prefix).encode(errors="replace").decode("latin-1"),
        "QUERY_STRING": scope.get("query_string", b"").decode("latin-1"),
    }
