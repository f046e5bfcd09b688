"""Stops the coordinator while a task waits inside the block of a synchronous lock."""

import asyncio

import coord.aio

tasks = set()


async def work(here, inside):
    with here.sync.lock("report"):
        inside.set()
        await asyncio.sleep(600)


async def main():
    inside = asyncio.Event()
    async with coord.aio.from_env(data_dir="shared") as here:
        tasks.add(asyncio.create_task(work(here, inside)))
        await inside.wait()
        print("exiting")
    print("stopped")


asyncio.run(main())
