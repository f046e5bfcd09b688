"""The ways to protect a coroutine. The worker awaits each function again and again, until it returns True."""

import asyncio
from contextlib import AsyncExitStack, suppress
from datetime import UTC, datetime

from real.promises.journal import OLD
from real.promises.sync_forms import KEY, ONCE, RETRY_SECONDS, SCHEDULE, locks_of, yielding_hook


def _function(worker, kind):
    async def function():
        await worker.new_work(kind).run_until_cancelled()

    return function


def _hook(worker, kind):
    async def hook(item):
        await worker.new_work(kind).run_until_cancelled()

    return hook


async def block(worker, kind):
    locks = locks_of(worker.aio, worker.host, kind)
    if kind.options.get("cached"):
        async with locks[0]:
            pass
    async with AsyncExitStack() as stack:
        for lock in locks:
            await stack.enter_async_context(lock)
        await worker.new_work(kind).run_until_cancelled()


async def locked(worker, kind):
    await worker.aio.locked(kind.name)(_function(worker, kind))()


async def once(worker, kind):
    job = worker.aio.once(kind.name, **ONCE, **kind.options)(_function(worker, kind))
    return worker.record_outcome(kind, await job.run(key=KEY))


async def once_returning(worker, kind):
    @worker.aio.once(kind.name, **ONCE)
    async def job():
        with suppress(asyncio.CancelledError):
            await worker.new_work(kind).run_until_cancelled()

    return worker.record_outcome(kind, await job.run())


async def schedule(worker, kind):
    job = worker.aio.schedule(kind.name, **SCHEDULE)(_function(worker, kind))
    return await worker.await_done_async(kind, job.last_success)


async def schedule_set(worker, kind):
    items = worker.aio.schedule_set(kind.name, retry=RETRY_SECONDS)(_hook(worker, kind))
    if worker.host == OLD:
        await items.set(KEY, datetime.now(UTC))

    async def is_deleted():
        return not await items.items()

    return await worker.await_done_async(kind, is_deleted)


async def on_leader(worker, kind):
    worker.aio.on_leader(_hook(worker, kind))
    return True


async def leader_with_thread(worker, kind):
    """Run blocking work in the form that the manual recommends."""
    election = worker.aio.election(kind.name)

    @election.on_elected
    async def hook(leadership):
        await asyncio.to_thread(worker.new_work(kind).run_until, leadership.stopping.is_set)

    election.volunteer()
    return True


async def yielding_leader(worker, kind):
    election = worker.aio.election(kind.name)
    election.on_elected(yielding_hook(worker, kind, is_async=True))
    election.volunteer()
    return True


async def lead(worker, kind):
    async with worker.aio.election(kind.name).lead():
        await worker.new_work(kind).run_until_cancelled()


async def run(worker, kind):
    await worker.aio.election(kind.name).run(_hook(worker, kind))


async def leader_only(worker, kind):
    await worker.aio.leader_only(kind.name)(_function(worker, kind))()


async def shard(worker, kind):
    worker.aio.shards(kind.name, count=1).on_assigned(_hook(worker, kind))
    return True


async def yielding_shard(worker, kind):
    worker.aio.shards(kind.name, count=1).on_assigned(yielding_hook(worker, kind, is_async=True))
    return True
