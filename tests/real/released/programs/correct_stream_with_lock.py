"""Streams a response from a generator that holds a lock, and closes the generator after the client has left."""

import asyncio

import coord
import coord.contrib.asgi

here = coord.from_env(data_dir="shared")


def rows():
    with here.lock("export"):
        yield b"first"
        yield b"second"


async def export(scope, receive, send):
    generator = rows()
    try:
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": await asyncio.to_thread(next, generator), "more_body": True})
        await receive()
    finally:
        await asyncio.to_thread(generator.close)


async def receive():
    return {"type": "http.disconnect"}


async def send(message):
    print(message["type"])


async def main():
    await coord.contrib.asgi.Middleware(export, here)({"type": "http"}, receive, send)
    await asyncio.sleep(1.1)  # the middleware's check is an earlier timer of this event loop


asyncio.run(main())
print("locked:", here.lock("export").locked())
print("exiting")
here.stop()
