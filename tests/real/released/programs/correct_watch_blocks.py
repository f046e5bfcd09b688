"""Leaves the block of a watch during its callback: on a thread, and on the event loop that the callback needs."""

import asyncio
import threading

import coord


async def on_event_loop():
    loop, started, left, ended = asyncio.get_running_loop(), asyncio.Event(), asyncio.Event(), asyncio.Event()

    def callback(event):
        loop.call_soon_threadsafe(started.set)
        asyncio.run_coroutine_threadsafe(left.wait(), loop).result()
        loop.call_soon_threadsafe(ended.set)

    with here.config.watch("flag", callback=callback):
        await started.wait()
    left.set()
    await ended.wait()


with coord.from_env(data_dir="shared") as here:
    here.config["flag"] = True
    seen = threading.Event()
    with here.config.watch("flag", callback=lambda event: seen.set() or here.config.put("copy", event.value)):
        seen.wait()
    asyncio.run(on_event_loop())
    print(here.config["copy"])
    print("exiting")
