"""Holds a synchronous lock around `asyncio.run`, and stops the coordinator inside it."""

import asyncio
from contextlib import suppress

import coord.aio

here = coord.aio.from_env(data_dir="shared")


async def main():
    await here.config.put("state", "done")
    print("exiting")
    await here.stop()
    print("stopped")


with suppress(coord.LockLost), here.sync.lock("singleton"):
    asyncio.run(main())
