"""Time limits, batching and the memory of failed runs, on real threads and event loops."""

import asyncio
import gc
import logging
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest

import coord
import coord.aio
from coord._extensions.jobs.batching import Batcher
from coord._extensions.jobs.check import STUCK_MAX
from coord._extensions.jobs.listing import find_job
from coord._extensions.jobs.operations import cancel
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from coord._records.cancelled_run import CANCELLED_RUNS
from support.waiting import MAX_WAIT, until


def first_attempt(here):
    return find_job(CoordinatorStore(caller_of(here)), "job").attempts[-1]


def test_stuck_threads_are_bounded_and_do_not_delay_a_stop(tmp_path, caplog):
    runs, release = [], threading.Event()
    with coord.open(data_dir=tmp_path, registry=None) as here:

        @here.schedule("job", 1, time_limit=0.5)
        def hanging():
            runs.append(None)
            release.wait(3 * MAX_WAIT)

        try:
            until(lambda: "cancelled runs have not returned" in caplog.text)
            until(lambda: not caller_of(here).jobs.threads)
            assert len(runs) == STUCK_MAX and "in hanging" in first_attempt(here).traceback
        finally:
            release.set()
        until(lambda: len(runs) > STUCK_MAX)


@pytest.mark.parametrize("kind", ["once", "schedule", "blocking"])
def test_an_async_run_is_cancelled_and_its_stack_is_recorded(tmp_path, kind):
    async def main():
        async def hanging(hold):
            try:
                if kind == "blocking":
                    hold.lost.wait(MAX_WAIT)
                await asyncio.sleep(3 * MAX_WAIT)
            finally:
                cancelled.set()

        cancelled = asyncio.Event()
        async with coord.aio.open(data_dir=tmp_path, registry=None) as here:
            call = here.once("job", key="k", time_limit=1)(hanging)
            if kind == "schedule":
                call = here.schedule("job", "@yearly", time_limit=1)(hanging).trigger
            with pytest.raises(coord.CoordError, match="time_limit"):
                await call()
            await asyncio.wait_for(cancelled.wait(), MAX_WAIT)
            assert "in hanging" in first_attempt(here.sync).traceback

    asyncio.run(main())


def test_the_thread_of_a_cancelled_async_run_is_listed_while_it_holds_a_lock(tmp_path):
    async def main():
        async with coord.aio.open(data_dir=tmp_path, registry=None) as here:

            @here.sync.locked("inner")
            def hang():
                hanging.set()
                release.wait(3 * MAX_WAIT)

            @here.once("job", key="k")
            async def job():
                await here.lock("kept").acquire()
                await asyncio.to_thread(hang)

            def cancel_and_follow():
                try:
                    assert hanging.wait(MAX_WAIT)
                    cancel(CoordinatorStore(caller_of(here.sync)), "job", "an operator")
                    until(lambda: "still holds lock 'inner' in" in here.sync.health().report())
                finally:
                    release.set()
                until(lambda: not here.sync.config.keys(CANCELLED_RUNS))

            results = await asyncio.gather(job(), asyncio.to_thread(cancel_and_follow), return_exceptions=True)
            assert isinstance(results[0], coord.LockLost) and results[1] is None

    hanging, release = threading.Event(), threading.Event()
    asyncio.run(main())


@pytest.mark.parametrize("error", [ValueError, SystemExit])
def test_a_failed_async_run_frees_its_data_without_a_garbage_collection(tmp_path, error, caplog):
    async def job():
        data = threading.Event()
        references.append(weakref.ref(data))
        raise error

    async def main():
        async with coord.aio.open(data_dir=tmp_path, registry=None) as here:
            with pytest.raises(coord.CoordError, match="failed"):
                await here.schedule("job", "@yearly")(job).trigger()
            await asyncio.to_thread(until, lambda: references[0]() is None)

    references = []
    caplog.set_level(logging.CRITICAL, "coord.jobs")  # a captured record keeps the traceback
    gc.disable()
    try:
        asyncio.run(main())
    finally:
        gc.enable()


@pytest.mark.parametrize("conflicts", [False, True])
def test_batched_transactions_share_an_entry_and_fail_separately(conflicts):
    def write(number):
        transaction = here.config.transaction()
        transaction.require_revision(f"k{number}", int(conflicts and number == 3))
        transaction.put(f"k{number}", number)
        batcher.commit(transaction)

    with coord.Node(registry=None) as here, ThreadPoolExecutor(8) as pool:
        here.config["started"] = True
        batcher = Batcher(caller_of(here), loop := caller_of(here).loop)
        batcher._in_flight = True
        writes = [pool.submit(write, number) for number in range(8)]
        until(lambda: len(batcher._queue) == 8)
        loop.post(lambda: batcher._answered([], None))
        assert [type(one.exception()) for one in writes if one.exception()] == [coord.Conflict] * conflicts
        revisions = [entry.revision for entry in here.config.entries("k")]
        assert (len(revisions), len(set(revisions))) == ((7, 7) if conflicts else (8, 1))
