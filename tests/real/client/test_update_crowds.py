"""Many threads or tasks of one process update one key or register."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

import coord
import coord.aio
from coord._extensions.recipes.counter import Counter
from coord._features.calls.caller import caller_of
from coord._features.config import turns
from support.waiting import MAX_WAIT, until

CALLERS = 100


@pytest.fixture
def here(tmp_path):
    with coord.open(data_dir=tmp_path / "data") as here:
        yield here


def updater(here, kind, name):
    update = here.register(name).update if kind == "register" else partial(here.config.update, name)
    return partial(update, default=0, timeout=MAX_WAIT)


@pytest.mark.parametrize("in_tasks", [False, True])
@pytest.mark.parametrize("kind", ["key", "register", "counter"])
def test_each_caller_makes_one_attempt(here, monkeypatch, kind, in_tasks):
    monkeypatch.setattr(turns, "STALL_SECONDS", MAX_WAIT)
    attempts, name = [], f"{kind}-{in_tasks}"

    def increment(count):
        attempts.append(count)
        return count + 1

    monkeypatch.setattr(Counter, "_sum", lambda self, count, n: increment(count))

    def call(here):
        return here.counter(name).add(timeout=MAX_WAIT) if kind == "counter" else updater(here, kind, name)(increment)

    async def gather():
        handle = coord.aio.Coordinator(here)
        return await asyncio.gather(*(call(handle) for _ in range(CALLERS)))

    with ThreadPoolExecutor(CALLERS) as pool:
        results = asyncio.run(gather()) if in_tasks else list(pool.map(call, [here] * CALLERS))
    assert sorted(results) == list(range(1, CALLERS + 1))
    assert attempts == list(range(CALLERS))


@pytest.mark.parametrize("kind", ["key", "register"])
def test_a_stuck_function_does_not_block_other_threads(here, kind):
    update, is_stuck, is_free = updater(here, kind, "stuck"), threading.Event(), threading.Event()

    def stuck(count):
        is_stuck.set()
        assert is_free.wait(MAX_WAIT)
        return count + 10

    with ThreadPoolExecutor(1) as pool:
        slow = pool.submit(update, stuck)
        try:
            assert is_stuck.wait(MAX_WAIT)
            assert update(lambda count: count + 1) == 1
        finally:
            is_free.set()
        assert slow.result() == 11


def test_waiting_tasks_take_no_thread_and_can_be_cancelled(here, monkeypatch):
    monkeypatch.setattr(turns, "STALL_SECONDS", MAX_WAIT)

    async def main():
        handle, is_stuck, is_free = coord.aio.Coordinator(here), asyncio.Event(), asyncio.Event()
        update = updater(handle, "key", "cancelled")

        async def stuck(count):
            is_stuck.set()
            await is_free.wait()
            return count + 1

        tasks = [asyncio.create_task(update(stuck)) for _ in range(CALLERS)]
        await is_stuck.wait()
        assert await updater(handle, "key", "unrelated")(lambda count: count + 1) == 1
        for task in tasks[1:-1]:
            task.cancel()
        is_free.set()
        assert [await tasks[0], await tasks[-1]] == [1, 2]

    asyncio.run(main())


@pytest.mark.parametrize("in_tasks", [False, True])
def test_updates_that_their_functions_reject_do_not_run_one_at_a_time(here, monkeypatch, in_tasks):
    monkeypatch.setattr(turns, "STALL_SECONDS", MAX_WAIT)
    calls, together = [], threading.Barrier(2, timeout=MAX_WAIT / 4)

    def reject(count):
        calls.append(count)
        if len(calls) == 1:
            until(lambda: queued(here) == 3, "the other callers to queue")
        else:
            together.wait()
        raise LookupError("sold out")

    async def gather():
        update = updater(coord.aio.Coordinator(here), "key", "stock")
        return await asyncio.gather(*(update(reject) for _ in range(3)), return_exceptions=True)

    def in_threads():
        with ThreadPoolExecutor(3) as pool:
            futures = [pool.submit(updater(here, "key", "stock"), reject) for _ in range(3)]
        return [future.exception() for future in futures]

    assert list(map(type, asyncio.run(gather()) if in_tasks else in_threads())) == [LookupError] * 3


def test_a_stop_wakes_the_callers_behind_a_stuck_function(here, monkeypatch):
    monkeypatch.setattr(turns, "STALL_SECONDS", MAX_WAIT)
    is_free, update = threading.Event(), partial(here.config.update, "k", default=0, timeout=4 * MAX_WAIT)
    with ThreadPoolExecutor(2) as pool:
        try:
            pool.submit(update, lambda count: is_free.wait(2 * MAX_WAIT))
            until(lambda: queued(here) == 1, "the first caller to start")
            waiting = pool.submit(update, pytest.fail)
            until(lambda: queued(here) == 2, "the second caller to queue")
            here.stop()
            assert isinstance(waiting.exception(MAX_WAIT), coord.ClosedError)
        finally:
            is_free.set()


def queued(here):
    return sum(len(queue.turns) for queue in turns._QUEUES.get(caller_of(here)).copy().values())
