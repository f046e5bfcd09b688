"""`locks(*names)` when a lock is lost, the caller is interrupted, or the group is down."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack
from dataclasses import replace

import pytest

import coord
import coord.aio
import coord.testing
from coord._features.calls.caller import caller_of
from coord._features.calls.revocation import revoke
from coord._features.locks import several
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until


@pytest.fixture
def here():
    with coord.Node(options=STEADY, registry=None) as node:
        yield node


def end_hold(here, name):
    (holder,) = here.lock(name).describe().holders
    assert revoke(caller_of(here), name, holder.session, holder.token, MAX_WAIT)


def wait_until_free(here, *names):
    until(lambda: not any((info := here.lock(name).describe()).holders or info.waiting for name in names), "free locks")


def wait_for_request(here, name):
    until(lambda: here.lock(name).describe().waiting, "the request")


def test_each_lock_gets_the_rest_of_one_timeout(here, monkeypatch):
    now, timeouts, acquire = [0.0], [], coord.Lock.acquire

    def acquire_slowly(lock, timeout):
        timeouts.append(timeout)
        now[0] += 60
        return acquire(lock, timeout=timeout)

    monkeypatch.setattr(several, "_clock_of", lambda caller: lambda: now[0])
    monkeypatch.setattr(coord.Lock, "acquire", acquire_slowly)
    with pytest.raises(coord.LockTimeout, match="'c'"), here.locks("a", "b", "c", timeout=120):
        pytest.fail("the block ran")
    assert timeouts == [120, 60]
    wait_until_free(here, "a", "b")


def test_the_timeout_runs_in_the_virtual_time_of_the_test_kit():
    with coord.testing.Group(virtual=True) as group:
        first, second = group.followers()
        early, _ = [first.lock(name).acquire() for name in "ab"]
        started = group.now
        group.after(6, early.release)
        with pytest.raises(coord.LockTimeout, match="'b'"), second.locks("b", "a", timeout=10):
            pytest.fail("the block ran")
        assert 10 <= group.now - started < 11
        assert first.lock("a").acquire(blocking=False)


@pytest.mark.parametrize("lost", "ab")
def test_one_lost_hold_raises_after_the_others_are_released(here, lost):
    with pytest.raises(coord.LockLost, match=f"'{lost}'"), here.locks("a", "b") as holds:  # noqa: PT012
        end_hold(here, lost)
        assert holds[lost].lost.wait(MAX_WAIT)
    wait_until_free(here, "a", "b")


def test_a_loss_during_the_wait_starts_the_acquisition_again(here):
    def enter():
        with here.locks("a", "b") as holds:
            return [hold.held() for hold in holds.values()]

    with ThreadPoolExecutor() as pool:
        with here.lock("b"):
            entering = pool.submit(enter)
            wait_for_request(here, "b")
            end_hold(here, "a")
            wait_until_free(here, "a")
        assert entering.result(MAX_WAIT) == [True, True]


def test_an_interrupt_during_the_wait_releases_the_earlier_locks(here, monkeypatch):
    acquire = coord.Lock.acquire

    def interrupt_after_b(lock, timeout):
        hold = acquire(lock, timeout=timeout)
        if lock.name == "b":
            raise KeyboardInterrupt
        return hold

    monkeypatch.setattr(coord.Lock, "acquire", interrupt_after_b)
    with pytest.raises(KeyboardInterrupt), here.locks("a", "b", "c"):
        pytest.fail("the block ran")
    wait_until_free(here, "a", "b", "c")


def test_only_a_statement_can_follow_an_open_block_that_has_no_locks(here):
    locks = here.locks("a")
    with ExitStack() as stack:
        stack.enter_context(locks)["a"].release()
        with pytest.raises(coord.AlreadyHeld, match="once for each block"):
            stack.enter_context(locks)
        with locks as holds:
            stack.close()
            assert holds["a"].held()
    wait_until_free(here, "a")


def test_an_outage_at_the_end_of_the_block_costs_one_timeout(caplog):
    resume = threading.Event()
    with coord.Node(options=replace(STEADY, default_timeout=1.0), registry=None) as here:
        try:
            with here.locks("a", "b", "c", timeout=MAX_WAIT):
                caller_of(here).loop.post(lambda: resume.wait(MAX_WAIT))
        finally:
            resume.set()
        assert caplog.text.count("did not confirm the release") == 1
        assert all(here.lock(name).acquire(timeout=MAX_WAIT) for name in "abc")


def test_a_cancelled_wait_releases_the_earlier_locks(here):
    async def enter():
        async with coord.aio.Coordinator(here).locks("a", "b"):
            pytest.fail("the block ran")

    async def main():
        task = asyncio.create_task(enter())
        await asyncio.to_thread(wait_for_request, here, "b")
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    hold = here.lock("b").acquire()
    asyncio.run(main())
    hold.release()
    wait_until_free(here, "a", "b")


@pytest.mark.parametrize("order", ["a", "b", "ab", "ba"])
def test_losses_cancel_an_async_block_only_once(here, order):
    cleaned = []

    async def lose_the_rest():
        for name in order[1:]:
            await asyncio.to_thread(end_hold, here, name)
            await asyncio.to_thread(wait_until_free, here, name)
        await asyncio.sleep(0.01)

    async def main():
        with pytest.raises(coord.LockLost, match=f"'{order[0]}'"):  # noqa: PT012
            async with AsyncExitStack() as stack:
                await stack.enter_async_context(coord.aio.Coordinator(here).locks("a", "b"))
                end_hold(here, order[0])
                try:
                    await asyncio.sleep(MAX_WAIT)
                finally:
                    await lose_the_rest()
                    cleaned.append(True)
        await asyncio.sleep(0)  # no cancellation is left over

    asyncio.run(main())
    assert cleaned
    wait_until_free(here, "a", "b")


def test_an_executor_call_keeps_all_locks_of_its_cancelled_block(here):
    started, finish = threading.Event(), threading.Event()

    async def enter():
        async with coord.aio.Coordinator(here).locks("a", "b"):
            await asyncio.to_thread(lambda: (started.set(), finish.wait(MAX_WAIT)))

    async def main():
        task = asyncio.create_task(enter())
        await asyncio.to_thread(started.wait, MAX_WAIT)
        task.cancel()
        await asyncio.wait([task])
        taken = [await asyncio.to_thread(here.lock(name).acquire, False) for name in "ab"]
        finish.set()
        return taken

    assert asyncio.run(main()) == [None, None]
    wait_until_free(here, "a", "b")
