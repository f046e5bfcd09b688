"""Async shards: each item is a task, which is cancelled and awaited before the item is released."""

import asyncio
import threading

import coord
import coord.aio
from real.aio.support import lose_session, one, run, soon
from support.node_group import STEADY
from support.shard_workers import short_delays  # noqa: F401
from support.waiting import until


def test_each_item_is_a_task_that_is_cancelled_once_and_awaited_before_the_release():
    async def main():
        tasks, cancelled, may_end = {}, [], asyncio.Event()
        async with one() as here:
            shards = here.shards("mail", count=3)

            @shards.on_assigned
            async def work(shard):
                tasks[shard.item] = asyncio.current_task()
                try:
                    await asyncio.Event().wait()
                except asyncio.CancelledError:
                    cancelled.append(shard.item)
                    await may_end.wait()
                    async with here.config.transaction() as transaction:
                        transaction.require(shard)
                        transaction.put(f"checkpoint/{shard.item}", 1)
                    raise

            await soon(lambda: len(tasks) == 3)
            assert len(set(tasks.values())) == 3 and set(tasks.values()) < asyncio.all_tasks()
            closing = [asyncio.create_task(shards.close()) for _ in range(2)]
            await soon(lambda: len(cancelled) == 3)
            assert await shards.owners() == dict.fromkeys(range(3), here.name)
            may_end.set()
            assert await asyncio.gather(*closing) == [True, True]
            assert len(await here.config.keys("checkpoint/")) == 3
            assert await shards.owners() == dict.fromkeys(range(3))

    run(main())


def test_a_task_that_ignores_the_loss_of_its_item_is_reported_to_on_stuck():
    async def main():
        began, stuck = asyncio.Event(), asyncio.get_running_loop().create_future()

        async def on_stuck(shard):
            stuck.set_result((shard.item, shard.held()))

        async with one() as here:

            @here.shards("mail", count=1, stop_timeout=0.01, on_stuck=on_stuck).on_assigned
            async def work(shard):
                began.set()
                try:
                    await asyncio.Event().wait()
                finally:
                    await stuck

            await began.wait()
            lose_session(here)
            assert await asyncio.shield(stuck) == (0, False)

    run(main())


def test_a_task_that_the_application_cancels_is_started_again(caplog):
    async def main():
        tasks = asyncio.Queue()
        async with one() as here:

            @here.shards("mail", count=1).on_assigned
            async def work(shard):
                tasks.put_nowait((asyncio.current_task(), shard.token))
                await asyncio.Event().wait()

            task, token = await tasks.get()
            task.cancel()
            assert (await tasks.get())[1] == token
            assert "on_assigned was cancelled" in caplog.text

    run(main())


def test_a_task_that_stops_the_coordinator_does_not_wait_for_itself():
    async def main():
        stopped = asyncio.Event()
        async with one() as here:

            @here.shards("mail", count=1, stop_timeout=3600).on_assigned
            async def work(shard):
                try:
                    await here.stop(3600)
                finally:
                    stopped.set()

            await stopped.wait()
            assert await here.wait()

    run(main())


def test_a_function_that_is_declared_at_import_runs_in_each_lifespan(tmp_path):
    here, running = coord.aio.open(data_dir=tmp_path, options=STEADY, registry=None), {}

    @here.shards("mail", count=2).on_assigned
    async def work(shard):
        running[shard.item] = asyncio.get_running_loop()
        try:
            await asyncio.Event().wait()
        finally:
            del running[shard.item]

    async def lifespan():
        async with here:
            await soon(lambda: len(running) == 2)
            assert set(running.values()) == {asyncio.get_running_loop()}
        assert running == {}

    run(lifespan())
    run(lifespan())


def test_a_regular_function_runs_on_a_thread_and_needs_no_event_loop():
    with coord.Node(options=STEADY, registry=None) as node:
        threads = []

        @coord.aio.Coordinator(node).shards("mail", count=1).on_assigned
        def work(shard):
            threads.append(threading.current_thread())
            shard.stopping.wait()

        assert until(lambda: threads)[0] is not threading.current_thread()
