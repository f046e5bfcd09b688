"""Nests a re-entrant lock on a pool's thread during ASGI requests, and in a task around the application."""

import asyncio

import coord.aio
from coord.contrib.asgi import Middleware

here = coord.aio.from_env(data_dir="shared")


def endpoint():
    with here.sync.lock("stock", reentrant=True) as outer, here.sync.lock("stock", reentrant=True) as inner:
        return inner is outer


async def app(scope, receive, send):
    async with here.lock("catalogue", reentrant=True, timeout=60):
        print(await asyncio.to_thread(endpoint))


async def main():
    async with here:
        async with here.lock("catalogue", reentrant=True):
            for kind in ("http", "websocket"):
                await Middleware(app, here=here)({"type": kind}, None, None)
        print("exiting")


asyncio.run(main())
