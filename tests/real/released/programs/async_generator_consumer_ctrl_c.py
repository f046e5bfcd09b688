"""Gets Ctrl-C while a task consumes an async generator that holds a lock."""

import asyncio
import signal

import coord.aio


async def read_rows(here):
    async with here.lock("table"):
        yield "first row"
        yield "second row"


async def consume(rows):
    async for row in rows:
        print(row)
        print("exiting")
        asyncio.get_running_loop().call_soon(signal.raise_signal, signal.SIGINT)
        await asyncio.sleep(600)


async def main():
    async with coord.aio.from_env(data_dir="shared") as here:
        await asyncio.gather(consume(read_rows(here)))


asyncio.run(main())
