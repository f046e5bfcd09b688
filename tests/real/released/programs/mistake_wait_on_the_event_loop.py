"""Blocks its event loop with `stopping.wait`."""

import asyncio

import coord.aio


async def main():
    async with coord.aio.from_env(data_dir="shared") as here, here.lock("report") as hold:
        print("asked to stop:", hold.stopping.wait(0.1))
        print("exiting")


asyncio.run(main())
