"""A client's awaited reads send their queries from the task, and keep the rules of the blocking reads."""

import asyncio
import math

import pytest

import coord
import coord.aio
from coord._features.calls import looks
from coord.aio.bridge import Bridge
from real.client.inline import blocked_loop, engine
from support.waiting import MAX_WAIT, until


@pytest.fixture
def client(three, monkeypatch):
    client = three.client()
    client.config["k"] = 1
    assert client.config["k"] == 1
    monkeypatch.delattr(Bridge, "submit")
    return client


def test_concurrent_reads_see_every_finished_write(client):
    config = coord.aio.Coordinator(client).config

    async def write_and_read(key):
        for value in range(3):
            await config.put(key, value)
            assert await config.get(key) == value
            assert await config.items(key) == [(key, value)]

    async def main():
        await asyncio.gather(*(write_and_read(f"{number}/") for number in range(100)))

    asyncio.run(main())


def test_a_read_times_out_or_is_cancelled_and_leaves_no_query(three, client):
    config = coord.aio.Coordinator(client).config

    async def main():
        with pytest.raises(coord.Unavailable, match=r"no answer within 0\.01 s"):
            await config.keys(timeout=0.01)
        tasks = [asyncio.create_task(config.get("k", timeout=10 * MAX_WAIT)) for _ in range(100)]
        await asyncio.sleep(0)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        assert all(task.cancelled() for task in tasks)

    with blocked_loop(three.leader()):
        asyncio.run(main())
        until(lambda: not client._caller.loop.has_posted_calls and not len(engine(client).queries))
    assert asyncio.run(config.get("k", timeout=MAX_WAIT)) == 1


def test_a_stop_ends_a_waiting_read(three, client):
    async def main():
        task = asyncio.create_task(coord.aio.Coordinator(client).config.get("k", timeout=10 * MAX_WAIT))
        await asyncio.sleep(0)
        await asyncio.to_thread(client.stop, 0)
        with pytest.raises(coord.ClosedError):
            await task

    with blocked_loop(three.leader()):
        asyncio.run(main())


@pytest.mark.parametrize(
    "read",
    [
        lambda here: here.config.keys(),
        lambda here: here.config.get("k", max_age=1),
        lambda here: here.config.entry("k"),
        lambda here: here.counter("c").value(),
    ],
)
def test_a_failing_read_lets_other_tasks_run(client, read):
    async def main():
        ran = asyncio.Event()
        asyncio.get_running_loop().call_soon(ran.set)
        with pytest.raises(coord.ClosedError):
            await read(coord.aio.Coordinator(client))
        assert ran.is_set()

    client.stop()
    asyncio.run(main())


def test_only_a_long_listing_of_a_cache_needs_a_thread(three, monkeypatch):
    client = three.client(cache=["flags/"])
    config = coord.aio.Coordinator(client).config
    for key in "flags/a", "flags/b/1", "flags/b/2":
        client.config[key] = 1
    until(lambda: client._caller.view.caches.copy_of("flags/", 0))
    monkeypatch.setattr(looks, "KEYS_MAX", 2)
    calls, submit = [], Bridge.submit
    monkeypatch.setattr(Bridge, "submit", lambda *arguments: calls.append(None) or submit(*arguments))
    assert asyncio.run(config.keys("flags/b/", max_age=math.inf)) == ["flags/b/1", "flags/b/2"]
    assert not calls
    assert len(asyncio.run(config.items("flags/"))) == 3
    assert calls
