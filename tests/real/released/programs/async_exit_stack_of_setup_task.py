"""Stops the coordinator after a setup task has left a lock in an `AsyncExitStack`."""

import asyncio
from contextlib import AsyncExitStack

import coord.aio

here = coord.aio.from_env(data_dir="shared")
stack = AsyncExitStack()


async def set_up():
    await stack.enter_async_context(here.lock("singleton"))


loop = asyncio.new_event_loop()
loop.run_until_complete(set_up())
print("exiting")
loop.run_until_complete(here.stop())
print("stopped")
