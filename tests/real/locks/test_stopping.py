"""How real tasks and threads are stopped when their lease runs out or their coordinator stops.

`tests/simulated/locks/test_stopping.py` covers the timing.
"""

import asyncio
import math
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import coord
import coord.aio
from coord._features.calls.caller import caller_of
from support import server
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until


@pytest.fixture
def run(tmp_path):
    async def main(test):
        async with coord.aio.open(data_dir=tmp_path, registry=None, options=STEADY, mode="thread") as here:
            await asyncio.wait_for(test(here), MAX_WAIT)

    return lambda test: asyncio.run(main(test))


def suspend(here):
    """Let the lease run out, and stop renewing it."""
    loop = caller_of(here.sync).running_loop()

    def age():
        own = loop.engine.own
        own.beat_by = 0
        own._sent.clear()
        own.lease.confirmed_at = loop.engine.now - STEADY.lease - 0.01
        own.notify_watchers()

    loop.call(age, MAX_WAIT)


def recover(here):
    loop = caller_of(here.sync).running_loop()
    here.session.beat(math.inf)
    loop.post(loop.engine.own.renew_now)
    until(lambda: loop.engine.lease.is_valid(loop.clock()), "the lease is renewed")


@pytest.mark.parametrize("ending", ["raises", "returns", "releases"])
def test_a_cancelled_block_keeps_the_lock_during_its_cleanup_and_raises(run, ending):
    async def block(here):
        lock = here.lock("lock", lock_delay=0.2)
        async with lock:
            suspend(here)
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                recover(here)
                assert await here.lock("lock").acquire(blocking=False) is None
                if ending == "releases":
                    await lock.release()
                if ending != "returns":
                    raise

    async def test(here):
        with pytest.raises(coord.LockLost):
            await block(here)
        assert await here.lock("lock").acquire()

    run(test)


@pytest.mark.parametrize("kind", ["once", "lock_per_key", "schedule"])
@pytest.mark.parametrize("swallowed", [(), (asyncio.CancelledError,)])
def test_a_cancelled_job_is_repeated_although_its_lease_recovers(run, kind, swallowed):
    runs = []

    async def test(here):
        async def work():
            runs.append(1)
            if len(runs) == 1:
                suspend(here)
                try:
                    with suppress(*swallowed):
                        await asyncio.Event().wait()
                finally:
                    recover(here)

        if kind == "schedule":
            job = here.schedule("job", "0 0 29 2 *", immediately=True, lock_delay=0.2)(work)
            await asyncio.to_thread(until, job.sync.last_success, "a run counts")
        else:
            job = here.once("job", key="1", on_busy="wait", lock_delay=0.2, lock_per_key=kind != "once")(work)
            with pytest.raises(coord.LockLost):
                await job()
            await job()

    run(test)
    assert len(runs) == 2


def test_a_job_that_suppresses_the_cancellation_of_an_enclosing_block_does_not_count(run):
    async def test(here):
        @here.locked("outer", fenced=True)
        @here.once("job", key="1", lock_delay=60)
        async def job():
            suspend(here)
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            recover(here)

        with pytest.raises(coord.LockLost, match="does not count"):
            await job()

    run(test)


def test_a_cancellation_by_the_application_is_not_a_loss(run):
    async def test(here):
        @here.once("job", key="1", lock_delay=60)
        async def job():
            asyncio.current_task().cancel()  # as a TaskGroup does when a child fails
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            suspend(here)
            recover(here)

        assert (await asyncio.create_task(job.run())).outcome == "ran"

    run(test)


def test_a_job_that_ends_before_its_cancellation_arrives_counts(run, caplog):
    async def test(here):
        @here.once("blocking", key="1", fenced=True)
        async def job():
            suspend(here)
            until(lambda: "must stop" in caplog.text)
            recover(here)

        assert (await job.run()).outcome == "ran"

    run(test)


def test_gevent_wait_ready_and_isset_count_as_checking_the_event():
    pytest.importorskip("gevent")
    source = """
import gevent.monkey; gevent.monkey.patch_all()
from coord._concurrency.observed_events import ObservedReentrantEvent
for check in lambda: gevent.wait([event]), lambda: event.ready(), lambda: event.isSet():
    seen = []
    event = ObservedReentrantEvent()
    event.on_seen = lambda: seen.append(gevent.getcurrent())
    gevent.spawn(event.set).join()
    print(bool(check()), gevent.getcurrent() in seen)
"""
    assert server.run("-c", source, forked=False) == "True True\n" * 3


@pytest.mark.parametrize("returns", [True, False])
def test_a_stop_does_not_let_a_successor_overlap_a_leader_only_call(tmp_path, caplog, returns):
    settings = {"data_dir": tmp_path, "registry": None, "options": STEADY, "mode": "thread"}
    started = threading.Event()
    may_end = threading.Event()
    with coord.open(**settings) as other, coord.open(**settings) as here, ThreadPoolExecutor() as pool:

        @here.leader_only("leader", lock_delay=60 if returns else 0.2)
        def work(leadership):
            started.set()
            leadership.stopping.wait(MAX_WAIT)
            may_end.wait(0.5 if returns else MAX_WAIT)
            return "overlapped" if successor.is_leader else "alone"

        successor = other.election("leader")
        call = pool.submit(until, work)
        assert started.wait(MAX_WAIT)
        successor.volunteer()
        here.stop(MAX_WAIT if returns else 1)
        until(lambda: successor.is_leader is returns)
        may_end.set()
        assert call.result() == "alone"
        until(lambda: ("still running: a leader_only call" in caplog.text) is not returns)


@pytest.mark.parametrize("moment", ["during the lock-delay", "during a hook's cleanup", "before the lock passes on"])
def test_a_stop_waits_for_a_lost_leader_only_call_while_that_has_the_lock(run, caplog, moment):
    passes_on = moment == "before the lock passes on"
    started = threading.Event()
    may_end = threading.Event()
    hook_runs = threading.Event()

    async def test(here):
        election = here.sync.election("leader", lock_delay=0.5 if passes_on else 60)

        @election.on_elected
        def hook(leadership):
            hook_runs.set()
            until(lambda: moment != "during a hook's cleanup" or election._candidate._is_closed_by_stop)

        @here.sync.leader_only("leader")
        def work():
            assert hook_runs.wait(MAX_WAIT)
            suspend(here)
            recover(here)
            started.set()
            return may_end.wait(MAX_WAIT)

        election.volunteer()
        call = asyncio.create_task(asyncio.to_thread(until, work))
        assert await asyncio.to_thread(started.wait, MAX_WAIT)
        await here.stop(MAX_WAIT if passes_on else 2)
        may_end.set()
        assert await call

    run(test)
    warning = "still running: a leader_only call of election 'leader'. The session is kept"
    assert (warning in caplog.text) is not passes_on


def test_a_call_that_is_skipped_on_a_pool_thread_shows_the_loss_to_its_task(run):
    async def test(here):
        @here.leader_only("leader", otherwise="skip")
        async def handle_row():
            return True

        @here.once("job", key="1", lock_delay=60)
        async def job():
            suspend(here)
            assert await handle_row() is None
            recover(here)

        while not await handle_row():
            await asyncio.sleep(0.05)
        with pytest.raises(coord.LockLost, match="does not count"):
            await job()

    run(test)
