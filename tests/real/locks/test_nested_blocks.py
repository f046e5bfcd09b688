"""Which blocks enclose a caller, and who owns a re-entrant lock, among threads, tasks and ASGI requests."""

import asyncio
import pickle
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from contextvars import copy_context
from datetime import timedelta

import pytest

import coord
import coord.aio
from coord._features.locks import several
from coord._features.locks.hold_state import state_of
from coord.contrib.asgi import Middleware
from real.conformance.holds import in_thread
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until


@pytest.fixture
def here(alone):
    return coord.aio.Coordinator(alone)


@contextmanager
def wrapped(lock):
    with lock:
        yield


@asynccontextmanager
async def wrapped_async(lock):
    async with lock:
        yield


def wait_for_request(coordinator):
    until(lambda: coordinator.lock("a").describe().waiting, "the request")


def test_a_context_manager_encloses_its_block(alone):
    with wrapped(alone.lock("a")), pytest.raises(coord.AlreadyHeld), alone.lock("a", timeout=MAX_WAIT):
        pytest.fail("the block ran")


def test_nested_context_managers_enclose_their_block(here):
    async def main():
        async with wrapped_async(wrapped_async(here.lock("a"))):
            with pytest.raises(coord.AlreadyHeld):
                async with here.lock("a", timeout=MAX_WAIT):
                    pytest.fail("the block ran")

    asyncio.run(main())
    with wrapped(wrapped(here.sync.lock("a"))), pytest.raises(coord.AlreadyHeld), here.sync.lock("a", timeout=MAX_WAIT):
        pytest.fail("the block ran")


def test_sync_and_async_blocks_of_one_task_enclose_each_other(here):
    async def main():
        async with here.lock("a"):
            with pytest.raises(coord.AlreadyHeld), here.sync.lock("a", timeout=MAX_WAIT):
                pytest.fail("the block ran")
        with here.sync.lock("a"), pytest.raises(coord.AlreadyHeld):
            async with here.lock("a", timeout=MAX_WAIT):
                pytest.fail("the block ran")

    asyncio.run(main())


def test_a_shared_block_inside_an_exclusive_block_raises(alone):
    with alone.lock("a"), pytest.raises(coord.AlreadyHeld), alone.lock("a", shared=True, timeout=1):
        pytest.fail("the block ran")


def nested_error(here, form, is_async, **options):
    """Return the error of a block inside a block of the same lock."""
    coordinator = here if is_async else here.sync
    outer = coordinator.lock("a", **options) if form == "same handle" else coordinator.lock("a")

    def inner():
        if form == "same handle":
            return outer
        return coordinator.locks("a", "b", **options) if form == "several" else coordinator.lock("a", **options)

    async def in_task():
        async with outer:
            if form == "decorator":
                await here.locked("a", **options)(in_task)()
            async with inner():
                pytest.fail("the block ran")

    def on_thread():
        with outer:
            if form == "decorator":
                here.sync.locked("a", **options)(on_thread)()
            with inner():
                pytest.fail("the block ran")

    with pytest.raises(coord.AlreadyHeld) as raised:
        asyncio.run(in_task()) if is_async else on_thread()
    return raised.value


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("form", ["block", "same handle", "several", "decorator"])
def test_only_a_nested_block_with_a_finite_timeout_raises_a_lock_timeout(here, form, is_async):
    timed = [{"timeout": timeout} for timeout in (0, None, 3600, timedelta(hours=1))]
    for options in timed + [{"on_busy": "raise"}] * (form == "decorator"):
        error = pickle.loads(pickle.dumps(nested_error(here, form, is_async, **options)))
        assert isinstance(error, coord.LockTimeout) and repr(error).startswith("AlreadyHeld("), options
    assert not isinstance(nested_error(here, form, is_async), coord.RetryableError)


@pytest.mark.parametrize("holder_is_async", [False, True])
def test_a_blocking_call_beside_the_holding_task_is_advised_to_use_async_with(here, holder_is_async):
    async def hold():
        async with AsyncExitStack() as stack:
            if holder_is_async:
                await stack.enter_async_context(here.lock("a"))
            else:
                stack.enter_context(here.sync.lock("a"))
                with pytest.raises(coord.AlreadyHeld, match="reentrant=True"), here.sync.lock("a"):
                    pytest.fail("the block ran")
            is_held.set()
            await is_done.wait()

    async def main():
        holder = asyncio.create_task(hold())
        await is_held.wait()
        with pytest.raises(coord.AlreadyHeld, match="async with") as raised, here.sync.lock("a"):
            pytest.fail("the block ran")
        assert "reentrant" not in str(raised.value)
        is_done.set()
        await holder

    is_held, is_done = asyncio.Event(), asyncio.Event()
    asyncio.run(main())


def test_a_timed_block_waits_for_a_generator_that_another_thread_closes(alone):
    def rows():
        with wrapped(alone.lock("a")):
            yield

    next(generator := rows())
    closing = in_thread(lambda: (wait_for_request(alone), generator.close()))
    with alone.lock("a", timeout=MAX_WAIT) as hold:
        assert hold.held()
    closing.result(MAX_WAIT)


@pytest.mark.parametrize("wrap", [wrapped, lambda lock: lock])
def test_a_timed_block_waits_for_a_stack_that_another_thread_closes(alone, wrap):
    stack = ExitStack()
    stack.enter_context(wrap(alone.lock("a")))
    closing = in_thread(lambda: (wait_for_request(alone), stack.close()))
    with alone.lock("a", timeout=MAX_WAIT) as hold:
        assert hold.held()
    closing.result(MAX_WAIT)


def test_an_eager_task_waits_for_the_block_of_the_generator_that_started_it(here):
    async def child():
        async with here.lock("a", timeout=MAX_WAIT) as hold:
            return hold.held()

    async def tasks():
        async with here.lock("a"):
            yield asyncio.create_task(child(), eager_start=True)

    async def main():
        [task] = [task async for task in tasks()]
        assert await task

    asyncio.run(main())


@pytest.mark.parametrize("wrap", [wrapped_async, lambda lock: lock])
def test_a_timed_block_waits_for_a_stack_that_another_task_closes(here, wrap):
    async def close(stack):
        await asyncio.to_thread(wait_for_request, here.sync)
        await stack.aclose()

    async def main():
        stack = AsyncExitStack()
        await stack.enter_async_context(wrap(here.lock("a")))
        closing = asyncio.create_task(close(stack))
        async with here.lock("a", timeout=MAX_WAIT) as hold:
            assert hold.held()
        await closing

    asyncio.run(main())


@pytest.mark.parametrize("wrap", [wrapped, lambda lock: lock])
def test_a_child_task_waits_for_the_sync_block_of_its_parent(here, wrap):
    async def child():
        async with here.lock("a", timeout=MAX_WAIT) as hold:
            return hold.held()

    async def main():
        with wrap(here.sync.lock("a")):
            task = asyncio.create_task(child())
            await asyncio.to_thread(wait_for_request, here.sync)
        assert await task

    asyncio.run(main())


def test_locks_enter_an_outer_hold_that_must_stop(alone, monkeypatch):
    with alone.lock("a", reentrant=True) as outer:
        # As after a lease that was overdue and has recovered. Another attempt would get the same hold.
        monkeypatch.setattr(type(state_of(outer)), "must_stop", property(lambda state: state is state_of(outer)))
        with alone.locks("a", "b", reentrant=True, timeout=MAX_WAIT) as holds:
            assert holds["a"] is outer


def test_slow_releases_leave_the_outer_hold_of_a_task_alone(here, monkeypatch):
    monkeypatch.setattr(several.Releases, "can_skip_wait", lambda self, was_covered: True)

    async def main():
        async with here.lock("a", reentrant=True) as outer:
            async with here.locks("a", "b", reentrant=True):
                call = asyncio.get_running_loop().run_in_executor(None, wait_for_request, here.sync)
            assert outer.held()
            waiting = in_thread(here.sync.lock("a").acquire)
            await call
        return waiting

    asyncio.run(main()).result(MAX_WAIT).release()


@pytest.mark.parametrize(
    ("nesting", "order"), [(("a", "ab"), "ab"), (("ab", "a"), "ab"), (("ab", "a"), "ba"), (("ab", "ab"), "ba")]
)
def test_nested_reentrant_blocks_are_cancelled_only_once(here, nesting, order):
    cleaned = []
    outer, inner = (
        here.locks(*names, reentrant=True) if len(names) > 1 else here.lock(names, reentrant=True) for names in nesting
    )

    async def main():
        with pytest.raises(coord.LockLost):  # noqa: PT012
            async with outer as first, inner as second:
                holds = first if isinstance(first, dict) else second
                state_of(holds[order[0]]).signal_stop()
                try:
                    await asyncio.sleep(MAX_WAIT)
                finally:
                    state_of(holds[order[1]]).signal_stop()
                    await asyncio.sleep(0.01)
                    cleaned.append(True)
        assert not asyncio.current_task().cancelling()

    asyncio.run(main())
    assert cleaned


@pytest.fixture
def opened(tmp_path):
    with coord.open(data_dir=tmp_path / "data", options=STEADY, mode="thread", timeout=MAX_WAIT) as coordinator:
        yield coordinator


@pytest.mark.parametrize("kind", ["http", "websocket"])
def test_a_thread_owns_a_lock_only_for_its_request(opened, kind):
    here = coord.aio.Coordinator(opened)
    lock, contexts = here.sync.lock("a", reentrant=True), []

    async def app(scope, receive, send):
        contexts.append(copy_context())
        async with here.lock("b", reentrant=True, timeout=MAX_WAIT):  # a task is the owner in all of its requests
            pass

    async def main():
        async with here.lock("b", reentrant=True):
            for _ in range(2):
                await Middleware(app, here=here)({"type": kind}, None, None)

    asyncio.run(main())
    first, second = contexts
    with ThreadPoolExecutor(1) as pool:

        def serve(request, function, *arguments):
            return pool.submit(request.copy().run, function, *arguments).result(MAX_WAIT)

        hold = serve(first, lock.acquire)
        assert serve(second, lock.acquire, False) is None
        assert serve(first, lock.acquire, False) is hold
        for _ in range(2):
            serve(first, lock.release)
    assert not lock.locked()
