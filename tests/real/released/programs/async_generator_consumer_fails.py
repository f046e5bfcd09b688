"""Has a task that raises an exception while it consumes an async generator that holds a lock."""

import asyncio

import coord.aio


async def read_rows(here):
    async with here.lock("table"):
        yield "first row"
        yield "second row"


async def consume(rows):
    async for row in rows:
        print("exiting")
        raise ValueError(f"bad row: {row}")


async def main():
    async with coord.aio.from_env(data_dir="shared") as here:
        await asyncio.gather(consume(read_rows(here)))


asyncio.run(main())
