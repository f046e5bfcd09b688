"""A stop cancels an async leader, whose cleanup awaits several steps."""

import asyncio

import coord.aio


async def main():
    here = coord.aio.from_env(data_dir="shared")
    started = asyncio.Event()

    @here.on_leader
    async def consume():
        try:
            started.set()
            await asyncio.Event().wait()
        finally:
            for position in range(3):
                await here.config.put("position", position)
            print("saved")

    async with here:
        await started.wait()
        print("exiting")


asyncio.run(main())
