"""A callback that keeps later calls waiting is logged once with its stack, and the calls keep their order."""

import asyncio
import threading
from functools import partial

import pytest

import coord
import coord.aio
from coord._features import hung_callbacks
from coord._features.calls.caller import caller_of
from coord._logs import logs
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until


@pytest.fixture(autouse=True)
def without_delay(monkeypatch):
    monkeypatch.setattr(hung_callbacks, "_WARNING_SECONDS", 0.0)


class Consumer:
    def __init__(self):
        self.values = []
        self.released = threading.Event()

    def record(self, event):
        self.values.append(event.value)

    def blocks_its_thread(self, event):
        self.record(event)
        self.released.wait()

    async def blocks_its_event_loop(self, event):
        self.blocks_its_thread(event)

    async def keeps_awaiting(self, event):
        self.record(event)
        await asyncio.to_thread(self.released.wait)


def warnings(here, caplog):
    loop = caller_of(here).running_loop()
    for _ in range(3):
        loop.call(partial(loop._run_periodic_tasks, loop.clock()), MAX_WAIT)
    logs.flush(MAX_WAIT)
    return [message for message in caplog.messages if "kept later calls waiting" in message]


def check_warning(here, consumer, function, later_key, caplog):
    try:
        here.config["hung"] = 1
        until(lambda: consumer.values, "the first call")
        assert not warnings(here, caplog), "no call is waiting yet"
        here.config[later_key] = 2
        until(lambda: warnings(here, caplog), "the warning")
        (warning,) = warnings(here, caplog)
        assert f", in {function}" in warning
        caplog.clear()
        assert not warnings(here, caplog)
        assert consumer.values == [1]
    finally:
        consumer.released.set()
    until(lambda: consumer.values == [1, 2], "the delayed call")


@pytest.mark.parametrize("later_key", ["hung", "other"])
def test_a_callback_on_the_callback_thread(later_key, caplog):
    consumer = Consumer()
    with coord.Node(later_key, options=STEADY, registry=None) as here:
        here.config.watch("hung", callback=consumer.blocks_its_thread)
        here.config.watch("other", callback=consumer.record)
        check_warning(here, consumer, "blocks_its_thread", later_key, caplog)


@pytest.mark.parametrize("function", ["blocks_its_thread", "blocks_its_event_loop", "keeps_awaiting"])
def test_the_callback_of_an_async_watch(function, caplog):
    consumer = Consumer()

    async def main():
        async with coord.aio.Node(function, options=STEADY, registry=None) as here:
            await here.config.watch("hung", callback=getattr(consumer, function))
            await asyncio.to_thread(check_warning, here.sync, consumer, function, "hung", caplog)

    asyncio.run(main())
