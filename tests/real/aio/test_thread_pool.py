"""No async call waits for a thread behind unrelated calls, a burst uses few threads, and idle threads end."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from functools import partial

import pytest

import coord
import coord.aio
import coord.contrib.dashboard
import coord.metrics.http
from coord._concurrency import thread_pool
from coord._concurrency.call_queues import THREADS
from coord._concurrency.event_loops import to_thread
from coord.aio import bridge
from real.aio.support import one, run
from support.waiting import MAX_WAIT, until

MANY = 2 * THREADS + 6


def pool_threads():
    return [thread for thread in threading.enumerate() if thread.name.startswith("coord-aio_")]


async def watch(here, number, block):
    await here.config.put(f"watched/{number}/", 0)
    async with here.config.watch(f"watched/{number}/", callback=lambda event: block()):
        await here.barrier("open").wait()


def in_task(block):
    async def function(*arguments):
        await to_thread(block)

    return function


#: Each of these calls `block` on a thread.
BLOCKING = {
    "call": lambda here, number, block: here.call(block),
    "update": lambda here, number, block: here.config.update(f"k{number}", lambda old: block(), timeout=MAX_WAIT),
    "async update": lambda here, number, block: here.config.update(f"k{number}", in_task(block), timeout=MAX_WAIT),
    "job key": lambda here, number, block: here.once(f"job{number}", key=lambda: str(block()))(asyncio.sleep)(0),
    "watch callback": watch,
}
CALLS = {
    "call": lambda here: here.call(int),
    "status": lambda here: here.status(),
    "leader": lambda here: here.election("e").leader(),
    "describe": lambda here: here.lock("l").describe(),
    "setdefault": lambda here: here.config.setdefault("k"),
    "update": lambda here: here.config.update("other", str),
    "register": lambda here: here.register("r").increment(),
    "once": lambda here: here.once("job", key="k")(asyncio.sleep)(0),
    "leader_only": lambda here: here.leader_only("e")(asyncio.sleep)(0),
}


@asynccontextmanager
async def blocked(start):
    """Make `MANY` calls of `start(number, block)`, of which `THREADS` enter `block`. Fill the default executor too."""
    loop, entered, release = asyncio.get_running_loop(), asyncio.Semaphore(0), threading.Event()

    def block():
        loop.call_soon_threadsafe(entered.release)
        release.wait(3 * MAX_WAIT)

    loop.set_default_executor(ThreadPoolExecutor(1))
    tasks = [loop.run_in_executor(None, block), *(asyncio.ensure_future(start(each, block)) for each in range(MANY))]
    try:
        for _ in range(1 + THREADS):
            await entered.acquire()
        yield
    finally:
        release.set()
    await asyncio.gather(*tasks)


@pytest.mark.parametrize("name", BLOCKING)
def test_calls_start_while_many_others_are_blocked(name):
    async def main():
        async with one() as here:
            await here.barrier("open").create()
            async with blocked(lambda number, block: BLOCKING[name](here, number, block)):
                for call in CALLS.values():
                    await call(here)
                await here.barrier("open").remove()

    run(main())


def test_a_call_gets_its_own_timeout_while_many_others_wait_for_the_group(monkeypatch):
    monkeypatch.setattr(bridge, "_QUEUED_SECONDS", 3 * MAX_WAIT)
    monkeypatch.setattr(bridge, "RESPONSE_SECONDS", MAX_WAIT)

    async def main():
        async with one() as here:
            resume = threading.Event()
            here.sync._caller.loop.post(lambda: resume.wait(3 * MAX_WAIT))
            try:
                waiting = [asyncio.create_task(here.barrier(f"b{each}").create(3 * MAX_WAIT)) for each in range(MANY)]
                await asyncio.sleep(0)
                assert await here.call(int) == 0
                with pytest.raises(coord.CoordError, match=r"no answer within 0\.01 s"):
                    await here.barrier("late").remove(0.01)
                monkeypatch.setattr(bridge, "RESPONSE_SECONDS", 0)
                with pytest.raises(coord.Unavailable, match=r"could not start within 0\.01 s and had no effect"):
                    await here.barrier("late").create(0.01)
            finally:
                resume.set()
            assert all(await asyncio.gather(*waiting))
            assert await here.barrier("late").create()

    run(main())


def test_a_write_does_not_queue_behind_writes_that_wait_for_another_transaction():
    def await_decision(id, block):
        return id == "decided" or block()

    def steps(id, block):
        yield partial(await_decision, id, block)

    async def main():
        async with one() as here:
            blocks = []

            def write(number, block):
                blocks.append(block)
                return here._bridge.run(steps("undecided", block), MAX_WAIT)

            async with blocked(write):
                assert await here._bridge.run(steps("decided", blocks[0]), MAX_WAIT)

    run(main())


BURSTS = {
    "barrier": lambda here, number: here.barrier(f"b{number}").create(),
    "pop": lambda here, number: here.config.pop(f"k{number}", None),
    "update": lambda here, number: here.config.update(f"k{number}", lambda old: number, timeout=MAX_WAIT),
    "register": lambda here, number: here.register(f"r{number}").get(timeout=MAX_WAIT),
    "call": lambda here, number: here.call(lambda: here.sync.config.put(f"k{number}", 0)),
}


@pytest.mark.parametrize("name", BURSTS)
def test_a_burst_shares_a_limited_number_of_threads(name):
    async def main():
        async with one() as here:
            here.default_timeout, resume, earlier = MAX_WAIT, threading.Event(), set(pool_threads())
            here.sync._caller.loop.post(lambda: resume.wait(MAX_WAIT))
            try:
                burst = asyncio.gather(*(BURSTS[name](here, number) for number in range(MANY)))
                await asyncio.sleep(0)
                until(lambda: len(set(pool_threads()) - earlier) >= THREADS)
                assert len(set(pool_threads()) - earlier) == THREADS
            finally:
                resume.set()
            await burst
            until(lambda: not here._bridge._queues._queues)

    run(main())


def test_a_call_that_is_cancelled_in_the_queue_never_runs():
    async def main():
        async with one() as here:
            release, ran = threading.Event(), []

            def work(number):
                ran.append(number)
                release.wait(MAX_WAIT)

            tasks = [asyncio.create_task(here.call(work, number)) for number in range(MANY)]
            await asyncio.sleep(0)
            until(lambda: len(ran) >= THREADS)
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            release.set()
            await here.call(work, MANY)
            until(lambda: not here._bridge._queues._queues)
            assert sorted(ran) == [*range(THREADS), MANY]

    run(main())


def test_a_burst_makes_do_with_one_thread_at_the_thread_limit(monkeypatch):
    start, started = threading.Thread.start, []

    def start_one(thread):
        if "coord-aio" in thread.name:
            if started:
                raise RuntimeError("can't start new thread")
            started.append(thread)
        start(thread)

    async def main():
        async with one() as here:
            monkeypatch.setattr(threading.Thread, "start", start_one)
            here.default_timeout = MAX_WAIT
            found = await asyncio.gather(*(here.config.setdefault(f"k{each}", each) for each in range(MANY)))
            monkeypatch.undo()
            assert found == list(range(MANY))

    run(main())


@pytest.mark.parametrize("app", ["metrics", "dashboard"])
def test_an_asgi_app_does_not_wait_for_the_default_executor(app):
    async def main():
        async with one() as here, blocked(lambda number, block: here.call(block)):
            scope = {"type": "http", "method": "GET", "path": "/", "query_string": b"", "headers": []}
            sent = asyncio.Queue()
            if app == "metrics":
                await coord.metrics.http.asgi(here)(scope, None, sent.put)
            else:
                await coord.contrib.dashboard.asgi(here, authorize=lambda scope: "ada")(scope, None, sent.put)
            assert sent.get_nowait()["status"] < 400

    run(main())


def test_idle_threads_are_reused_and_end(monkeypatch):
    monkeypatch.setattr(thread_pool, "IDLE_SECONDS", 3 * MAX_WAIT)

    async def main():
        async with one() as here:
            async with (
                blocked(partial(BLOCKING["call"], here)),
                blocked(lambda number, block: here.call(lambda: block())),
            ):
                assert len(pool_threads()) >= 2 * THREADS
            until(lambda: len(pool_threads()) == THREADS)
            idle = pool_threads()
            assert await here.call(threading.current_thread) in idle
            monkeypatch.setattr(thread_pool, "IDLE_SECONDS", 0)
            until(lambda: not pool_threads())

    run(main())


def test_a_call_waits_for_its_timeout_at_the_thread_limit(monkeypatch):
    refused = asyncio.Event()

    def refuse(thread):
        refused.set()
        raise RuntimeError("can't start new thread")

    async def main():
        async with one() as here:
            await here.config.put("warm-up", 0)
            here._bridge._pool.clear()
            with monkeypatch.context() as patch:
                start = threading.Thread.start
                patch.setattr(
                    threading.Thread, "start", lambda each: (refuse if "coord-aio" in each.name else start)(each)
                )
                with pytest.raises(coord.Unavailable, match=r"had no effect.* thread limit"):
                    await here.barrier("b").create(0.01)
                refused.clear()
                patient = asyncio.create_task(here.barrier("b").create(MAX_WAIT))
                await refused.wait()
            assert await patient

    run(main())
