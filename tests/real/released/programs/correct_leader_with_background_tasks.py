"""A leader function starts a task that it never awaits, and cancels those that it does. It resigns twice."""

import asyncio

import coord.aio

pool = []
started = asyncio.Event()


async def poll():
    started.set()
    try:
        await asyncio.Event().wait()
    finally:
        print("polling ended")


async def lead(leadership):
    pool.append(asyncio.create_task(asyncio.Event().wait()))
    task = asyncio.create_task(poll())
    try:
        await asyncio.wait([task])
    finally:
        task.cancel()
        await asyncio.wait([task])


async def main():
    async with coord.aio.from_env(data_dir="shared") as here:
        election = here.election("bot")
        election.on_elected(lead)
        for _ in range(2):
            started.clear()
            election.volunteer()
            await started.wait()
            print("resigned:", await election.resign())
        print("cancellations of the pool:", [task.cancelling() for task in pool])
        print("exiting")


asyncio.run(main())
