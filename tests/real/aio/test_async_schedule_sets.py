"""Async schedule sets. The conformance suite covers the methods that they share with the sync API."""

import asyncio
import threading

import coord.aio
from real.aio.support import one, run, soon
from support.overdue_schedules import LONG_PERIOD
from support.schedule_sets import FUTURE, HOUR, PAST


def test_runs_start_on_the_event_loop_after_a_long_wait_for_a_slot():
    async def main():
        events = []
        async with one() as here:

            @here.schedule_set("reports", max_running=1)
            async def reports(item):
                events.append((item, threading.current_thread()))
                if item == "a":
                    await reports.set("b", PAST)
                    await reports.set("c", PAST + HOUR)
                    await asyncio.sleep(1.5)  # the timer's last check of the event loop expires meanwhile
                events.append((item, threading.current_thread()))

            await reports.set("a", PAST)
            await soon(lambda: not reports.sync.items())
        assert events == [(item, threading.current_thread()) for item in "aabbcc"]

    run(main())


def test_a_regular_function_runs_on_a_thread_and_uses_the_blocking_methods():
    async def main():
        threads = []
        async with one() as here:

            @here.schedule_set("reports")
            def reports(item):
                reports.sync.set(item, FUTURE)
                threads.append(threading.current_thread())

            await reports.set("a", PAST)
            await soon(lambda: threads)
            assert (await reports.items())["a"].when == FUTURE
        assert threading.current_thread() not in threads

    run(main())


def test_the_time_limit_cancels_a_coroutine_and_frees_its_slot():
    async def main():
        events = []
        async with one() as here:

            @here.schedule_set("reports", max_running=1, time_limit=1, lock_delay=0, retry=1)
            async def reports(item):
                events.append(item)
                if item == "hangs" and "waits" not in events:
                    try:
                        await asyncio.Event().wait()
                    finally:
                        events.append("cancelled")

            await reports.set("hangs", PAST)
            await soon(lambda: events)
            await reports.set("waits", PAST)
            await soon(lambda: {"cancelled", "waits"} <= set(events))

    run(main())


def test_next_due_does_not_start_the_coordinator(tmp_path):
    async def main():
        here = coord.aio.open(data_dir=tmp_path / "data", lazy=True, serve=False, registry=None)
        job = here.schedule("report", LONG_PERIOD)(lambda: None)
        try:
            assert await job.next_due() == job.sync.next_due()
            assert not (tmp_path / "data").exists()
        finally:
            await here.stop()

    run(main())
