"""Tasks that are answered together wake together, and their next lock calls travel in one frame."""

import asyncio
import gc
import threading
import weakref

import pytest

import coord.aio
from coord._client import loop as loops
from coord._concurrency import lazy_timers, task_wakeups
from coord._consensus.wire.client_messages import Submit
from coord._features.calls import inline_caller
from coord._features.locks.hold_state import state_of
from real.client.inline import assert_nothing_is_left, engine, inline_client
from real.conformance.holds import in_thread
from support.waiting import MAX_WAIT, until

TASKS = 8


@pytest.fixture
def client(three, monkeypatch):
    client = inline_client(three, monkeypatch)
    monkeypatch.setattr(client._caller, "default_timeout", 2 * MAX_WAIT)
    client.lock("warm-up").acquire().release()
    yield client
    assert_nothing_is_left(client)


def grant_together(three, client, body, before=lambda: None):
    """Grant a shared lock to several tasks in one log entry, and return their results. Each calls `body(number)`."""
    here, writer = coord.aio.Coordinator(client), three.leader().lock("l")

    async def read(number):
        async with here.lock("l", shared=True, timeout=2 * MAX_WAIT):
            body(number)

    def are_queued():
        return len(engine(client).machine.locks._waiting) == TASKS and engine(client).is_settled

    async def main():
        tasks = [asyncio.create_task(read(number)) for number in range(TASKS)]
        await asyncio.to_thread(until, are_queued, "the requests to be queued")
        before()
        threading.Thread(target=writer.release).start()
        return await asyncio.gather(*tasks, return_exceptions=True)

    writer.acquire()
    return asyncio.run(main())


@pytest.fixture
def resume(client, monkeypatch):
    """Pause the background thread after it has woken all tasks, so that no timer ends the burst. Returns its event."""
    event = threading.Event()

    def wake_together(wakeups, original=task_wakeups.wake_together):
        original(wakeups)
        if len(wakeups) == TASKS:
            event.wait(MAX_WAIT)

    monkeypatch.setattr(task_wakeups, "wake_together", wake_together)
    yield event
    event.set()


def test_a_burst_needs_one_wakeup_in_each_direction_and_one_frame(three, client, resume, monkeypatch):
    steps, loop = [], client._caller.loop

    def record(owner, name, describe):
        original = getattr(owner, name)

        def recording(*arguments):
            steps.extend(describe(*arguments))
            return original(*arguments)

        monkeypatch.setattr(owner, name, recording)

    def start_recording():
        record(task_wakeups, "schedule_on_loop", lambda *arguments: ["wake the tasks"])
        record(inline_caller, "call_in_task", lambda *arguments: ["inline call"])
        record(loop, "wake", lambda: ["wake the thread"] * (threading.current_thread() is threading.main_thread()))
        record(engine(client).connection, "send", lambda sent: [len(sent.entries)] if type(sent) is Submit else [])

    def body(number):
        steps.append("block")
        if steps.count("block") == TASKS:
            asyncio.get_running_loop().call_soon(resume.set)

    assert grant_together(three, client, body, start_recording) == [None] * TASKS
    assert steps[: TASKS + 3] == ["wake the tasks", *["block"] * TASKS, "wake the thread", TASKS]


def test_a_task_that_blocks_the_event_loop_does_not_hold_back_the_releases_of_its_burst(three, client, monkeypatch):
    loop, is_due_in_time, entered = client._caller.loop, [], []

    def work(original=loop._work):
        due = original()
        if loop.is_in_burst:
            is_due_in_time.append(due is None or due <= loop.clock() + loops._BURST_SECONDS)
        return due

    def body(number):
        entered.append(number)
        if len(entered) == TASKS:
            until(lambda: len(engine(client).machine.locks._held) == 1, "the other tasks' releases")

    monkeypatch.setattr(loop, "_work", work)
    assert grant_together(three, client, body) == [None] * TASKS
    assert is_due_in_time and all(is_due_in_time)


def test_tasks_that_are_cancelled_in_a_burst_leak_no_lock(three, client, resume):
    def body(number):
        asyncio.current_task().cancel()
        asyncio.get_running_loop().call_soon(resume.set)

    assert {type(result) for result in grant_together(three, client, body)} == {asyncio.CancelledError}


def test_each_task_of_a_burst_is_woken_on_its_own_event_loop(three, client):
    here, writer = coord.aio.Coordinator(client), three.leader().lock("l")

    async def read():
        async with here.lock("l", shared=True, timeout=2 * MAX_WAIT) as hold:
            return hold.held()

    writer.acquire()
    # In debug mode, an event loop rejects a wakeup from another thread, so no timer can hide the fault.
    readers = [in_thread(lambda: asyncio.run(read(), debug=True)) for _ in range(2)]
    until(lambda: len(engine(client).machine.locks._waiting) == 2 and engine(client).is_settled, "both requests")
    writer.release()
    assert all(reader.result(MAX_WAIT) for reader in readers)


def test_blocks_share_one_timer_and_leave_no_garbage(client, monkeypatch):
    class Loop(asyncio.SelectorEventLoop):
        def call_at(self, *arguments, **keywords):
            timers.append(None)
            return super().call_at(*arguments, **keywords)

    async def main():
        for _ in range(3):
            async with coord.aio.Coordinator(client).lock("l") as hold:
                states.append(weakref.ref(state_of(hold)))

    timers, states = [], []
    monkeypatch.setattr(lazy_timers, "_SHARED_SECONDS", MAX_WAIT - 1)
    gc.disable()
    try:
        with asyncio.Runner(loop_factory=Loop) as runner:
            runner.run(main())
            assert len(timers) == 1
        assert_nothing_is_left(client)
        until(lambda: not any(state() for state in states), "the holds to be freed")
    finally:
        gc.enable()


@pytest.mark.parametrize("signal", [lambda hold: hold.stopping.set(), lambda hold: state_of(hold).ask_to_stop()])
def test_a_block_is_cancelled_with_or_without_an_event(client, signal):
    async def main():
        async with coord.aio.Coordinator(client).lock("l") as hold:
            signal(hold)
            await asyncio.sleep(MAX_WAIT)

    with pytest.raises(coord.LockLost):
        asyncio.run(main())
