"""A lock's block starts a background task with a thread, and then fails. The lock is free for the next block."""

import asyncio
import threading
from contextlib import suppress

import coord.aio

started = threading.Event()
done = threading.Event()


def send_mail():
    started.set()
    done.wait()


async def main():
    try:
        async with coord.aio.from_env(data_dir="shared") as here:
            with suppress(ValueError):
                async with here.lock("report"):
                    background = asyncio.create_task(asyncio.to_thread(send_mail))
                    await asyncio.gather(asyncio.to_thread(started.wait), asyncio.to_thread(sum, [1, 2]))
                    raise ValueError
            async with here.lock("report"):
                print("locked again")
            print("exiting")
    finally:
        done.set()
    await background


asyncio.run(main())
