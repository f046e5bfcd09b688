"""The timer of `schedule` on real threads: thread limits, `stop`, and the lifetime of a schedule."""

import asyncio
import gc
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import coord
import coord.aio
from coord._client.stop_state import StopPhase
from coord._extensions.jobs.definition import DECLARED
from coord._extensions.jobs.timer import TIMER
from coord._features.calls.caller import caller_of
from coord._features.config.followed import value_of
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until

HOUR = 3600
#: 2026-01-01 00:00 UTC.
T = 1_767_225_600


@pytest.fixture
def here():
    with coord.Node(options=STEADY, registry=None) as node:
        caller_of(node).loop.wall_clock = lambda: T + 1
        yield node


def make_due(here, count=1):
    until(lambda: len(here.config.keys("coord/schedule/")) == count)
    # The clock must run from here on, because a check that cannot start the run is repeated after a delay.
    offset = T + HOUR + 1 - time.monotonic()
    caller_of(here).loop.wall_clock = lambda: time.monotonic() + offset


def schedule_threads():
    return [thread.name for thread in threading.enumerate() if thread.name.startswith("coord-schedule")]


def test_many_runs_are_concurrent_and_leave_no_thread(here):
    barrier, passed = threading.Barrier(50), []
    for number in range(50):
        here.schedule(f"job/{number}", HOUR)(lambda: passed.append(barrier.wait(MAX_WAIT)))
    make_due(here, 50)
    until(lambda: len(passed) == 50 and not schedule_threads())


def test_a_run_waits_for_a_thread(here, monkeypatch):
    start, refused, ran = threading.Thread.start, [], threading.Event()

    def limited(thread):
        if thread.name == "coord-schedule job" and not refused:
            refused.append(thread)
            raise RuntimeError("can't start new thread")
        start(thread)

    here.schedule("job", HOUR)(ran.set)
    until(lambda: here.config.keys("coord/schedule/"))
    monkeypatch.setattr(threading.Thread, "start", limited)
    make_due(here)
    assert ran.wait(MAX_WAIT)
    assert refused


def test_stop_waits_until_the_run_and_the_next_due_time_are_recorded(tmp_path):
    began = threading.Event()
    with coord.Node(options=STEADY, registry=None, data_dir=tmp_path) as node:
        caller = caller_of(node)
        caller.loop.wall_clock = lambda: T + 1

        @node.schedule("job", HOUR)
        def job():
            began.set()
            until(lambda: caller.stop_phase >= StopPhase.DRAINING)

        make_due(node)
        assert began.wait(MAX_WAIT)
        node.stop(MAX_WAIT)
    with coord.Node(options=STEADY, registry=None, data_dir=tmp_path) as node:
        assert [value["next"] for _, value in node.config.items("coord/schedule/")] == [T + 2 * HOUR]


def test_the_last_of_equal_declarations_runs_without_a_reference_to_it(here):
    ran = []
    for number in range(3):
        here.schedule("job", HOUR)(lambda number=number: ran.append(number))
    gc.collect()
    make_due(here)
    assert until(lambda: ran) == [2]


@pytest.mark.parametrize("session_ttl", [10, 300])
def test_a_client_notices_a_step_of_the_clock(tmp_path, session_ttl):
    ran = threading.Event()
    with coord.open(data_dir=tmp_path, registry=None, options=coord.Options(session_ttl=session_ttl)) as here:
        caller_of(here).loop.wall_clock = lambda: T + 1
        here.schedule("job", HOUR)(ran.set)
        make_due(here)
        assert ran.wait(MAX_WAIT)


def test_a_blocked_event_loop_declines_its_runs_instead_of_taking_the_lock(tmp_path):
    async def main():
        async with coord.aio.open(data_dir=tmp_path, registry=None) as here:
            sync, ran = here.sync, asyncio.Event()
            caller_of(sync).loop.wall_clock = lambda: T + 1

            @here.schedule("job", HOUR)
            async def job():
                ran.set()

            def declines():
                return any({"declined": [0]} in value for _, value in sync.config.items("coord/serving/"))

            def block():
                make_due(sync)
                until(declines)
                return sync.lock("once:job").locked(), sync.config.keys("coord/once/")

            with ThreadPoolExecutor(1) as pool:
                assert pool.submit(block).result() == (False, [])
            await asyncio.wait_for(ran.wait(), MAX_WAIT)
            await asyncio.to_thread(until, lambda: not declines())

    asyncio.run(main())


def test_a_restart_keeps_replacements_and_withdrawals(tmp_path):
    here = coord.open(data_dir=tmp_path, registry=None, lazy=True)
    caller = caller_of(here)
    for number in range(100):
        here.schedule("kept", 1000 * HOUR + number, replace=True)(lambda: None)
        here.schedule(f"gone/{number}", HOUR)(lambda: None)
        assert here.unschedule(f"gone/{number}")
    assert len(caller._waiting_for_start) == len(caller._kept) == 1
    with here:
        here.schedule("gone", 1000 * HOUR)(lambda: None)
        until(lambda: len(here.config.keys("coord/schedule/")) == 2)
        here.unschedule("gone")
    with here:
        kept = DECLARED.get(caller)["kept"]
        assert until(lambda: [value for _, value in here.config.items("coord/serving/")]) == [[kept.definition]]
        assert until(lambda: list(TIMER.get(caller)._entries)) == ["kept"]
    here.unschedule("kept")
    assert not caller.activities(served=True)


def test_a_client_peeks_at_several_keys_with_one_query_unless_their_range_is_large(tmp_path, monkeypatch):
    def peek(*keys):
        found = []
        queries.clear()
        view.peek(keys, lambda records: found.extend((key, value_of(record)) for key, record in records.items()))
        until(lambda: len(found) == len(keys))
        return dict(found)

    with coord.open(data_dir=tmp_path, mode="thread") as here:
        for number in range(9):
            here.config[f"k/{number}"] = number
        view = caller_of(here).view
        send = view._peek
        queries = []
        monkeypatch.setattr(view, "_peek", lambda name, *rest: queries.append(name) or send(name, *rest))
        assert peek("k/1", "k/2", "k/absent") == {"k/1": 1, "k/2": 2, "k/absent": None}
        assert queries == ["range", "get"]
        assert peek("k/1", "k/2") == {"k/1": 1, "k/2": 2}
        assert queries == ["get", "get"]
