"""How `stop` treats an async generator that is suspended inside the block of a lock."""

import asyncio
import gc
import threading
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest

import coord
import coord.aio
from coord._features.calls.caller import caller_of
from coord._features.locks import open_work
from coord._process import stop_limits
from support.node_group import STEADY
from support.waiting import MAX_WAIT

#: A stop that used up this timeout would fail its test.
ENDLESS = 3 * MAX_WAIT
ALLOWANCE = 0.05
KEPT = "still running: a block of lock 'lock'"


@pytest.fixture(autouse=True)
def short_allowance(monkeypatch):
    monkeypatch.setattr(stop_limits, "DAEMON_SECONDS", ALLOWANCE)


@pytest.fixture
def other(tmp_path):
    with coord.open(data_dir=tmp_path, registry=None, options=STEADY, mode="thread") as other:
        yield other


@pytest.fixture
def here(other, tmp_path):
    with coord.open(data_dir=tmp_path, registry=None, options=STEADY, mode="thread") as here:
        yield coord.aio.Coordinator(here)


async def rows(block):
    async with block:
        for row in range(3):
            yield row


async def fetch(stream):
    return await anext(stream)


async def stop(here):
    """Stop from the current task, and fail if the stop has used up its timeout."""
    deadline = asyncio.get_running_loop().time() + ENDLESS
    await here.stop(ENDLESS)
    assert asyncio.get_running_loop().time() < deadline


async def wait_for_signal(here):
    assert await asyncio.to_thread(caller_of(here.sync).loop.stop_state.signalled.wait, MAX_WAIT)


def is_held(other):
    other.config["barrier"] = True  # the member has then applied every earlier release
    return bool(other.lock("lock").describe().holders)


def test_a_break_does_not_cancel_the_task_that_stops(here, other, monkeypatch):
    monkeypatch.setattr(stop_limits, "DAEMON_SECONDS", ENDLESS)

    async def main():
        async for _ in rows(here.lock("lock")):
            break
        await stop(here)

    asyncio.run(main())
    assert other.lock("lock").acquire(timeout=MAX_WAIT)


def test_a_generator_in_a_variable_does_not_cancel_the_task_that_stops(here, other, caplog):
    async def main():
        stream = rows(here.lock("lock"))
        await anext(stream)
        await stop(here)
        await asyncio.sleep(ALLOWANCE)
        assert is_held(other)

    asyncio.run(main())
    assert KEPT in caplog.text


def test_a_generator_that_was_handed_to_another_task_keeps_its_lock(here, other):
    async def consume(stream, may_continue):
        await may_continue.wait()
        return [row async for row in stream]

    async def main():
        stream = rows(here.lock("lock"))
        await anext(stream)
        may_continue = asyncio.Event()
        consumer = asyncio.create_task(consume(stream, may_continue))
        await stop(here)
        assert is_held(other)
        may_continue.set()
        with pytest.raises(coord.LockLost):
            await consumer

    asyncio.run(main())


@pytest.mark.parametrize("ending", ["cancelled", "failed", "cancelled by the stop"])
def test_a_block_whose_task_did_not_end_normally_gets_a_short_wait_and_keeps_its_lock(here, other, caplog, ending):
    async def consume(stream, has_fetched):
        await anext(stream)
        has_fetched.set()
        if ending == "failed":
            raise ValueError("bad row")
        await asyncio.Event().wait()

    async def main():
        stream = rows(here.lock("lock"))
        has_fetched = asyncio.Event()
        consumer = asyncio.create_task(consume(stream, has_fetched))
        await has_fetched.wait()
        if ending == "cancelled":
            consumer.cancel()
        await stop(here)
        assert is_held(other)
        with pytest.raises(ValueError if ending == "failed" else asyncio.CancelledError):
            await consumer

    asyncio.run(main())
    assert KEPT in caplog.text


def test_a_block_whose_task_only_fetched_an_item_gets_the_grace_period(here, other, caplog):
    async def main():
        stream = rows(here.lock("lock"))
        await asyncio.create_task(fetch(stream))
        stopping = asyncio.create_task(stop(here))
        await wait_for_signal(here)
        await asyncio.sleep(10 * ALLOWANCE)
        assert not stopping.done()
        assert is_held(other)
        assert await anext(stream) == 1
        await stream.aclose()
        await stopping

    asyncio.run(main())
    assert KEPT not in caplog.text
    assert other.lock("lock").acquire(timeout=MAX_WAIT)


def test_the_short_wait_starts_when_the_task_has_ended(here, other, caplog, monkeypatch):
    """Otherwise a slow cleanup would leave no time for closing the generator, and the session would be kept."""
    monkeypatch.setattr(stop_limits, "DAEMON_SECONDS", MAX_WAIT)
    caller = caller_of(here.sync)

    async def consume(stream, has_fetched):
        await anext(stream)
        has_fetched.set()
        try:
            await asyncio.Event().wait()
        finally:
            await wait_for_signal(here)
            waits = open_work.AWAITED.get(caller).awaited_since
            for block in list(waits):
                waits[block] -= MAX_WAIT  # the cleanup has taken that long

    async def main():
        stream = rows(here.lock("lock"))
        has_fetched = asyncio.Event()
        consumer = asyncio.create_task(consume(stream, has_fetched))
        await has_fetched.wait()
        stopping = asyncio.create_task(stop(here))
        await asyncio.wait([consumer])
        await asyncio.sleep(10 * ALLOWANCE)
        await stream.aclose()
        await stopping

    asyncio.run(main())
    assert KEPT not in caplog.text


@pytest.mark.parametrize("closer", ["asyncio", "the application"])
def test_a_generator_that_is_being_closed_gets_the_grace_period(here, other, caplog, closer):
    is_cleaning = asyncio.Event()
    may_finish = asyncio.Event()

    async def rows_with_cleanup():
        async with here.lock("lock"):
            try:
                yield
            finally:
                is_cleaning.set()
                await may_finish.wait()

    async def consume(streams):
        async for _ in streams[0] if closer == "the application" else streams.pop():
            raise ValueError("bad row")

    async def close(streams):
        for stream in streams:
            await stream.aclose()

    async def main():
        streams = [rows_with_cleanup()]
        consumer = asyncio.create_task(consume(streams))
        await asyncio.wait([consumer])
        # The stop's thread must not find the generator abandoned before this task has started to close it.
        has_started = threading.Event()
        caller_of(here.sync).loop.stop_state.signalled.listeners.append(lambda: has_started.wait(MAX_WAIT))
        stopping = asyncio.create_task(stop(here))
        cleanup = asyncio.create_task(close(streams))
        await is_cleaning.wait()
        has_started.set()
        await wait_for_signal(here)
        await asyncio.wait([stopping], timeout=10 * ALLOWANCE)
        has_waited = not stopping.done()
        may_finish.set()
        await asyncio.gather(stopping, cleanup)
        assert isinstance(consumer.exception(), ValueError)
        assert has_waited

    asyncio.run(main())
    assert KEPT not in caplog.text
    assert other.lock("lock").acquire(timeout=MAX_WAIT)


STOPS = {
    "directly": stop,
    "in a task": lambda here: asyncio.gather(stop(here)),
    "on a thread": lambda here: asyncio.wait_for(
        asyncio.create_task(asyncio.to_thread(here.sync.stop, ENDLESS)), MAX_WAIT
    ),
}


@pytest.mark.parametrize("way", STOPS)
def test_a_stop_in_the_cleanup_of_another_generator_does_not_wait_for_itself(here, caplog, way):
    @asynccontextmanager
    async def lifespan():
        try:
            yield
        finally:
            await STOPS[way](here)

    async def consume(stream):
        await anext(stream)
        raise ValueError("bad row")

    async def main():
        stream = rows(here.lock("lock"))
        consumer = asyncio.create_task(consume(stream))
        with pytest.raises(ValueError, match="bad row"):
            async with lifespan():
                await consumer

    asyncio.run(main())
    assert KEPT in caplog.text


def test_asyncio_still_reports_an_exception_that_was_never_retrieved(here):
    reports = []

    async def consume(stream):
        await anext(stream)
        raise ValueError("bad row")

    async def main():
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: reports.append(context["message"]))
        await asyncio.wait([asyncio.create_task(consume(rows(here.lock("lock"))))])
        await stop(here)

    asyncio.run(main())
    gc.collect()
    assert reports == ["Task exception was never retrieved"]


def test_a_stop_inside_the_generator_releases_the_lock_and_ends_the_block(here, other, caplog):
    async def stream():
        async with here.lock("lock"):
            yield
            await stop(here)
            await asyncio.sleep(MAX_WAIT)

    async def main():
        with pytest.raises(coord.LockLost):
            async for _ in stream():
                pass

    asyncio.run(main())
    assert KEPT not in caplog.text
    assert other.lock("lock").acquire(timeout=MAX_WAIT)


@asynccontextmanager
async def in_exit_stack(here):
    async with AsyncExitStack() as stack:
        yield await stack.enter_async_context(here.lock("lock"))


@pytest.mark.parametrize("block", [in_exit_stack, lambda here: here.election("leader").lead()], ids=["wrapped", "lead"])
def test_a_block_that_seems_to_enclose_the_stop_explains_its_cancellation(here, block):
    async def main():
        stream = rows(block(here))
        await anext(stream)
        with pytest.raises(asyncio.CancelledError) as raised:
            await stop(here)
        with suppress(coord.CoordError):
            await stream.aclose()
        return raised.value.__notes__

    (note,) = asyncio.run(main())
    assert "contextlib.aclosing()" in note


def test_a_cancellation_by_the_application_gets_no_note(here):
    async def main():
        asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
        with pytest.raises(asyncio.CancelledError) as raised:
            await stop(here)
        assert not hasattr(raised.value, "__notes__")

    asyncio.run(main())
