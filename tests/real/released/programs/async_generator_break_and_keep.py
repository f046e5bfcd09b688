"""Breaks out of an async generator that holds a lock, and still has it in a variable when the coordinator stops."""

import asyncio

import coord.aio


async def read_rows(here):
    async with here.lock("table"):
        yield "first row"
        yield "second row"


async def main():
    async with coord.aio.from_env(data_dir="shared") as here:
        rows = read_rows(here)
        async for row in rows:
            print(row)
            break
        print("exiting")
    print("stopped")


asyncio.run(main())
