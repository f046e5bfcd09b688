"""Awaited reads use no thread, and let other tasks run. `tests/real/client/test_task_reads.py` has a client's rules."""

import asyncio
import math
from datetime import timedelta

import pytest

import coord.aio
from coord._features.calls import looks
from coord.aio.bridge import Bridge
from support.waiting import MAX_WAIT, until

CONSISTENCIES = (
    {},
    {"timeout": MAX_WAIT},
    {"linearizable": True},
    {"max_age": math.inf},
    {"max_age": timedelta(seconds=MAX_WAIT)},
)


@pytest.fixture
def sync(entry, here):
    return here.target.sync if entry.is_aio else here


def refuse_threads(monkeypatch):
    for name in ("submit", "wait"):
        monkeypatch.setattr(Bridge, name, lambda *arguments: pytest.fail("a thread was used"))


async def yielding(read):
    ran = asyncio.Event()
    asyncio.get_running_loop().call_soon(ran.set)
    found = await read
    assert ran.is_set()
    return found


@pytest.mark.smoke
@pytest.mark.not_on("etcd")
def test_every_read_runs_in_its_task(sync, prefix, monkeypatch):
    revision = sync.config.put("flags/a", [1])
    sync.counter(prefix).add(2)

    async def main():
        here = coord.aio.Coordinator(sync)
        config, counter, party = here.config, here.counter(prefix), here.party(prefix)
        assert await config.setdefault("flags/a", 2) == [1]
        for _ in range(3):  # a worker remembers a repeated read
            for options in CONSISTENCIES:
                polled = yielding if options.keys() & {"max_age", "linearizable"} else lambda read: read
                assert await polled(config.get("flags/a", **options)) == [1]
                assert await config.get("absent", 5, **options) == 5
                assert (await polled(config.entry("flags/a", **options))).revision == revision
                assert await yielding(config.keys("flags/", **options)) == ["flags/a"]
                assert await yielding(config.items("flags/", **options)) == [("flags/a", [1])]
                assert await yielding(config.values("flags/", **options)) == [[1]]
                assert [entry.key for entry in await yielding(config.entries(**options))] == ["flags/a"]
                assert len(await yielding(party.members(**options))) == 1
            assert await config.get("flags/a", min_revision=revision) == [1]
            assert await yielding(config.snapshot()) == {"flags/a": [1]}
            assert await yielding(config.revision()) > revision
            assert await yielding(counter.value()) == await yielding(counter.get()) == 2
            assert await yielding(counter.get(max_age=math.inf)) == 2
            assert await here.counter("absent", 7).value() == 7

    with sync.party(prefix):
        until(lambda: sync.config.age() < MAX_WAIT)
        sync.config.get("flags/a", max_age=math.inf)
        refuse_threads(monkeypatch)
        asyncio.run(main())


@pytest.mark.not_on("etcd")
def test_an_old_copy_is_confirmed_in_the_task(sync, monkeypatch):
    sync.config["k"] = 1
    until(lambda: sync.config.age() < MAX_WAIT)
    assert sync.config["k"] == 1
    monkeypatch.setattr(type(sync._caller.view), "age", lambda view: math.inf)
    refuse_threads(monkeypatch)
    assert asyncio.run(coord.aio.Coordinator(sync).config.get("k", max_age=MAX_WAIT)) == 1


def test_a_long_listing_is_built_on_a_thread(sync, monkeypatch):
    expected = [(f"long/{number}", bytes(60_000)) for number in range(6)]
    for key, value in expected:
        sync.config[key] = value
    monkeypatch.setattr(looks, "KEYS_MAX", 3)
    calls, submit = [], Bridge.submit
    monkeypatch.setattr(Bridge, "submit", lambda *arguments: calls.append(None) or submit(*arguments))
    assert asyncio.run(coord.aio.Coordinator(sync).config.items("long/")) == expected
    assert calls
