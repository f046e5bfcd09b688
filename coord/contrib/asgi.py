"""The plugins for ASGI applications: `lifespan` for FastAPI and Starlette, and `with_lifespan` for any other.

After a graceful shutdown, uvicorn terminates its process with the signal that it received. That skips Python's exit
handlers, so only the lifespan can let coord's running work finish.
"""

from __future__ import annotations

import traceback
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from inspect import isawaitable
from typing import Any

import coord.aio
from coord._features import finishing
from coord._features.calls.caller import caller_of
from coord._platform.event_loops import outcome_of
from coord._platform.logs import Log
from coord._platform.shutdown import FINISH_SECONDS
from coord.aio.bridge import bridge_of, spawn
from coord.contrib._plugin import Handle, restartable, serve_in_background

_log = Log("coord.host")

Application = Callable[[Any, Any, Any], Awaitable[None]]
Lifespan = Callable[[Any], AbstractAsyncContextManager[Any]]


def lifespan(here: Handle, own: Lifespan | None = None) -> Lifespan:
    """Return a lifespan that runs the background work of `here`: `FastAPI(lifespan=lifespan(here))`.

    own: the application's own lifespan, whose state is passed on. It can use `here` at both ends. Background work
        starts after its startup, and gets 20 s to finish before its shutdown. With None, the application's `on_event`
        handlers take its place.

    If the group is unavailable, the worker logs a warning and keeps retrying. Raises TypeError unless `here` comes from
    `from_env` or `open`.
    """
    caller, handle = caller_of(restartable(here)), _async(here)
    if own is not None and not callable(own):
        raise TypeError(f"own={own!r} is not a lifespan. Pass the function, without calling it.")

    @asynccontextmanager
    async def run(app: Any) -> AsyncIterator[Any]:
        bridge_of(handle).callbacks.bind(replace=True)
        caller.serving.suspend("the application is starting")
        try:
            if caller.starter is not None:
                await outcome_of(spawn(caller.starter.reopen))  # tests run the lifespan repeatedly
            async with (own or _event_handlers)(app) as state:
                caller.serving.suspend("")
                serve_in_background(caller)
                try:
                    yield state
                finally:
                    caller.serving.suspend("the application is stopping")
                    if caller.loop is not None and not caller.start_pending:
                        await bridge_of(handle).end_work(finishing.finish, caller, FINISH_SECONDS)
        finally:
            await handle.stop()
            caller.serving.suspend("")

    return run


@asynccontextmanager
async def _event_handlers(app: Any) -> AsyncIterator[None]:
    """Call the `on_event` handlers, which FastAPI ignores in an application that has a lifespan."""

    async def call(event: str) -> None:
        for handler in getattr(getattr(app, "router", app), event, ()):
            if isawaitable(result := handler()):
                await result

    await call("on_startup")
    yield
    await call("on_shutdown")


def _async(here: Handle) -> coord.aio.Coordinator:
    return here if isinstance(here, coord.aio.Coordinator) else coord.aio.Coordinator(here)


def with_lifespan(application: Application, coordinator: Handle) -> Application:
    """Return an ASGI application that starts `coordinator` with the server, and stops it at shutdown.

    `coordinator` must come from `from_env` or `open`. If it cannot start, the server's startup fails. `application`
    receives no lifespan events, so use `lifespan` instead if it has its own.
    """
    here, is_first = _async(coordinator), True

    async def wrapped(scope: Any, receive: Any, send: Any) -> None:
        nonlocal is_first
        was_first, is_first = is_first, False
        if scope["type"] != "lifespan":
            if was_first:
                _without_lifespan(here)
            await application(scope, receive, send)
            return
        for step in here.start, here.stop:
            event = (await receive())["type"]
            try:
                await step()
            except Exception:
                # A server takes an exception to mean that lifespans are not supported, and would continue.
                await send({"type": f"{event}.failed", "message": traceback.format_exc()})
                return
            await send({"type": f"{event}.complete"})

    return wrapped


def _without_lifespan(here: coord.aio.Coordinator) -> None:
    """Report a request that precedes the startup. It starts no work, because it may come from a test client."""
    bridge_of(here).callbacks.bind()
    caller = caller_of(here.sync)
    if caller.serving.wanted is None and (caller.serving.awaits_request or caller.loop is None):
        _log.warning(
            "%s has not started its background work, because the server has sent no lifespan events. Daphne never "
            "sends them, and a router may drop them. Use a server that does, such as uvicorn, or set COORD_SERVE=1.",
            caller.name,
        )
