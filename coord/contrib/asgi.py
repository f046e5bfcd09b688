"""A lifespan for ASGI applications that have none, such as Django's.

After a graceful shutdown, uvicorn terminates its process with the signal that it received. That skips Python's exit
handlers, so only the lifespan can let coord's running work finish.
"""

from __future__ import annotations

import traceback
from collections.abc import Awaitable, Callable
from typing import Any

import coord.aio
from coord._features.coordinator import Coordinator

Application = Callable[[Any, Any, Any], Awaitable[None]]


def with_lifespan(application: Application, coordinator: Coordinator | coord.aio.Coordinator) -> Application:
    """Return an ASGI application that starts `coordinator` with the server, and stops it at shutdown.

    `coordinator` must come from `coord.open` or `coord.aio.open`. If it cannot start, the server's startup fails.
    `application` receives no lifespan events, so if it has its own lifespan, start and stop the coordinator there.
    """
    here = coordinator if isinstance(coordinator, coord.aio.Coordinator) else coord.aio.Coordinator(coordinator)

    async def wrapped(scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] != "lifespan":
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
