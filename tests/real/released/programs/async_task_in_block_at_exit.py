"""Returns from `main` without a stop, so that `asyncio.run` cancels a task inside a block."""

import asyncio

import coord.aio

here = coord.aio.from_env(data_dir="shared")
tasks = set()


async def work(inside):
    async with here.lock("report"):
        inside.set()
        await asyncio.sleep(600)


async def main():
    inside = asyncio.Event()
    tasks.add(asyncio.create_task(work(inside)))
    await inside.wait()
    print("exiting")


asyncio.run(main())
