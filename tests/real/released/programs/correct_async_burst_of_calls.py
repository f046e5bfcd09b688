"""Awaits many reads and blocking calls together, and cancels a call that must still finish before the exit."""

import asyncio
import threading

import coord.aio

started = threading.Event()
ended = threading.Event()


def finish_late():
    started.set()
    ended.wait()
    print("the cancelled call has finished")


async def main():
    async with coord.aio.from_env(data_dir="shared") as here:
        await here.config.put("flags/a", 1)
        reads = await asyncio.gather(*(here.config.items("flags/") for _ in range(200)))
        print(all(found == [("flags/a", 1)] for found in reads))
        print(sum(await asyncio.gather(*(here.call(abs, -number) for number in range(200)))))
        task = asyncio.create_task(here.call(finish_late))
        await asyncio.to_thread(started.wait)
        task.cancel()
        print("exiting")


asyncio.run(main())
ended.set()
