"""Every kind of work is reported once if it keeps running after its cancellation, and then cancelled again."""

import asyncio
import logging
from contextlib import suppress
from unittest.mock import Mock

import pytest

import coord
from coord._logs import logs
from coord.aio import overruns
from real.aio.support import lose_session, one, run
from support.waiting import MAX_WAIT


def reports(caplog):
    logs.flush(MAX_WAIT)
    errors = [record.getMessage() for record in caplog.records if record.levelno == logging.ERROR]
    return [text for text in errors if "is still running" in text]


async def start(here, kind, work):
    if kind == "locked":
        await here.locked("mail", lock_delay=0)(work)()
    elif kind == "once":
        await here.once("mail", key="k", lock_delay=0)(work)()
    elif kind == "schedule":
        here.schedule("mail", 1, lock_delay=0)(work)
    elif kind == "leader_only":
        call = here.leader_only("mail", lock_delay=0)(work)
        while not await call():
            await asyncio.sleep(0.01)
    elif kind == "shards":
        here.shards("mail", count=1, lock_delay=0).on_assigned(lambda shard: work())
    elif kind == "run":
        await here.election("mail", lock_delay=0).run(lambda leadership: work())
    else:
        election = here.election("mail", lock_delay=0)
        election.on_elected(work)
        election.volunteer()


@pytest.mark.parametrize("kind", ["locked", "once", "schedule", "leader_only", "shards", "run", "on_elected"])
def test_work_that_swallows_its_cancellation_is_reported_and_cancelled_again(kind, caplog, monkeypatch):
    monkeypatch.setattr(overruns, "_SECONDS_MIN", 0.01)

    async def main():
        async def stubborn():
            if not started.is_set():
                started.set()
                for _ in range(3):
                    with suppress(asyncio.CancelledError):
                        await asyncio.Event().wait()
                ended.set()
                await asyncio.Event().wait()
            return True

        async with one() as here:
            task = asyncio.create_task(start(here, kind, stubborn))
            await started.wait()
            lose_session(here)
            await ended.wait()
            (report,) = reports(caplog)
            with suppress(coord.LockLost, coord.LeadershipLost):  # and not CancelledError
                await task
        assert "mail" in report and "in stubborn" in report
        assert "`stopping`" in report

    started = asyncio.Event()
    ended = asyncio.Event()
    run(main())


@pytest.mark.parametrize("kind", ["locked", "run", "on_elected"])
def test_a_slow_cleanup_is_not_cancelled_while_a_stop_keeps_its_lock(kind, monkeypatch):
    monkeypatch.setattr(overruns, "_SECONDS_MIN", 0.001)
    monkeypatch.setattr(overruns, "_REPEAT_SECONDS", 0.001)

    async def main():
        async def work():
            try:
                started.set()
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(0.05)
                ended.set()

        async with one() as here:
            task = asyncio.create_task(start(here, kind, work))
            await started.wait()
        with suppress(coord.LockLost):
            await task

    started = asyncio.Event()
    ended = asyncio.Event()
    run(main())
    assert ended.is_set()


def test_the_consumer_of_a_suspended_generator_is_cancelled_only_once(caplog, monkeypatch):
    monkeypatch.setattr(overruns, "_SECONDS_MIN", 0.001)
    monkeypatch.setattr(overruns, "_REPEAT_SECONDS", 0.001)

    async def rows(here):
        async with here.lock("mail", lock_delay=0):
            yield

    async def consume(here):
        generator = rows(here)
        await anext(generator)
        with suppress(asyncio.CancelledError):
            lose_session(here)
            await asyncio.Event().wait()
        await asyncio.sleep(0.05)
        await generator.aclose()

    async def main():
        async with one() as here:
            await asyncio.create_task(consume(here))

    run(main())


def test_a_task_that_has_left_its_block_is_not_reported(caplog, monkeypatch):
    monkeypatch.setattr(overruns, "_SECONDS_MIN", 0.01)

    async def main():
        async with one() as here:
            with suppress(coord.LockLost):
                async with here.lock("mail", lock_delay=0):
                    lose_session(here)
                    await asyncio.Event().wait()
            await asyncio.sleep(0.05)

    run(main())
    assert not reports(caplog)


@pytest.mark.parametrize(("lock_delay", "seconds"), [(0, 5), (30, 15)])
def test_cleanup_gets_half_of_the_lock_delay_and_at_least_five_seconds(lock_delay, seconds):
    async def main():
        async with one() as here, here.lock("mail", lock_delay=lock_delay) as hold:
            overruns.overrun_timer(hold)(task)

    task = Mock()
    run(main())
    assert task.get_loop().call_later.call_args.args[0] == seconds
