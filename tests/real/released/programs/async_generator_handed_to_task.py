"""Fetches the first row of a generator that holds a lock, hands the generator to another task, and stops.

The lock must not pass on while that task is working.
"""

import asyncio
from contextlib import suppress

import coord.aio


async def read_rows(here):
    async with here.lock("table"):
        yield "first row"
        yield "second row"


async def consume(rows, working, may_finish):
    with suppress(coord.LockLost):
        async for _ in rows:
            working.set()
            await may_finish.wait()


async def main():
    working = asyncio.Event()
    may_finish = asyncio.Event()
    async with coord.aio.from_env(data_dir="shared") as rival:
        async with coord.aio.from_env(data_dir="shared") as here:
            rows = read_rows(here)
            print(await anext(rows))
            consumer = asyncio.create_task(consume(rows, working, may_finish))
            await working.wait()
            print("exiting")
        hold = await rival.lock("table").acquire(blocking=False)
        print("the lock has passed on" if hold else "the lock is still held")
        may_finish.set()
        await consumer


asyncio.run(main())
