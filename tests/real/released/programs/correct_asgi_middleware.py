"""Runs a leader hook between the startup and the shutdown of an ASGI application's own lifespan."""

import asyncio

import coord.aio
from coord.contrib.asgi import Middleware

here = coord.aio.from_env(data_dir="shared", stop_on_sigterm=True)
elected = asyncio.Event()
events = ["lifespan.startup", "lifespan.shutdown"]


@here.on_leader
async def lead(leadership):
    print("elected")
    elected.set()
    try:
        await asyncio.Event().wait()
    finally:
        print("finished")


async def application(scope, receive, send):
    for step in "startup", "shutdown":
        await receive()
        await here.config.put(step, True)
        print(step)
        await send({"type": f"lifespan.{step}.complete"})


async def receive():
    if len(events) == 1:
        await elected.wait()
    return {"type": events.pop(0)}


async def send(event):
    pass


asyncio.run(Middleware(application, here)({"type": "lifespan", "asgi": {"version": "3.0"}}, receive, send))
print("exiting")
