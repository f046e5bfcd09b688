"""The owner of a re-entrant lock among tasks, threads and greenlets. `conformance` has the rules for every backend."""

import asyncio
import threading

import pytest

import coord
import coord.aio
from coord._features.calls.caller import caller_of
from real.conformance.holds import in_thread
from real.contrib.green_libraries import available
from support.server import run
from support.waiting import MAX_WAIT, until


@pytest.fixture
def here(alone):
    return coord.aio.Coordinator(alone)


def test_a_task_owns_the_lock_through_both_kinds_of_handle(here):
    lock, blocking = here.lock("a", reentrant=True), here.sync.lock("a", reentrant=True)

    async def child():
        with pytest.raises(coord.NotHeld):
            await lock.release()
        return await lock.acquire(blocking=False), blocking.acquire(blocking=False)

    async def main():
        async with lock as hold:
            with blocking as inner:
                assert inner is hold is await lock.acquire()
            blocking.release()
            assert await asyncio.create_task(child()) == (None, None)
            assert await asyncio.to_thread(blocking.acquire, blocking=False) is None
            assert hold.held()
        with blocking as hold:
            async with lock as inner:
                assert inner is hold
            assert hold.held()
        assert not await lock.locked()

    asyncio.run(main())


def test_a_task_is_not_the_thread_that_runs_it(here):
    lock = here.sync.lock("a", reentrant=True)

    async def main():
        return lock.acquire(blocking=False)

    with lock:
        assert asyncio.run(main()) is None


def test_a_cancelled_inner_block_leaves_the_outer_one_its_lock(here):
    lock = here.lock("a", reentrant=True)

    async def inner():
        async with lock:
            asyncio.current_task().cancel()
            await asyncio.Event().wait()

    async def main():
        async with lock as hold:
            with pytest.raises(asyncio.CancelledError):
                await inner()
            assert hold.held() and not hold.stopping.is_set()
        assert not await lock.locked()

    asyncio.run(main())


@pytest.mark.parametrize("outer_is_block", [True, False])
def test_a_loss_cancels_the_task_once(here, outer_is_block):
    lock, cleaned = here.lock("a", reentrant=True, fenced=True), []

    async def inner():
        async with lock as hold:
            # A later listener would otherwise cancel the task while it cleans up.
            hold.stopping.listeners.insert(1, lambda: until(lambda: cleaned))
            notified = threading.Event()
            hold.stopping.listeners.append(notified.set)
            try:
                in_thread(hold.renew, 0.1)
                await asyncio.Event().wait()
            finally:
                cleaned.append("started")
                await asyncio.to_thread(notified.wait, MAX_WAIT)
                cleaned.append("finished")

    async def outer():
        async with lock:
            await inner()

    async def main():
        if not outer_is_block:
            await lock.acquire()
        with pytest.raises(coord.LockLost):
            await (outer() if outer_is_block else inner())
        assert cleaned == ["started", "finished"]

    asyncio.run(main())


@pytest.mark.parametrize("outer_is_block", [True, False])
def test_the_lock_outlasts_an_executor_call_of_a_cancelled_inner_block(here, outer_is_block):
    lock, may_return = here.lock("a", reentrant=True), threading.Event()

    def work(task):
        task.get_loop().call_soon_threadsafe(task.cancel)
        may_return.wait(MAX_WAIT)

    @here.locked("a", reentrant=True)
    async def inner():
        await asyncio.to_thread(work, asyncio.current_task())

    async def main():
        hold = await (lock.__aenter__() if outer_is_block else lock.acquire())
        with pytest.raises(asyncio.CancelledError):
            await inner()
        assert hold.held() and not hold.stopping.is_set()
        await (lock.__aexit__(None, None, None) if outer_is_block else lock.release())
        assert hold.stopping.is_set() and not hold.held(), "the call must learn that it should return"
        assert await lock.acquire(blocking=False) is None
        may_return.set()
        assert await lock.acquire(timeout=MAX_WAIT)

    asyncio.run(main())


def test_a_stop_waits_for_an_executor_call_of_a_cancelled_inner_block(here):
    lock, signalled = here.lock("a", reentrant=True), caller_of(here.sync).loop.stop_state.signalled
    holders = []

    def work(task):
        task.get_loop().call_soon_threadsafe(task.cancel)
        signalled.wait(MAX_WAIT)
        for _ in range(20):  # leaves time for a stop that does not wait
            here.sync.config.put("step", 1)
        holders.extend(here.sync.lock("a").describe().holders)

    async def main():
        await lock.acquire()
        with pytest.raises(asyncio.CancelledError):
            async with lock:
                await asyncio.to_thread(work, asyncio.current_task())
        await lock.release()
        await here.stop(MAX_WAIT)
        assert holders

    asyncio.run(main())


def test_a_stop_waits_for_the_outermost_block(alone):
    lock = alone.lock("a", reentrant=True)
    with pytest.raises(coord.LockLost), lock as hold:  # noqa: PT012
        with pytest.raises(coord.LockLost), lock:  # noqa: PT012
            stop = in_thread(alone.stop)
            until(hold.stopping.is_set)
        assert alone.lock("a").locked() and not stop.done()
    stop.result(MAX_WAIT)


GREENLETS = """
import sys
if sys.argv[2] == "patched":
    from gevent import monkey
    monkey.patch_all()
import coord

with coord.open(data_dir=sys.argv[1]) as here, (lock := here.lock("a", reentrant=True)) as hold:
    import gevent

    def nest():
        with here.lock("b", reentrant=True) as outer, here.lock("b", reentrant=True) as inner:
            return outer is inner and gevent.spawn(here.lock("b", reentrant=True).acquire, False).get() is None

    with lock as inner:
        print(inner is hold, gevent.spawn(lock.acquire, False).get(), gevent.spawn(nest).get())
"""


@pytest.mark.parametrize("mode", ["patched", "unpatched"])
def test_each_greenlet_is_an_owner(directory, mode):
    available("gevent")
    assert run("-c", GREENLETS, f"{directory}/d", mode, forked=False).split() == ["True", "None", "True"]
