"""Keeps an async generator with a lock between two ASGI requests, each of which gets a complete response."""

import asyncio

import coord.aio
from coord.contrib.asgi import Middleware

here = coord.aio.from_env(data_dir="shared")


async def read_pages():
    async with here.lock("cursor"):
        yield b"first page"


pages = read_pages()


async def application(scope, receive, send):
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": await anext(pages, b"end")})


async def send(message):
    print(message.get("status") or message["body"].decode())


async def main():
    async with here:
        for _ in range(2):
            await asyncio.create_task(Middleware(application, here)({"type": "http"}, None, send))
            await asyncio.sleep(1.1)  # the middleware checks for a dropped stream after a second
        print("exiting")


asyncio.run(main())
