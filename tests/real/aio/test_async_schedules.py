"""Async schedules: the function runs on the coordinator's event loop, and no way of ending it harms that loop."""

import asyncio
import signal
import sys
import threading

import pytest

import coord
import coord.aio
from real.aio.support import lose_session, one, run, soon
from support.node_group import STEADY
from support.waiting import until


def errors(here):
    return [record["error"] for _, record in here.sync.config.items("coord/once/job/") if record["error"]]


def test_a_coroutine_runs_on_the_event_loop_and_a_regular_function_on_a_thread():
    async def main():
        threads = {}
        async with one() as here:

            @here.schedule("coroutine", 1)
            async def coroutine():
                threads["coroutine"] = threading.current_thread()

            here.schedule("regular", 1)(lambda: threads.setdefault("regular", threading.current_thread()))
            await soon(lambda: len(threads) == 2)
        assert threads["coroutine"] is threading.current_thread() is not threads["regular"]

    run(main())


def test_sys_exit_fails_the_run_and_not_the_event_loop():
    async def main():
        async with one() as here:

            @here.schedule("job", 1)
            async def job():
                sys.exit(3)

            await soon(lambda: "SystemExit(3)" in errors(here))

    run(main())


def test_an_exit_from_a_signal_handler_during_a_run_ends_the_process():
    async def main(here):
        @here.schedule("job", 1)
        async def job():
            signal.raise_signal(signal.SIGUSR1)

        await soon(lambda: errors(here))

    previous = signal.signal(signal.SIGUSR1, lambda number, frame: sys.exit(143))
    try:
        with coord.Node(options=STEADY, registry=None) as node, pytest.raises(SystemExit, match="143"):
            run(main(coord.aio.Coordinator(node)))
    finally:
        signal.signal(signal.SIGUSR1, previous)


def test_the_function_is_cancelled_when_the_lock_is_lost(caplog):
    async def main():
        began = asyncio.Event()
        async with one() as here:

            @here.schedule("job", 1)
            async def job():
                if not began.is_set():
                    began.set()
                    await asyncio.Event().wait()

            await began.wait()
            lose_session(here)
            await soon(lambda: "LockLost" in caplog.text)

    run(main())


def test_a_process_without_an_event_loop_uses_up_no_attempt(caplog):
    with coord.Node(options=STEADY, registry=None) as node:
        here = coord.aio.Coordinator(node)

        @here.schedule("job", 1, attempts=1)
        async def job():
            await here.config.put("ran", True)

        until(lambda: "running event loop" in caplog.text)
        assert not node.config.keys("coord/once/")

        async def main():
            async with here:
                await soon(lambda: "ran" in node.config)

        run(main())


def test_a_run_that_stops_the_coordinator_does_not_wait_for_itself():
    async def main():
        stopped = asyncio.Event()
        async with one() as here:

            @here.schedule("job", 1)
            async def job():
                await asyncio.shield(stop())

            async def stop():
                await here.stop(3600)
                stopped.set()

            await stopped.wait()

    run(main())
