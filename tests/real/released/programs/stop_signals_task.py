"""Stops the coordinator while a task is inside a block, and catches the loss when it awaits that task."""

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
    try:
        await task
    except coord.LockLost:
        print("the report is unfinished")


asyncio.run(main())
