"""An ASGI application that declares a schedule at import, and starts its coordinator in the lifespan."""

import asyncio
import signal

import coord.aio
from real.jobs.schedules import worker

worker.set_up()
here = worker.open_coordinator(coord.aio)


async def job(due):
    await asyncio.to_thread(worker.job, due)


worker.declare(here, job)


async def application(scope, receive, send):
    await receive()
    asyncio.get_running_loop().add_signal_handler(signal.SIGURG, worker.block)
    async with here:
        await send({"type": "lifespan.startup.complete"})
        await receive()
    await send({"type": "lifespan.shutdown.complete"})
