"""Tells a function in `asyncio.to_thread` to leave its block only after the coordinator has stopped."""

import asyncio
import threading
from contextlib import suppress

import coord.aio

inside = threading.Event()
done = threading.Event()


def work(here):
    with suppress(coord.LockLost), here.sync.lock("report"):
        inside.set()
        done.wait()


async def main():
    try:
        async with coord.aio.from_env(data_dir="shared") as here:
            worker = asyncio.create_task(asyncio.to_thread(work, here))
            await asyncio.to_thread(inside.wait)
            print("exiting")
    finally:
        done.set()
    await worker
    print("the worker has ended")


asyncio.run(main())
