"""Skips a call whose lock is taken, with and without a timeout, and runs it once the lock is free."""

import asyncio

import coord.aio

here = coord.aio.from_env(data_dir="shared")


@here.sync.locked("report", on_busy="skip")
def refresh():
    return "refreshed"


@here.locked("report", on_busy="skip", timeout=10)
async def refresh_soon():
    return "refreshed"


print(refresh())
with here.sync.lock("report"):
    print(refresh(), asyncio.run(refresh_soon()))
print(asyncio.run(refresh_soon()))
print("exiting")
