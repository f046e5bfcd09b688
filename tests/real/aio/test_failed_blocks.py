"""A hold outlasts work that ends with an exception, for the executor calls that its task has awaited."""

import asyncio
import pickle
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from coord._features.locks.hold_state import state_of
from real.aio.steps import BACKGROUND, CALLS, cancel, holders, start, stays_held, stepping
from real.aio.support import run, soon
from support.waiting import MAX_WAIT


async def fail(step):
    await asyncio.sleep(0)  # or an eager task could fail before the block has awaited anything
    while not step.started.is_set():  # `soon` would need the default executor
        await asyncio.sleep(0.01)
    raise ConnectionError


async def gather(step):
    await asyncio.gather(asyncio.to_thread(step), fail(step))


async def gather_of_futures(step):
    await asyncio.gather(asyncio.get_running_loop().run_in_executor(None, step), fail(step))


async def nested_tasks(step):
    async def child():
        await asyncio.create_task(asyncio.wait_for(asyncio.to_thread(step), 2 * MAX_WAIT))

    await asyncio.gather(child(), fail(step))


async def wait(step):
    calls = [asyncio.create_task(asyncio.to_thread(step)), asyncio.create_task(fail(step))]
    await asyncio.wait(calls, return_when=asyncio.FIRST_EXCEPTION)
    await calls[1]


async def wait_for_future(step):
    await asyncio.wait([asyncio.get_running_loop().run_in_executor(None, step)], timeout=0)
    await fail(step)


async def as_completed(step):
    for each in asyncio.as_completed([asyncio.to_thread(step), fail(step)]):
        await each


async def shield_with_timeout(step):
    async with asyncio.timeout(0):
        await asyncio.shield(asyncio.to_thread(step))


async def task_group(step):
    async with asyncio.TaskGroup() as group:
        group.create_task(gather(step))


async def asgiref(step):
    sync_to_async = pytest.importorskip("asgiref.sync").sync_to_async
    await asyncio.gather(sync_to_async(step.__call__, thread_sensitive=False)(), fail(step))


async def assert_kept_for(step, here, *names):
    assert [await stays_held(here, name) for name in names] == [True] * len(names)
    step.may_end.set()
    await soon(lambda: not any(holders(here, name) for name in names))


@pytest.mark.parametrize("factory", [None, asyncio.eager_task_factory], ids=["lazy", "eager"])
@pytest.mark.parametrize(
    "work",
    [
        gather,
        gather_of_futures,
        nested_tasks,
        wait,
        wait_for_future,
        as_completed,
        shield_with_timeout,
        task_group,
        asgiref,
    ],
)
def test_a_failed_block_keeps_its_lock_however_it_awaited_the_call(work, factory):
    async def main():
        async with stepping() as (here, step):
            asyncio.get_running_loop().set_task_factory(factory)
            with pytest.raises((ConnectionError, TimeoutError, ExceptionGroup)):
                async with here.lock("mail") as hold:
                    await work(step)
            assert hold.stopping.is_set()
            await assert_kept_for(step, here, "mail")

    run(main())


@pytest.mark.parametrize("kind", CALLS + BACKGROUND)
def test_every_kind_of_work_keeps_its_hold(kind):
    async def main():
        async def work(hold):
            if step.hold is None:
                step.hold = hold
                await gather(step)

        async with stepping() as (here, step):
            with suppress(ConnectionError):
                await start(here, kind, work)
            await soon(lambda: step.hold and state_of(step.hold).left_calls)
            assert await stays_held(here, step.hold._request.name)
            stop = asyncio.create_task(here.stop(2 * MAX_WAIT))
            assert not (await asyncio.wait([stop], timeout=0.1))[0]
            step.may_end.set()
            await stop

    run(main())


def test_a_step_that_fails_immediately_does_not_hide_the_other_call():
    async def reject():
        raise ConnectionError

    async def main():
        async with stepping() as (here, step):
            with pytest.raises(ConnectionError):
                async with here.lock("mail"):
                    await asyncio.gather(reject(), asyncio.to_thread(step))
            await assert_kept_for(step, here, "mail")

    run(main())


def test_a_scheduled_job_that_exits_keeps_its_hold():
    async def main():
        async def work(hold):
            if step.hold is None:
                step.hold = hold
                with suppress(ConnectionError):
                    await gather(step)
                sys.exit(1)

        async with stepping() as (here, step):
            await start(here, "schedule", work)
            await soon(lambda: step.hold and state_of(step.hold).left_calls)
            assert await stays_held(here, step.hold._request.name)

    run(main())


def test_several_locks_are_all_kept():
    async def main():
        async with stepping() as (here, step):
            with pytest.raises(ConnectionError):
                async with here.locks("a", "b", "c"):
                    await gather(step)
            await assert_kept_for(step, here, "a", "b", "c")

    run(main())


def test_a_reentrant_lock_is_kept_for_its_failed_inner_block_but_another_lock_is_not():
    async def main():
        async with stepping() as (here, step):
            async with here.lock("other"), here.lock("mail", reentrant=True):
                with pytest.raises(ConnectionError):
                    async with here.lock("mail", reentrant=True):
                        await gather(step)
            assert not await here.lock("other").locked()
            await assert_kept_for(step, here, "mail")

    run(main())


@pytest.mark.parametrize("end", ["runs", "is dropped"])
def test_a_queued_call_keeps_the_lock_and_is_not_cancelled(end):
    async def main():
        with ThreadPoolExecutor(1) as pool:
            async with stepping() as (here, step):
                pool.submit(step)
                with suppress(ConnectionError):
                    async with here.lock("mail"):
                        call = asyncio.get_running_loop().run_in_executor(pool, abs, -1)
                        await asyncio.gather(call, fail(step))
                assert await stays_held(here, "mail")
                if end == "runs":
                    step.may_end.set()
                    assert await call == 1
                else:
                    pool.shutdown(wait=False, cancel_futures=True)
                await soon(lambda: not holders(here, "mail"))

    run(main())


def test_a_call_that_the_default_executor_pickles_releases_the_lock():
    class Pickling(ThreadPoolExecutor):
        def submit(self, fn, /, *arguments):
            return super().submit(pickle.loads(pickle.dumps(fn)), *arguments)

    async def main():
        loop = asyncio.get_running_loop()
        async with stepping() as (here, step):
            loop.set_default_executor(pool := Pickling(1))
            ThreadPoolExecutor.submit(pool, step)
            with pytest.raises(ConnectionError):
                async with here.lock("mail"):
                    await asyncio.gather(loop.run_in_executor(None, abs, -1), fail(step))
            loop.set_default_executor(ThreadPoolExecutor())
            await assert_kept_for(step, here, "mail")
            pool.shutdown()

    run(main())


@pytest.mark.parametrize("factory", [None, asyncio.eager_task_factory], ids=["lazy", "eager"])
@pytest.mark.parametrize("how", ["task", "future", "future with a callback", "awaited by another task"])
def test_background_work_keeps_no_lock(how, factory):
    async def main():
        loop = asyncio.get_running_loop()
        async with stepping() as (here, step):
            loop.set_task_factory(factory)
            with suppress(ConnectionError):
                async with here.lock("mail"):
                    if how == "task":
                        call = asyncio.create_task(asyncio.to_thread(step))
                    else:
                        call = loop.run_in_executor(None, step)
                    if how == "future with a callback":
                        call.add_done_callback(id)
                    elif how == "awaited by another task":
                        call = asyncio.create_task(asyncio.wait([call]))
                    await fail(step)
            assert not await here.lock("mail").locked()
            assert not call.done()

    run(main())


@pytest.mark.parametrize("factory", [None, asyncio.eager_task_factory], ids=["lazy", "eager"])
@pytest.mark.parametrize("how", ["group around the block", "group of another task", "gather", "shield"])
def test_background_work_that_the_call_graph_links_to_a_task_keeps_no_lock(how, factory):
    async def request(here, step, group):
        with suppress(ConnectionError):
            async with here.lock("mail"):
                launch = getattr(asyncio, how, group.create_task)
                call = launch(asyncio.to_thread(step))
                await fail(step)
        is_locked = await here.lock("mail").locked()
        step.may_end.set()
        await call
        assert not is_locked

    async def main():
        async with stepping() as (here, step), asyncio.TaskGroup() as group:
            asyncio.get_running_loop().set_task_factory(factory)
            work = request(here, step, group)
            await (asyncio.create_task(work) if how == "group of another task" else work)

    run(main())


def test_a_task_of_an_outer_group_keeps_the_lock_if_the_block_awaits_it():
    async def main():
        async with stepping() as (here, step), asyncio.TaskGroup() as group:
            with suppress(ConnectionError):
                async with here.lock("mail"):
                    await asyncio.gather(group.create_task(asyncio.to_thread(step)), fail(step))
            await assert_kept_for(step, here, "mail")

    run(main())


def test_a_block_that_ends_normally_keeps_no_lock_for_a_call_that_it_stopped_awaiting():
    async def main():
        async with stepping() as (here, step):
            async with here.lock("mail"):
                _, pending = await asyncio.wait([asyncio.create_task(asyncio.to_thread(step))], timeout=0)
            assert pending and not await here.lock("mail").locked()

    run(main())


def test_a_call_works_while_tasks_await_each_other():
    async def main():
        async with stepping() as (here, _), here.lock("mail"), asyncio.TaskGroup() as group:
            monitor = group.create_task(asyncio.wait([asyncio.current_task()]))
            await asyncio.sleep(0)
            assert await asyncio.to_thread(abs, -1) == 1
            await cancel(monitor)

    run(main())
