"""The timer of `schedule` on real threads: thread limits, `stop`, and the lifetime of a schedule."""

import gc
import threading

import pytest

import coord
from coord._features.calls.caller import caller_of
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
    caller_of(here).loop.wall_clock = lambda: T + HOUR + 1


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
            until(lambda: caller.jobs.stopping)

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
