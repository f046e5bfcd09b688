"""Loses its lock inside an async block because it misses its heartbeat, and catches the error of that block."""

import asyncio

import coord.aio


async def main():
    options = coord.Options(session_ttl=3, default_timeout=60)
    async with coord.aio.open(data_dir="shared", options=options) as here:
        try:
            async with here.lock("report"):
                here.session.beat(within=0.1)
                await asyncio.sleep(600)
        except coord.LockLost:
            print("the lock was lost")
        print("exiting")


asyncio.run(main())
