"""Calls, conditions and executors that other threads hand to a background thread."""

import threading

import pytest

import coord
from support.waiting import MAX_WAIT, until
from support.work import events


def test_a_call_that_timed_out_never_runs_and_a_wait_just_expires(alone: coord.Node) -> None:
    loop, resume, ran = alone._caller.running_loop(), threading.Event(), threading.Event()
    loop.post(lambda: resume.wait(MAX_WAIT))
    try:
        with pytest.raises(coord.Unavailable, match="starved"):
            loop.call(ran.set, 0.0)
        assert loop.when(lambda: None, loop.clock()) is None
    finally:
        resume.set()
    assert loop.call(lambda: loop._conditions.awaited, MAX_WAIT) == []
    assert not ran.is_set()


def test_a_new_executor_does_no_work_for_the_others_and_closed_ones_are_dropped(alone: coord.Node) -> None:
    loop = alone._caller.running_loop()
    executors = []
    costs = [events(lambda: executors.append(loop.executor("test"))) for _ in range(100)]
    assert costs[-1] < costs[0] + 50
    for executor in executors:
        executor.close()
    until(lambda: set(executors).isdisjoint(loop._executors.copy()), "the closed executors are dropped")
