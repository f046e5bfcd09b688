"""An async job exceeds its time limit. The thread that it leaves running gets no further lock, but later code does."""

import asyncio
import threading
import uuid
from contextlib import suppress

import coord.aio

here = coord.aio.from_env(data_dir="shared")
has_started, is_cancelled, has_ended = threading.Event(), threading.Event(), threading.Event()


def charge():
    has_started.set()
    try:
        is_cancelled.wait()
        with here.sync.lock("customer"):
            print("charged")
    except coord.LockLost:
        print("refused")
    finally:
        has_ended.set()


@here.once("report", key="today", time_limit=1)
async def report(hold):
    await asyncio.to_thread(charge)


async def main():
    async with here:
        while not has_started.is_set():  # on a busy machine, a run may exceed its limit before it starts the thread
            with suppress(coord.LockLost):
                await report(key=uuid.uuid4().hex)
        is_cancelled.set()
        await asyncio.to_thread(has_ended.wait)
        await asyncio.to_thread(charge)
        print("exiting")


asyncio.run(main())
