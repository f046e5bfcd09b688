"""Derives a lock's name from the arguments of an async function."""

import asyncio

import coord.aio

here = coord.aio.from_env(data_dir="shared")


@here.locked(lambda customer: f"customer/{customer}")
async def charge(customer):
    print("locked:", await here.lock("customer/ada").locked())


async def main():
    async with here:
        await charge("ada")
        print("exiting")


asyncio.run(main())
