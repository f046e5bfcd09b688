"""Reads its own keys on one machine in every way: also on an event loop, as a fallback, and from a watch."""

import asyncio

import coord


async def on_event_loop():
    return here.config.get("flags/a")


with coord.from_env(data_dir="shared") as here:
    here.config["flags/a"] = True
    try:
        print(here.config.get("flags/a", linearizable=True))
    except coord.Unavailable:
        print(here.config.get("flags/a", max_age=float("inf")))
    print(asyncio.run(on_event_loop()), here.config.get("flags/b", "default", linearizable=False))
    here.counter("visits").add()
    print(here.config.keys("flags/"), here.config.keys("coord/counter/"), here.counter("visits").value)
    with here.config.watch("flags/") as watch:
        print(next(watch).key)
    print(here.config.delete_prefix("flags/"), here.config.delete_prefix("coordinates"))
    print("exiting")
