"""Gets Ctrl-C while the main task waits inside a block."""

import asyncio
import signal

import coord.aio


async def main():
    async with coord.aio.from_env(data_dir="shared") as here, here.lock("report"):
        print("exiting")
        asyncio.get_running_loop().call_soon(signal.raise_signal, signal.SIGINT)
        await asyncio.sleep(600)


asyncio.run(main())
