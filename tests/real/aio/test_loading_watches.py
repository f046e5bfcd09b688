"""Async watches whose existing keys take longer than `default_timeout` to arrive."""

import asyncio
import threading
from contextlib import asynccontextmanager, suppress

import pytest

import coord
import coord.aio
from coord._client.remote.subscriptions import KeySubscription
from real.aio.support import run
from support.ports import free_port
from support.waiting import MAX_WAIT

KEYS = 12


@pytest.fixture
def rest_arrives(monkeypatch):
    """Drop all pages after the first until the returned event is set."""
    event = threading.Event()
    take = KeySubscription.take

    def take_first_page(stream, message):
        return take(stream, message) if event.is_set() or not message.after[1] else True

    monkeypatch.setattr(KeySubscription, "take", take_first_page)
    return event


@asynccontextmanager
async def loading_watch(**arguments):
    address = f"tcp://127.0.0.1:{free_port()}"
    async with coord.aio.Node("a", bind=address, peers={"a": address}, data_dir=None, registry=None) as node:
        for number in range(KEYS):
            await node.config.put(f"key/{number}", bytes(60_000))
        async with coord.aio.connect(address, registry=None) as client:
            caller = client._bridge.caller
            caller.default_timeout = 0.1
            watch = None
            # On a loaded machine, even the first page may need more time.
            while watch is None and caller.default_timeout < MAX_WAIT:
                caller.default_timeout *= 2
                with suppress(coord.Unavailable):
                    watch = await client.config.watch("key/", **arguments)
            assert watch is not None
            caller.default_timeout = MAX_WAIT
            yield watch


def test_iteration_does_not_end_as_if_there_were_no_keys(rest_arrives):
    async def main():
        async with loading_watch(timeout=0.05) as watch:
            with pytest.raises(coord.Unavailable, match="still open and loading"):
                await anext(watch)

    run(main())


def test_entering_waits_for_the_existing_keys(rest_arrives):
    async def main():
        events = []
        async with loading_watch(callback=events.append) as watch:
            asyncio.get_running_loop().call_later(0.2, rest_arrives.set)
            async with watch:
                assert len(events) == KEYS

    run(main())
