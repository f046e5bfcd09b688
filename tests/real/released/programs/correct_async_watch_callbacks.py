"""An async callback gets the existing keys in order and one at a time, whether or not its calls suspend."""

import asyncio
import contextvars

import coord.aio

current_key = contextvars.ContextVar("current_key", default=None)


async def main():
    steps, tasks = [], set()

    async def callback(event):
        steps.append((event.value, current_key.get()))
        tasks.add(asyncio.current_task())
        current_key.set(event.key)
        if event.value % 3 == 0:
            async with asyncio.timeout(600), asyncio.TaskGroup() as group:
                group.create_task(here.config.put("copy", event.value))
        steps.append((event.value, current_key.get()))

    async with coord.aio.from_env(data_dir="shared") as here:
        for number in range(7):
            await here.config.put(f"flags/{number}", number)
        async with here.config.watch("flags/", callback=callback):
            print(steps, len(tasks), await here.config.get("copy"))
        print("exiting")


asyncio.run(main())
