"""Calls and conditions that other threads hand to a background thread which does not respond in time."""

from __future__ import annotations

import threading

import pytest

import coord
from support.waiting import MAX_WAIT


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
