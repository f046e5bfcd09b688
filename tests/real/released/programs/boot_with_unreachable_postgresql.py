"""Catches the built-in `TimeoutError` from an async `start`, because PostgreSQL is down."""

import asyncio
import os

import coord.aio

port = os.environ["FREE_PORTS"].split()[0]
here = coord.aio.from_env(endpoints=f"postgresql://app@127.0.0.1:{port}/shop")


async def main():
    try:
        await here.start(timeout=1)
    except TimeoutError:
        print("continuing without the group")
    print("exiting")
    await here.stop()


asyncio.run(main())
