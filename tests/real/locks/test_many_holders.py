"""The cost of a block of a shared lock or a semaphore does not depend on the number of other holders."""

import asyncio
import threading
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager

import pytest

import coord
import coord.aio
from coord._features.calls.caller import caller_of
from coord._features.locks import blocks
from support.waiting import MAX_WAIT
from support.work import events

FEW = 2
MANY = 100
#: Any search of the other holders would add at least one trace event for each of them.
TOLERANCE = (MANY - FEW) // 2
#: The code that tracks blocks. The work of the event loop and of the request path depends on timing.
MODULES = (
    "coord.aio.blocks",
    "coord.aio.lock",
    "coord._features.locks",
    "coord._platform.async_scopes",
    "coord._platform.scopes",
)


@pytest.fixture(params=["shared", "semaphore"])
def lock_of(request):
    """A function that returns a new handle on a shared lock, or always the same handle on a semaphore."""
    handles = {}
    if request.param == "shared":
        return lambda here: here.lock("many", shared=True)
    return lambda here: handles.setdefault(here, here.lock("many", permits=MANY + 1))


def cost(work):
    """Return the fewest trace events of several calls, because a slow grant causes further checks."""
    return min(events(work, MODULES) for _ in range(10))


def use(lock):
    with lock:
        pass


async def in_async_generator(lock):
    async with lock:
        yield


@contextmanager
def thread_inside(block):
    entered = threading.Event()
    done = threading.Event()

    def stay():
        with block:
            entered.set()
            done.wait()

    thread = threading.Thread(target=stay)
    thread.start()
    try:
        assert entered.wait(MAX_WAIT)
        yield
    finally:
        done.set()
        thread.join(MAX_WAIT)


async def stay_in_block(lock, stay):
    async with lock:
        await stay()


async def stay_in_context_manager(lock, stay):
    async with asynccontextmanager(in_async_generator)(lock):
        await stay()


def test_a_block_beside_many_threads(alone, lock_of):
    costs = []
    with ExitStack() as threads:
        for more in FEW, MANY - FEW:
            for _ in range(more):
                threads.enter_context(thread_inside(lock_of(alone)))
            costs.append(cost(lambda: use(lock_of(alone))))
    assert costs[1] < costs[0] + TOLERANCE


@pytest.mark.parametrize("holder", [stay_in_block, stay_in_context_manager])
def test_a_block_beside_many_tasks(alone, lock_of, holder):
    async def stay():
        entered.release()
        await done.wait()

    async def add_holders(count):
        tasks.extend(asyncio.create_task(holder(lock_of(here), stay)) for _ in range(count))
        for _ in range(count):
            await asyncio.wait_for(entered.acquire(), MAX_WAIT)

    def use_in_task():
        loop.run_until_complete(stay_in_block(lock_of(here), lambda: asyncio.sleep(0)))

    def lock_cost():
        return cost(use_in_task), cost(lambda: use(lock_of(alone)))

    here = coord.aio.Coordinator(alone)
    entered = asyncio.Semaphore(0)
    done = asyncio.Event()
    tasks = []
    costs = []
    with closing(asyncio.new_event_loop()) as loop:
        try:
            for more in FEW, MANY - FEW:
                loop.run_until_complete(add_holders(more))
                costs.append(lock_cost())
        finally:
            done.set()
            loop.run_until_complete(asyncio.wait(tasks, timeout=MAX_WAIT))
    for few, many in zip(*costs, strict=True):
        assert many < few + TOLERANCE


def test_a_hash_collision_does_not_bring_another_threads_block_near(alone, monkeypatch):
    monkeypatch.setattr(blocks, "_BUCKETS", 1)
    for index in "_open", "_by_thread", "_movable":
        monkeypatch.setattr(blocks, index, {})
    with thread_inside(alone.lock("many", shared=True)):
        assert blocks.near_caller((caller_of(alone), "many")) == []
