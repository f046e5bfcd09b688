"""A lock's block starts a thread that it does not await, and is then cancelled. The lock is free for the next block."""

import asyncio
import threading
from contextlib import suppress

import coord.aio

done = threading.Event()


async def request(here, inside):
    async with here.lock("report"):
        print(await asyncio.to_thread(sum, [1, 2]))
        asyncio.get_running_loop().run_in_executor(None, done.wait)
        inside.set()
        await asyncio.Event().wait()


async def main():
    try:
        async with coord.aio.from_env(data_dir="shared") as here:
            inside = asyncio.Event()
            task = asyncio.create_task(request(here, inside))
            await inside.wait()
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
            async with here.lock("report"):
                print("locked again")
            print("exiting")
    finally:
        done.set()


asyncio.run(main())
