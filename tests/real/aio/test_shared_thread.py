"""Async leader and shard functions share the thread that waits for them, and do not delay each other."""

import asyncio
import math
import threading
from collections import Counter
from unittest.mock import Mock

import pytest

from coord._concurrency.strands import SharedThread, Wait
from coord._features.elections import work_failures
from coord._features.locks.hold_state import state_of
from coord._features.running.enclosing import enclosing_works
from coord._records.work_failure import FAILURES
from real.aio.support import one, run, soon
from support.shard_workers import short_delays  # noqa: F401
from support.waiting import MAX_WAIT, until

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


def test_regular_on_revoked_hooks_of_an_async_function_run_on_one_thread():
    threads = []

    async def main():
        async with one() as here:
            election, started = here.election("e", stop_timeout=MAX_WAIT), asyncio.Event()
            for _ in range(2):
                election.on_revoked(lambda: threads.append(threading.current_thread()))

            @election.on_elected
            async def work(leadership):
                started.set()
                await asyncio.Future()

            election.volunteer()
            await started.wait()
            assert await election.resign()

    run(main())
    assert threads == [threads[0]] * 2


def test_the_record_of_a_failure_delays_no_other_item(monkeypatch, started):
    calls, writing, may_end = Counter(), threading.Event(), threading.Event()
    monkeypatch.setattr(work_failures, "_BURST_SECONDS", math.inf)
    monkeypatch.setattr(work_failures, "_write", lambda *args, **kwargs: writing.set() or may_end.wait(2 * MAX_WAIT))

    async def main():
        async with one() as here:

            @here.shards("mail", count=5).on_assigned
            async def work(shard):
                calls[shard.item] += 1
                if calls[shard.item] == 1:
                    raise ValueError
                await asyncio.Future()

            try:
                await soon(lambda: writing.is_set() and sorted(calls.values()) == [1, 2, 2, 2, 2])
            finally:
                may_end.set()

    run(main())
    assert len(started) == 2  # the other failures of the burst need no write, and therefore no thread


def test_each_item_runs_only_under_its_own_ownership():
    """Otherwise, the loss of one item would cut the calls of the others short."""
    is_own = []

    async def main():
        async with one() as here:

            @here.shards("mail", count=3).on_assigned
            async def work(shard):
                is_own.append([each.hold for each in enclosing_works()] == [state_of(shard)])
                await asyncio.Future()

            await soon(lambda: len(is_own) == 3)

    run(main())
    assert is_own == [True] * 3


def test_at_the_thread_limit_a_blocking_step_runs_on_the_shared_thread(monkeypatch):
    threads = []

    def procedure():
        threads.append(threading.current_thread())
        monkeypatch.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError("can't start new thread")))
        yield lambda: threads.append(threading.current_thread())

    assert SharedThread("limited").start(procedure())
    until(lambda: threads and not threads[0].is_alive())
    assert threads == [threads[0]] * 2
    assert not SharedThread("limited").start(procedure())


def test_a_wait_is_checked_without_a_notification():
    """An event loop that closes gives none."""
    answers, ended = iter([False, False, True]), threading.Event()

    def procedure():
        yield Wait(lambda: next(answers), 0.001)
        ended.set()

    assert SharedThread("polling").start(procedure())
    assert ended.wait(MAX_WAIT)


def test_a_long_wait_does_not_postpone_the_checks_of_another_strand():
    shared, is_waiting, ended = SharedThread("polling"), threading.Event(), threading.Event()
    long = Wait(lambda: is_waiting.set() or ended.is_set())

    def polls():
        yield Wait(is_waiting.is_set, 0.001)
        ended.set()
        long.notify()

    def waits():
        yield long

    assert shared.start(polls()) and shared.start(waits())
    assert ended.wait(MAX_WAIT)


def test_stop_iteration_from_a_regular_function_is_recorded_as_it_is():
    async def main():
        async with one() as here:
            here.on_leader(lambda leadership: next(iter(())))
            record = await soon(lambda: here.sync.config.get(f"{FAILURES}election/leader"))
            assert record["error"] == "StopIteration()"

    run(main())
