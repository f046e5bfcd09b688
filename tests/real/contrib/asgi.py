"""An ASGI application that opens its coordinator in the lifespan, and counts its requests."""

import json
import os
from collections.abc import Awaitable, Callable
from typing import Any

import coord.aio

Receive = Callable[[], Awaitable[dict[str, Any]]]
Send = Callable[[dict[str, Any]], Awaitable[None]]

here: coord.aio.Coordinator


async def application(scope: dict[str, Any], receive: Receive, send: Send) -> None:
    if scope["type"] == "lifespan":
        await lifespan(receive, send)
        return
    async with here.lock("one at a time"):
        count = await here.config.get("count", 0, linearizable=True) + 1
        await here.config.put("count", count)
    body = json.dumps({"pid": os.getpid(), "count": count}).encode()
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": body})


async def lifespan(receive: Receive, send: Send) -> None:
    global here
    await receive()
    async with coord.aio.open(data_dir=os.environ["DATA"]) as here:
        await send({"type": "lifespan.startup.complete"})
        await receive()
    await send({"type": "lifespan.shutdown.complete"})
