"""The end of a block waits for its running callback, except where that could deadlock."""

import asyncio
import threading

import pytest

import coord
import coord.aio
from coord._features import callback_gate
from coord._logs import logs
from coord.aio import subscription
from real.aio.support import one, run
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until

GAVE_UP = "after its `with` block ended"


@pytest.fixture
def node():
    with coord.Node(options=STEADY, registry=None) as node:
        node.config["key"] = 1
        yield node


@pytest.fixture
def timeouts(monkeypatch):
    """The decisions that exits have made after a timeout. Their waits are short."""
    decisions, decide, wait_for = [], callback_gate.keeps_waiting, callback_gate.wait_for

    class ShortWaiter(subscription.TaskWaiter):
        async def wait(self, seconds):
            return await super().wait(0.01)

    for module in callback_gate, subscription:
        monkeypatch.setattr(module, "keeps_waiting", lambda caller: decisions.append(decide(caller)) or decisions[-1])
    monkeypatch.setattr(callback_gate, "wait_for", lambda bell, is_done, seconds: wait_for(bell, is_done, 0.01))
    monkeypatch.setattr(subscription, "TaskWaiter", ShortWaiter)
    return decisions


def test_no_call_starts_after_the_gate_is_shut():
    gate, calls = callback_gate.CallbackGate(), []
    callback = gate.guard(calls.append)
    callback(1)
    gate.shut()
    callback(2)
    assert calls == [1]


def test_a_callback_that_needs_a_lock_around_the_block_delays_the_exit_once(node, timeouts, caplog):
    mutex, started = threading.Lock(), threading.Event()

    def callback(event):
        started.set()
        with mutex:
            pass

    with mutex, node.config.watch("key", callback=callback):
        assert started.wait(MAX_WAIT)
    logs.flush(MAX_WAIT)
    assert timeouts == [False] and GAVE_UP in caplog.text


def test_a_callback_can_leave_its_own_block(node, timeouts):
    left = threading.Event()

    def callback(event):
        with watch:
            pass
        left.set()

    watch = node.config.watch("other", callback=callback)
    node.config["other"] = 1
    assert left.wait(MAX_WAIT) and not timeouts


@pytest.mark.parametrize("how", ["event loop", "interrupt"])
def test_a_plain_block_does_not_wait(node, timeouts, how):
    started, released = threading.Event(), threading.Event()

    async def on_event_loop():
        with watch:
            pass

    watch = node.config.watch("key", callback=lambda event: started.set() or released.wait(MAX_WAIT))
    assert started.wait(MAX_WAIT)
    if how == "event loop":
        asyncio.run(on_event_loop())
    else:
        with pytest.raises(KeyboardInterrupt), watch:
            raise KeyboardInterrupt
    released.set()
    assert watch.closed and not timeouts


def test_a_term_outlasts_a_slow_callback(node, timeouts):
    started, order = threading.Event(), []
    election = node.election("orders")

    def callback(event):
        started.set()
        until(lambda: len(timeouts) > 1 or order, "two timeouts")
        order.append("callback")

    @election.on_elected
    def lead():
        with node.config.watch("key", callback=callback):
            yield
        order.append("function")

    election.volunteer()
    assert started.wait(MAX_WAIT)
    assert election.resign() and order == ["callback", "function"]


def test_a_callback_can_end_the_term_around_its_block(node):
    election, results = node.election("orders"), []

    @election.on_elected
    def lead(leadership):
        with node.config.watch("key", callback=lambda event: results.append(election.resign())):
            leadership.stopping.wait()

    election.volunteer()
    assert until(lambda: results, "the resignation") == [True]


@pytest.mark.parametrize("form", ["coroutine function", "lambda"])
@pytest.mark.parametrize("kind", ["watch", "observation", "party"])
def test_a_yielding_leader_waits_for_its_async_callback(timeouts, kind, form):
    async def main():
        started, entered, order = asyncio.Event(), asyncio.Event(), []

        async def handle(update):
            if not started.is_set():
                started.set()
                while len(timeouts) < 2 and not order:
                    await asyncio.sleep(0.01)
                order.append("callback")

        callback = handle if form == "coroutine function" else lambda update: handle(update)
        async with one() as node:
            election = node.election("orders")
            subscribe = {
                "watch": lambda: node.config.watch("key", callback=callback),
                "observation": lambda: election.observe(callback),
                "party": lambda: node.party("workers").watch(callback),
            }[kind]

            @election.on_elected
            async def lead():
                async with subscribe():
                    entered.set()
                    yield
                order.append("function")

            election.volunteer()
            await entered.wait()
            await node.config.put("key", 1)
            await started.wait()
            assert await election.resign() and order == ["callback", "function"]

    run(main())


def test_a_cancelled_leader_cancels_a_callback_that_waits_for_its_block(timeouts):
    async def main():
        entered, started, order = asyncio.Event(), asyncio.Event(), []

        async def callback(event):
            try:
                started.set()
                await asyncio.Future()  # like `put` on a full queue, which only the block reads
            finally:
                order.append("callback")

        async with one() as node:
            election = node.election("orders")

            @election.on_elected
            async def lead():
                try:
                    async with node.config.watch("key", callback=callback):
                        entered.set()
                        await asyncio.Future()
                finally:
                    order.append("function")

            election.volunteer()
            await entered.wait()
            await node.config.put("key", 1)
            await started.wait()
            assert await election.resign() and order == ["callback", "function"] and timeouts

    run(main())


def test_an_async_callback_can_end_the_term_around_its_block():
    async def main():
        entered, results = asyncio.Event(), asyncio.Queue()
        async with one() as node:
            election = node.election("orders")

            async def callback(event):
                results.put_nowait(await election.resign())

            @election.on_elected
            async def lead():
                async with node.config.watch("key", callback=callback):
                    entered.set()
                    await asyncio.Future()

            election.volunteer()
            await entered.wait()
            await node.config.put("key", 1)
            assert await results.get()

    run(main())


def test_an_async_exit_outside_a_term_has_a_limit(timeouts):
    async def main():
        started, released = asyncio.Event(), asyncio.Event()

        async def callback(event):
            started.set()
            await released.wait()

        async with one() as node:
            async with node.config.watch("key", callback=callback):
                await node.config.put("key", 1)
                await started.wait()
            released.set()
        assert timeouts == [False]

    run(main())
