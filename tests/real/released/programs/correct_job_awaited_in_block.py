"""Awaits an async job inside a lock's block, twice for the same key."""

import asyncio

import coord.aio

here = coord.aio.from_env(data_dir="shared")


@here.once("invoice", key="may")
async def send_invoice():
    print("sent the invoice")


async def main():
    async with here, here.lock("billing"):
        for _ in range(2):
            print((await send_invoice.run()).outcome)
        print("exiting")


asyncio.run(main())
