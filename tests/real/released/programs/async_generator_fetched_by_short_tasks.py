"""Fetches each row of a generator that holds a lock in a task of its own, as `wait_for` does before Python 3.12.

The consumer needs more than 2 s after the stop has started, and the stop must wait for it.
"""

import asyncio
from contextlib import suppress

import coord.aio


async def read_rows(here):
    async with here.lock("table"):
        yield "first row"
        yield "second row"


async def consume(rows, working):
    with suppress(StopAsyncIteration):
        while True:
            row = await asyncio.wait_for(asyncio.ensure_future(anext(rows)), 60)
            working.set()
            await asyncio.sleep(2)
            print("saved the", row)


async def main():
    working = asyncio.Event()
    async with coord.aio.from_env(data_dir="shared") as here:
        consumer = asyncio.create_task(consume(read_rows(here), working))
        await working.wait()
        print("exiting")
    print("stopped")
    with suppress(coord.LockLost):
        await consumer


asyncio.run(main())
