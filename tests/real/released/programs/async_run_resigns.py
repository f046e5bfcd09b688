"""Resigns from the function of an async `run`, which cancels it, and from its task, which waits for the release."""

import asyncio

import coord.aio


async def resign_directly(leadership, election):
    await election.resign()
    print("not cancelled")


async def resign_in_task(leadership, election, tasks):
    tasks.append(asyncio.create_task(election.resign()))
    await asyncio.Event().wait()


async def main():
    async with coord.aio.from_env(data_dir="shared") as here:
        election = here.election("daemon")
        tasks = []
        print("directly:", await election.run(resign_directly, election))
        print("in a task:", await election.run(resign_in_task, election, tasks), await tasks[0])
        print("exiting")


asyncio.run(main())
