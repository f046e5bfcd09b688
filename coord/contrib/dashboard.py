"""The admin page as a WSGI or ASGI application, which an application can mount under any path.

Unlike the status page, it shows error messages, tracebacks and the names of config keys, and can pause, resume, run
and cancel jobs. These actions are protected against CSRF, and are logged to "coord.dashboard". The plugins for Flask
and Django have their own ways to mount it.
"""

import inspect
from collections.abc import Awaitable, Callable, Iterable
from io import BytesIO
from typing import Any

from coord._concurrency.event_loops import to_thread
from coord.contrib._mount import BODY_BYTES_MAX, REFUSED, Mount, check_authorize, user_in
from coord.contrib._plugin import Handle
from coord.metrics.pages import AsgiApp, WsgiApp, environment_of, send_asgi, send_wsgi

__all__ = ["asgi", "wsgi"]


def wsgi(here: Handle, *, authorize: Callable[[Any], str | bool | None], settings: str | None = None) -> WsgiApp:
    """Return the admin page as a WSGI application. Starts nothing. A request blocks for a few seconds at most.

    authorize: called with the WSGI environment of each request. It returns None or False to refuse the request with
        403. Otherwise it returns the user's name, which is recorded with each action, or True. Any other result raises
        TypeError, and the function's exceptions propagate to the server.
    settings: a key prefix, such as "flags/". Every authorized user can then read and edit the settings under it. An
        empty prefix, or one under "coord/", raises ValueError.

    The editor lists the first 1,000 settings, up to about 2 million characters. It does not show a value of more than
    100,000 characters. An edit keeps the value's type, but the types inside a list or dict are not checked. If another
    client changes a value during an edit, the page keeps the user's text and shows the other value.

    Raises TypeError if `here` is not a coordinator, or if `authorize` is not a regular function.
    """
    check_authorize(authorize)
    mount = Mount(here, settings)

    def app(environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        user = user_in(authorize(environ))
        response = mount.respond(environ, lambda size: environ["wsgi.input"].read(size), user) if user else REFUSED
        return send_wsgi(response, environ, start_response)

    return app


def asgi(
    here: Handle,
    *,
    authorize: Callable[[Any], str | bool | Awaitable[str | bool | None] | None],
    settings: str | None = None,
) -> AsgiApp:
    """Return the admin page as an ASGI application: `app.mount("/coord", asgi(here, authorize=...))`.

    authorize: as for `wsgi`, but it is called with the ASGI scope and may be async. A regular function runs on a
        separate thread, like the requests themselves.
    settings: as for `wsgi`.

    Raises TypeError if `here` is not a coordinator, or if `authorize` is not a function.
    """
    check_authorize(authorize, may_be_async=True)
    mount = Mount(here, settings)

    async def app(scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] == "websocket":
            await send({"type": "websocket.close"})
            return
        environ = environment_of(scope)
        result = await to_thread(authorize, scope)
        response = REFUSED
        if user := user_in(await result if inspect.isawaitable(result) else result):
            limit = BODY_BYTES_MAX.get(environ["PATH_INFO"], 0)
            body = await _body(receive, limit) if scope["method"] == "POST" else b""
            environ["CONTENT_LENGTH"] = str(len(body))
            response = await to_thread(mount.respond, environ, BytesIO(body).read, user)
        await send_asgi(response, scope, send)

    return app


async def _body(receive: Any, limit: int) -> bytes:
    """Return the request's body. Stop reading when it has exceeded the limit."""
    body, has_more = b"", True
    while has_more and len(body) <= limit:
        event = await receive()
        body, has_more = body + event.get("body", b""), event.get("more_body", False)
    return body
