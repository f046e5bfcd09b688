"""Gets Ctrl-C in `run_forever`, and then stops the coordinator on the same loop while a task is inside a block."""

import asyncio
import signal

import coord.aio

here = coord.aio.from_env(data_dir="shared")


async def work():
    async with here.lock("report"):
        print("exiting")
        asyncio.get_running_loop().call_soon(signal.raise_signal, signal.SIGINT)
        await asyncio.sleep(600)


loop = asyncio.new_event_loop()
tasks = [loop.create_task(work())]
try:
    loop.run_forever()
except KeyboardInterrupt:
    loop.run_until_complete(here.stop())
print("stopped")
