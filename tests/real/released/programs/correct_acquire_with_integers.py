"""Passes `blocking` as 1 and 0, as `threading.Lock` accepts it, to a synchronous and an async lock."""

import asyncio

import coord.aio


async def main():
    async with coord.aio.from_env(data_dir="shared") as here:
        lock = here.lock("report")
        print("async first:", bool(await lock.acquire(1)))
        print("async second:", bool(await here.lock("report").acquire(0)))
        print("with a timeout:", bool(await here.lock("report").acquire(True, 0.1)))
        await lock.release()


with coord.from_env(data_dir="shared") as here:
    lock = here.lock("report")
    print("first:", bool(lock.acquire(1)))
    print("second:", bool(here.lock("report").acquire(0)))
    lock.release()
asyncio.run(main())
print("exiting")
