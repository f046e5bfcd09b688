"""An async `leader_only` call needs a thread only while it may have to wait."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import coord
import coord.aio
from coord._features.calls.caller import caller_of
from coord._features.elections import candidate, decorators
from coord._features.elections.campaign import Campaign
from coord.aio.bridge import Bridge
from real.aio.support import run
from support.waiting import MAX_WAIT


@pytest.fixture(params=[True, False], ids=["leader", "follower"])
def leads(request):
    return request.param


@pytest.fixture
def work(alone, leads, monkeypatch):
    """A function that returns True, whose election has answered. The thread pool can no longer be used."""
    monkeypatch.setattr(decorators, "_FIRST_SECONDS", MAX_WAIT)
    if not leads:
        # `leader_only` ignores this candidate, like one in another process.
        alone.leader_only("work")(lambda: None)()
        candidate.ELECTIONS.get(caller_of(alone)).clear()
    function = coord.aio.Coordinator(alone).leader_only("work")(lambda: True)
    assert asyncio.run(function()) is (leads or None)
    monkeypatch.delattr(Bridge, "submit")
    return function


def test_calls_need_no_thread_and_let_other_tasks_run(work, leads):
    async def main():
        for _ in range(3):
            ran = asyncio.Event()
            asyncio.get_running_loop().call_soon(ran.set)
            assert await work() is (leads or None)
            assert ran.is_set()

    run(main())


def test_a_cancelled_task_gets_no_result(work):
    async def main():
        asyncio.current_task().cancel()
        with pytest.raises(asyncio.CancelledError):
            await work()

    asyncio.run(main())


def test_a_call_after_a_stop_raises(alone, work):
    alone.stop()
    with pytest.raises(coord.ClosedError):
        run(work())


def test_a_call_does_not_wait_for_a_thread_that_registers_a_candidate_or_forks(work, leads):
    @contextmanager
    def guard_taken():
        lock = candidate._registering.lock
        with ThreadPoolExecutor(1) as thread:
            thread.submit(lock.acquire).result(MAX_WAIT)
            is_done = threading.Event()
            in_time = thread.submit(is_done.wait, MAX_WAIT)
            thread.submit(lock.release)
            try:
                yield
            finally:
                is_done.set()
            assert in_time.result()

    with guard_taken():
        assert asyncio.run(work()) is (leads or None)


def test_a_call_waits_for_an_unanswered_campaign_on_a_thread(alone, monkeypatch):
    async def main():
        work = coord.aio.Coordinator(alone).leader_only("work")(lambda: True)
        assert [await work(), await work()] == [None, None]

    threads = []
    monkeypatch.setattr(decorators, "_FIRST_SECONDS", MAX_WAIT)
    monkeypatch.setattr(Campaign, "reconsider", lambda *arguments: None)
    monkeypatch.setattr(Campaign, "await_answer", lambda *arguments: threads.append(threading.current_thread()))
    run(main())
    assert len(threads) == 2 and threading.current_thread() not in threads
