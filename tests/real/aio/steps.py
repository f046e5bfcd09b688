"""A blocking step, and the kinds of async work that can await it under a hold."""

import asyncio
import threading
from contextlib import asynccontextmanager

import pytest

from real.aio.support import one
from support.waiting import MAX_WAIT

CALLS = ["block", "locked", "once", "lead", "run", "leader_only"]
BACKGROUND = ["on_elected", "schedule", "shards"]


class Step:
    """A blocking step that lasts until the test ends it."""

    def __init__(self):
        self.started = threading.Event()
        self.may_end = threading.Event()
        self.is_cancelled = False
        self.hold = None
        self.task = None

    def __call__(self):
        self.started.set()
        self.may_end.wait(2 * MAX_WAIT)

    async def work(self, hold):
        if self.hold is None:
            self.hold, self.task = hold, asyncio.current_task()
            try:
                await asyncio.to_thread(self)
            except asyncio.CancelledError:
                self.is_cancelled = True
                raise
        return True


@asynccontextmanager
async def stepping():
    step = Step()
    async with one() as here:
        try:
            yield here, step
        finally:
            step.may_end.set()


async def start(here, kind, work, **options):
    async def under_hold(hold):
        return await work(hold)

    async def under_leadership(leadership):
        return await work(leadership)

    if kind == "block":
        async with here.lock("mail", **options) as hold:
            await work(hold)
    elif kind == "locked":
        await here.locked("mail", **options)(under_hold)()
    elif kind == "once":
        await here.once("mail", key="k", **options)(under_hold)()
    elif kind == "schedule":
        here.schedule("mail", 1, **options)(under_hold)
    elif kind == "lead":
        async with here.election("mail", **options).lead() as leadership:
            await work(leadership)
    elif kind == "run":
        await here.election("mail", **options).run(work)
    elif kind == "leader_only":
        call = here.leader_only("mail", **options)(under_leadership)
        while not await call():
            await asyncio.sleep(0.01)
    elif kind == "shards":
        here.shards("mail", count=1, **options).on_assigned(work)
    else:
        election = here.election("mail", **options)
        election.on_elected(under_leadership)
        election.volunteer()


def holders(here, name):
    return here.sync._caller.view.lock(name).holders


async def stays_held(here, name):
    await asyncio.sleep(0.1)  # leaves time for a wrong release
    return bool(await here.call(holders, here, name))


async def cancel(task):
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
