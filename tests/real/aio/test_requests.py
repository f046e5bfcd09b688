"""Async writes and reads take the same steps as synchronous ones."""

import asyncio
from dataclasses import replace

import pytest

import coord
import coord.aio
from real.aio.support import one, run
from support.node_group import STEADY
from support.waiting import MAX_WAIT


def test_writes_wait_when_max_pending_is_reached():
    async def main():
        async with coord.aio.Node(options=replace(STEADY, max_pending=2), registry=None) as here:
            writes = (here.config.put(f"k{number}", number, timeout=MAX_WAIT) for number in range(100))
            assert len(set(await asyncio.gather(*writes))) == 100

    run(main())


def test_watch_is_open_inside_its_block():
    async def main():
        async with one() as here, here.config.watch("k", initial=False) as events:
            await here.config.put("k", 1)
            assert (await anext(events)).value == 1

    run(main())


@pytest.mark.parametrize("read", ["keys", "items", "values", "entries"])
def test_prefix_is_a_string_or_none(read):
    async def main():
        async with one() as here:
            await here.config.put("k", 1)
            assert len(await getattr(here.config, read)(None)) == 1
            with pytest.raises(TypeError, match="prefix must be a str"):
                await getattr(here.config, read)(b"k")

    run(main())


@pytest.mark.parametrize("max_age", [float("nan"), "1"])
def test_max_age_is_a_number(max_age):
    async def main():
        async with one() as here:
            with pytest.raises(ValueError, match="max_age="):
                await here.config.get("k", max_age=max_age)

    run(main())


def test_end_of_an_unread_watch_is_reported():
    async def main():
        ends = asyncio.Queue()
        async with one() as here:
            await here.config.put("k", 1)
            watch = await here.config.watch(on_end=ends.put)
        assert isinstance(await ends.get(), coord.ClosedError)
        watch.close()

    run(main())


@pytest.mark.parametrize("timeout", [True, False, -1, float("nan"), "1"])
def test_a_read_from_memory_rejects_an_invalid_timeout(timeout):
    async def main():
        async with one() as here:
            with pytest.raises(ValueError, match="timeout"):
                await here.config.get("k", max_age=MAX_WAIT, timeout=timeout)

    run(main())
