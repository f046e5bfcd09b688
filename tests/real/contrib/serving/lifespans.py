"""Runs the lifespan of an ASGI application without a server."""

import asyncio

SERVER = {"type": "lifespan", "asgi": {"version": "3.0"}}
TEST_CLIENT = {"type": "lifespan"}


def run_lifespan(app, scope=SERVER, meanwhile=lambda: None):
    """Act as a server, and return the application's responses. `meanwhile` runs between startup and shutdown."""
    pending = ["startup"]
    sent = []

    async def receive():
        if not pending:
            await asyncio.to_thread(meanwhile)
        return {"type": f"lifespan.{pending.pop() if pending else 'shutdown'}"}

    async def send(event):
        sent.append(event["type"].removeprefix("lifespan."))

    asyncio.run(app(dict(scope), receive, send))
    return sent
