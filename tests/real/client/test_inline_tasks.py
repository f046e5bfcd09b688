"""Tasks make inline lock calls, and leak no lock wherever they are cancelled or their event loop stalls."""

import asyncio
import gc
import itertools
import os
import random
import sys
import time
import types
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import pytest

import coord
import coord.aio
from coord._client.remote import engine as remote
from coord._features.calls import inline_caller
from coord.aio.bridge import Bridge
from coord.transports.inline_connection import InlineConnection
from real.client.inline import assert_nothing_is_left, blocked_loop, engine, inline_client
from support.waiting import MAX_WAIT, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="direct connections are made only there")


@pytest.fixture
def here(three, monkeypatch):
    """An async client without a thread pool."""
    client = inline_client(three, monkeypatch)
    monkeypatch.setattr(client._caller, "default_timeout", 2 * MAX_WAIT)
    client.lock("warm-up").acquire().release()
    monkeypatch.delattr(Bridge, "submit")
    settle(client)
    return coord.aio.Coordinator(client)


def settle(client):
    """Check that no lock has leaked, and wait until the next call can be inline."""
    assert_nothing_is_left(client)
    until(lambda: engine(client).is_settled and not client._caller.loop.has_posted_calls, "an idle client")


async def with_block(here):
    async with here.lock("l"):
        await asyncio.sleep(0)


async def decorated(here):
    @here.locked("l")
    async def work():
        await asyncio.sleep(0)

    await work()


async def explicit(here):
    lock = here.lock("l")
    await lock.acquire()
    try:
        await asyncio.sleep(0)
    finally:
        await lock.release()


FORMS = with_block, decorated, explicit
#: The numbers of the awaits at which each form waits for an inline call.
ACQUIRE = 0
RELEASE = 2


async def at_await(number, act, coroutine):
    """Run `coroutine`, and call `act` when it has suspended at its await `number`."""

    @types.coroutine
    def drive():
        error = None
        with closing(coroutine), suppress(StopIteration):
            for count in itertools.count():
                awaited = coroutine.send(None) if error is None else coroutine.throw(error)
                if count == number:
                    act()
                try:
                    error = yield awaited
                except asyncio.CancelledError as cancellation:
                    error = cancellation

    await drive()


def test_tasks_need_no_other_thread(here):
    with blocked_loop(here.sync):
        for use in FORMS:
            asyncio.run(asyncio.wait_for(use(here), MAX_WAIT))
    settle(here.sync)


def test_cancellation_at_each_await_leaks_no_lock(three, here, monkeypatch):
    async def is_cancelled(use, number, is_applied):
        def cancel():
            if is_applied:
                until(lambda: three.leader().lock("l").locked() == (number < RELEASE), "the command's effect")
            asyncio.current_task().cancel()

        task = asyncio.create_task(at_await(number, cancel, use(here)))
        await asyncio.wait([task])
        settle(here.sync)
        return task.cancelled() or task.result()

    async def main():
        for use, is_applied in itertools.product(FORMS, (False, True)):
            assert [await is_cancelled(use, number, is_applied) for number in range(4)] == [True, True, True, None]
        # If the member never gets the inline calls, each call has a second await.
        monkeypatch.setattr(InlineConnection, "send", lambda *ignored: True)
        monkeypatch.setattr(inline_caller, "MAX_WAIT_SECONDS", 0.001)
        for use, number in itertools.product(FORMS, range(5)):
            assert await is_cancelled(use, number, False) or number > RELEASE

    asyncio.run(main())


def test_a_task_does_not_overtake_a_delayed_inline_request(here, monkeypatch):
    async def use(number):
        async with here.lock("l"):
            order.append(number)

    async def main():
        with monkeypatch.context() as patch:
            patch.setattr(InlineConnection, "send", lambda *ignored: True)
            patch.setattr(inline_caller, "MAX_WAIT_SECONDS", 0.001)
            tasks = [asyncio.create_task(use(number)) for number in range(8)]
            await asyncio.sleep(0)
        until(three_or_more_wait)
        await asyncio.gather(*tasks)

    def three_or_more_wait():
        return len(here.sync.lock("l").describe().waiting) >= 3

    order = []
    asyncio.run(main())
    assert order == list(range(8))


def test_synchronous_calls_on_a_blocked_event_loop(here, monkeypatch):
    def block():
        assert engine(here).inline_writes
        with here.sync.lock("other"):
            here.sync.config.put("k", 1)
        with monkeypatch.context() as patch:
            patch.setattr(remote, "_INLINE_CALL_SECONDS", 0.0)
            until(lambda: not engine(here).numbering, "the background thread has completed the call")

    for number in (ACQUIRE, RELEASE):
        asyncio.run(at_await(number, block, with_block(here)))
        settle(here.sync)


def test_a_timely_grant_counts_if_the_event_loop_is_blocked_past_the_timeout(three, here, monkeypatch):
    def block():
        until(lambda: other.describe().waiting, "the request is queued")
        other.release()
        until(lambda: engine(here).machine.locks._held, "the grant")
        time.sleep(timeout)
        monkeypatch.setattr(inline_caller, "MAX_WAIT_SECONDS", MAX_WAIT)
        # Let the task resume before the background thread does.
        stack.enter_context(blocked_loop(here.sync))
        asyncio.get_running_loop().call_later(0.05, stack.close)

    async def use():
        async with here.lock("l", timeout=timeout):
            pass

    timeout = 5.0  # it must not run out before the request is sent, even on a busy machine
    other = three.leader().lock("l")
    other.acquire()
    monkeypatch.setattr(inline_caller, "MAX_WAIT_SECONDS", 0.001)
    with ExitStack() as stack:
        asyncio.run(at_await(ACQUIRE, block, use()))
    settle(here.sync)


def test_an_event_loop_that_is_closed_during_a_call_leaks_no_lock(here):
    for number in (ACQUIRE, RELEASE):
        with closing(asyncio.new_event_loop()) as loop:
            task = loop.create_task(at_await(number, loop.stop, with_block(here)))
            loop.run_forever()
        assert engine(here).inline_writes
        del task
        gc.collect()
        settle(here.sync)


def test_an_event_loop_without_add_reader(here):
    class Loop(asyncio.SelectorEventLoop):
        add_reader = asyncio.AbstractEventLoop.add_reader
        remove_reader = asyncio.AbstractEventLoop.remove_reader

    with closing(Loop()) as loop:
        loop.run_until_complete(with_block(here))
    settle(here.sync)


@pytest.mark.slow
def test_timeouts_apply_while_the_member_hangs(three, here, monkeypatch):
    async def main():
        lock = here.lock("l")
        await lock.acquire()
        with blocked_loop(three.nodes[here.sync.home]), monkeypatch.context() as patch:
            patch.setattr(inline_caller, "MAX_WAIT_SECONDS", 0.01)
            patch.setattr(here._caller, "default_timeout", 0.1)
            with pytest.raises(coord.OutcomeUnknown):
                await lock.release()
            assert await lock.acquire(timeout=0.1) is None

    asyncio.run(main())
    settle(here.sync)


@pytest.mark.slow
@pytest.mark.parametrize("number", [ACQUIRE, RELEASE])
def test_a_member_that_stops_during_a_call(three, here, number, monkeypatch):
    def lose_the_frame(*given):
        return next(calls) == number or send(*given)

    calls = itertools.count(ACQUIRE, RELEASE)
    send = InlineConnection.send
    monkeypatch.setattr(InlineConnection, "send", lose_the_frame)
    asyncio.run(at_await(number, lambda: three.nodes[here.sync.home].stop(0.0), with_block(here)))
    settle(here.sync)


@pytest.mark.slow
def test_a_child_that_closes_the_coroutine_does_not_disturb_its_parent(here):
    def fork():
        if (child := os.fork()) == 0:
            try:
                coroutine.close()
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitpid(child, 0)[1] == 0

    for number in (ACQUIRE, RELEASE):
        coroutine = with_block(here)
        asyncio.run(at_await(number, fork, coroutine))
        settle(here.sync)


@pytest.mark.slow
@pytest.mark.parametrize(("loops", "tasks", "threads"), [(1, 1, 0), (1, 8, 0), (2, 2, 1)])
def test_random_cancellations_leak_no_lock(here, loops, tasks, threads, monkeypatch):
    async def cancel_often(rng):
        for _ in range(400 // tasks):
            task = asyncio.create_task(rng.choice(FORMS)(here))
            await asyncio.wait([task], timeout=rng.expovariate(100))
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
            await asyncio.sleep(rng.expovariate(200))

    async def main(seed):
        await asyncio.gather(*(cancel_often(random.Random(f"{seed} {number}")) for number in range(tasks)))

    def use_on_thread():
        for _ in range(100):
            here.sync.lock("l").acquire(timeout=MAX_WAIT).release()

    monkeypatch.setattr(inline_caller, "MAX_WAIT_SECONDS", 0.02)
    with ThreadPoolExecutor(loops + threads) as pool:
        runs = [pool.submit(asyncio.run, main(seed)) for seed in range(loops)]
        for run in runs + [pool.submit(use_on_thread) for _ in range(threads)]:
            run.result()
    settle(here.sync)
