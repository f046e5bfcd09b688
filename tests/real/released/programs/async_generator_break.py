"""Breaks out of an async generator that holds a lock, just before the coordinator stops."""

import asyncio

import coord.aio


async def read_rows(here):
    async with here.lock("table"):
        yield "first row"
        yield "second row"


async def main():
    async with coord.aio.from_env(data_dir="shared") as here:
        async for row in read_rows(here):
            print(row)
            break
        print("exiting")
    print("stopped")


asyncio.run(main())
