"""Stops from the cleanup of an async context manager, while a failed task has left a generator with a lock."""

import asyncio
from contextlib import asynccontextmanager

import coord.aio


@asynccontextmanager
async def lifespan():
    async with coord.aio.from_env(data_dir="shared") as here:
        yield here


async def read_rows(here):
    async with here.lock("table"):
        yield "first row"


async def consume(rows):
    async for row in rows:
        print("exiting")
        raise ValueError(f"bad row: {row}")


async def main():
    async with lifespan() as here:
        await asyncio.gather(consume(read_rows(here)))


asyncio.run(main())
