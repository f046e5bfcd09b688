"""Async leader and shard functions share the thread that waits for them, and do not delay each other."""

import asyncio
import threading

import pytest

from coord._records.work_failure import FAILURES
from real.aio.support import one, run, soon
from support.shard_workers import short_delays  # noqa: F401
from support.waiting import MAX_WAIT

COUNT = 60


@pytest.fixture
def started(monkeypatch):
    """The names of the threads that have been started for terms."""
    names, start = [], threading.Thread.start

    def record(thread):
        if thread.name.startswith(("coord-shard:", "coord-shards ", "coord-election")):
            names.append(thread.name)
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", record)
    return names


@pytest.mark.parametrize("kind", ["shards", "elections"])
def test_functions_share_a_thread_from_their_start_to_the_end_of_their_cleanup(kind, started):
    running, cleaning, cleaned, may_end = [], [], [], asyncio.Event()

    async def step(term):
        await may_end.wait()
        cleaned.append(term.held())

    async def waits(term):
        running.append(term)
        try:
            await asyncio.shield(step(term))  # the term outlasts the function, for this task
        finally:
            cleaning.append(term)

    async def yields(term):
        running.append(term)
        yield
        cleaning.append(term)
        await step(term)

    async def main():
        async with one() as here:
            handles = []
            for function in waits, yields:
                if kind == "shards":
                    here.shards(function.__name__, count=COUNT // 2).on_assigned(function)
                    continue
                for number in range(COUNT // 2):
                    handles.append(election := here.election(f"{function.__name__}{number}"))
                    election.on_elected(function)
                    election.volunteer()
            await soon(lambda: len(running) == COUNT)
            stop = asyncio.create_task(here.stop(MAX_WAIT))
            await soon(lambda: len(cleaning) == COUNT)
            may_end.set()
            await stop

    run(main())
    assert cleaned == [True] * COUNT
    assert len(started) == (2 if kind == "shards" else 1)


def test_a_blocking_on_revoked_hook_follows_its_function_and_delays_no_other_election():
    events, may_end = [], threading.Event()

    async def work(leadership):
        events.append(f"{leadership.name} started")
        try:
            await asyncio.Future()
        finally:
            await asyncio.to_thread(events.append, f"{leadership.name} ended")

    async def main():
        async with one() as here:
            slow, other = here.election("slow", stop_timeout=MAX_WAIT), here.election("other", stop_timeout=MAX_WAIT)

            @slow.on_revoked
            def revoked(leadership, reason):
                events.append("revoked")
                may_end.wait(2 * MAX_WAIT)

            for election in slow, other:
                election.on_elected(work)
                election.volunteer()
            await soon(lambda: len(events) == 2)
            resigning = asyncio.create_task(slow.resign())
            await soon(lambda: "revoked" in events)
            assert await other.resign()
            assert events[2:] == ["slow ended", "revoked", "other ended"]
            assert await slow.leader() is not None
            may_end.set()
            assert await resigning

    run(main())


def test_an_item_that_closes_another_shard_set_waits_for_it_and_delays_no_other_item():
    running, closed, failed, may_end = [], [], [], asyncio.Event()

    async def main():
        async with one() as here:
            other = here.shards("other", count=1, stop_timeout=MAX_WAIT)

            @other.on_assigned
            async def slow(shard):
                running.append(shard)
                yield
                await may_end.wait()

            await soon(lambda: running)

            @here.shards("mail", count=2).on_assigned
            async def work(shard):
                if shard.item == 0:
                    closed.append(await other.close())
                elif not failed:
                    await soon(running[0].stopping.is_set)
                    failed.append(shard)
                    raise ValueError
                else:
                    may_end.set()
                await asyncio.Future()

            assert await soon(lambda: closed) == [True]

    run(main())


def test_stop_iteration_from_a_regular_function_is_recorded_as_it_is():
    async def main():
        async with one() as here:
            here.on_leader(lambda leadership: next(iter(())))
            record = await soon(lambda: here.sync.config.get(f"{FAILURES}election/leader"))
            assert record["error"] == "StopIteration()"

    run(main())
