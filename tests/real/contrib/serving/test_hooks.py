"""Hooks, decorators and watches never skip work silently: they run it, or report why they cannot."""

import asyncio
import warnings

import pytest

import coord
import coord.aio
from coord._features.calls.caller import caller_of
from coord.testing import Group


def test_a_leadership_whose_lease_runs_out_is_logged_and_counted_once(caplog):
    with Group(virtual=True) as group:
        node = group["a"]
        election = node.election("work")
        election.volunteer()
        group.wait_until(lambda: election.is_leader)
        group.partition(["a"], ["b", "c"])
        group.wait_until(lambda: not election.is_leader)
        group.run(1)
        assert sum(caller_of(node).loop.engine.counters.locks_lost.values()) == 1
        group.run(60)
        group.heal()
        group.wait_until(lambda: election.is_leader)
        assert sum(caller_of(node).loop.engine.counters.locks_lost.values()) == 1
    assert "lost leadership" in caplog.text


@pytest.mark.parametrize(("decorator", "keywords"), [("locked", {}), ("once", {"key": "k"}), ("leader_only", {})])
def test_an_async_decorator_warns_about_a_function_that_would_block_the_loop(decorator, keywords):
    decorate = getattr(coord.aio.Node(), decorator)("name", **keywords)

    def endpoint(): ...

    async def coroutine(): ...

    with pytest.warns(UserWarning, match=f"endpoint is not a coroutine function.*here.sync.{decorator}") as caught:
        decorate(endpoint)
    assert caught[0].filename == __file__
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        decorate(coroutine)
        decorate(lambda: coroutine())


def test_entering_a_watch_waits_for_the_existing_keys(directory):
    async def main():
        seen = []

        async def slow(event):
            await asyncio.sleep(0.01)
            seen.append(event.key)

        async with coord.aio.open(data_dir=directory, registry=None) as here:
            for key in "abc":
                await here.config.put(key, 1)
            async with here.config.watch(callback=slow), here.config.watch("empty/", callback=slow):
                assert seen == ["a", "b", "c"]

    asyncio.run(main())
