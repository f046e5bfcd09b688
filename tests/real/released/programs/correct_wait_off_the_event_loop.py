"""Waits for `stopping` and for the coordinator on a thread, so that its event loop keeps running."""

import asyncio

import coord.aio


async def main():
    async with coord.aio.from_env(data_dir="shared") as here:
        async with here.lock("report") as hold:
            print("asked to stop:", hold.stopping.is_set())
            print("asked to stop:", await asyncio.to_thread(hold.stopping.wait, 0.1))
        print("stopped:", await here.wait(0.1))
        print("stopped:", await asyncio.to_thread(here.sync.wait, 0.1))
        print("exiting")


asyncio.run(main())
