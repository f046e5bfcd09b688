"""Stops the coordinator from a task that has left a lock in an `AsyncExitStack`."""

import asyncio
from contextlib import AsyncExitStack

import coord.aio


async def main():
    async with coord.aio.from_env(data_dir="shared") as here:
        stack = AsyncExitStack()
        await stack.enter_async_context(here.lock("singleton"))
        print("exiting")
    print("stopped")


asyncio.run(main())
