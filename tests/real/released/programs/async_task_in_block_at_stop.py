"""Stops the coordinator while a task that nothing awaits is inside a block."""

import asyncio

import coord.aio


async def work(here, inside):
    async with here.lock("report"):
        inside.set()
        await asyncio.sleep(600)


async def main():
    inside = asyncio.Event()
    async with coord.aio.from_env(data_dir="shared") as here:
        task = asyncio.create_task(work(here, inside))
        await inside.wait()
        print("exiting")
    await asyncio.wait([task])


asyncio.run(main())
