"""Reads the key "k" in several places. Each line of its input names a step of `Steps`, whose result it prints."""

import asyncio
import math
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import coord
import coord.aio
from support.waiting import LONG_WAIT, until

here = coord.from_env(registry=None)
async_here = coord.aio.Coordinator(here)
go = threading.Event()
entered = []
found = {}


def outcome(read):
    try:
        result = read()
        return asyncio.run(result) if asyncio.iscoroutine(result) else result
    except coord.Unavailable as error:
        return "known outage" if "group is unavailable" in str(error) else repr(error)


def read_later(place):
    entered.append(place)
    go.wait()
    entered.append(place)
    found[place] = outcome(lambda: here.config["k"])


async def await_later(place, read=lambda: async_here.config.get("k")):
    entered.append(place)
    await asyncio.to_thread(go.wait)
    entered.append(place)
    found[place] = await read()


def in_block():
    with here.lock("sync"):
        read_later("block")


async def in_async_block():
    async with async_here.lock("async"):
        await asyncio.gather(
            await_later("async block"),
            await_later("thread of async block", lambda: asyncio.to_thread(here.config.get, "k")),
        )


async def in_async_lead():
    async with async_here.election("async").lead():
        await await_later("async lead")


WAITERS = [
    in_block,
    in_async_block,
    in_async_lead,
    here.once("sync", key="1")(lambda: read_later("job")),
    lambda: async_here.once("async", key="1")(job)(),
    lambda: here.election("sync").run(lambda leadership: read_later("leader")),
]
PLACES = 7


async def job():
    await await_later("async job")


class Steps:
    def prepare(self):
        here.wait_ready(LONG_WAIT)
        here.config["k"] = 1
        time.sleep(1.5)  # an outage is logged later if no periodic check has found the group available
        pool = ThreadPoolExecutor(len(WAITERS))
        self.waiters = [pool.submit(outcome, waiter) for waiter in WAITERS]
        return until(lambda: len(entered) == PLACES)

    def read(self):
        reads = (lambda: here.config["k"], lambda: async_here.config.get("k"), async_here.config.keys)
        return {outcome(read) for read in (*reads, here.config.watch, async_here.counter("c").value)}

    def accept_old(self):
        return {outcome(lambda one=one: one.config.get("k", max_age=math.inf)) for one in (here, async_here)}

    def read_in_work(self):
        go.set()
        return until(lambda: len(entered) == 2 * PLACES)

    def finish(self):
        errors = [result for waiter in self.waiters if (result := waiter.result(LONG_WAIT))]
        return (errors, found) if errors or len(found) < PLACES else list(found.values())


steps = Steps()
here.start()
for line in sys.stdin:
    print(getattr(steps, line.strip())(), flush=True)
