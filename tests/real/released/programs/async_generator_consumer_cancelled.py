"""Cancels a task that consumes an async generator that holds a lock, as a server does when a client disconnects."""

import asyncio

import coord.aio


async def read_rows(here):
    async with here.lock("table"):
        yield "first row"
        yield "second row"


async def send(rows, sending):
    async for row in rows:
        print(row)
        sending.set()
        await asyncio.sleep(600)


async def main():
    sending = asyncio.Event()
    async with coord.aio.from_env(data_dir="shared") as here:
        rows = read_rows(here)
        response = asyncio.create_task(send(rows, sending))
        await sending.wait()
        response.cancel()
        await asyncio.wait([response])
        print("exiting")
    print("stopped")


asyncio.run(main())
