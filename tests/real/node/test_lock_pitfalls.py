"""Traps around locks, leases and elections that somebody has fallen into here: a scenario for each."""

from __future__ import annotations

import gc
import sys
import threading
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import pytest

import coord
from support.waiting import MAX_WAIT, until


def replica_of(node: coord.Node) -> Any:
    return node._caller.running_loop().engine


def test_a_callback_that_leaves_by_any_exception_leaves_the_others_be() -> None:
    """SystemExit, and asyncio.CancelledError, are no Exceptions; they ended the thread of all callbacks, in silence."""
    with coord.Node(registry=None) as node:

        def leave(future: Future[Any]) -> None:
            sys.exit(1)

        future = node.config.put_async("k", 0)
        future.add_done_callback(leave)
        future.result(MAX_WAIT)
        seen: list[Any] = []
        with node.config.watch("k", initial=False, callback=lambda event: seen.append(event.value)):
            node.config["k"] = 1
            until(lambda: seen == [1], "a callback after one that exited")


def test_a_watch_whose_callback_exits_goes_on() -> None:
    with coord.Node(registry=None) as node:
        seen: list[Any] = []

        def leave(what: Any) -> None:
            seen.append(what)
            sys.exit(1)

        with node.config.watch("k", initial=False, callback=lambda event: leave(event.value)):
            for number in range(3):
                node.config["k"] = number
                until(lambda number=number: number in seen, "the next event")
        seen.clear()
        election = node.election("e")
        with election.observe(lambda leader: leave(leader is not None)):
            until(lambda: seen == [False], "what is there")
            election.volunteer()
            until(lambda: seen == [False, True], "the change after a callback that exited")


def test_work_that_was_left_behind_is_not_taken_for_dead(tmp_path: Path) -> None:
    """The lock on its directory proves that a process is dead; not that a thread of this one is."""

    def make() -> coord.Node:
        return coord.Node("a", data_dir=tmp_path / "a", registry=None)

    make().start().stop()
    node = make().start()
    working, ends = threading.Event(), threading.Event()
    election = node.election("e", stop_timeout=0.2, lock_delay=60.0)

    @election.on_elected
    def work(leadership: coord.Leadership) -> None:
        working.set()
        ends.wait(MAX_WAIT)

    election.volunteer()
    assert working.wait(MAX_WAIT)
    node.stop(timeout=0.2)
    with make() as again:
        with pytest.raises(coord.LockTimeout), again.election("e").lead(timeout=1.0):
            pass
        assert 0 < _delay(again, "election:e") <= 60.0, "nothing says that the work may go on"
    ends.set()


def _delay(node: coord.Node, lock: str) -> float:
    """Seconds for which it stays closed."""
    replica = replica_of(node)
    delays = node._caller.running_loop().call(lambda: replica.machine.locks.delayed(lock), MAX_WAIT)
    return max((not_before - replica.machine.time for not_before, _, _ in delays.values()), default=0) / 1e9


def test_an_observation_that_nobody_holds_costs_nothing() -> None:
    with coord.Node(registry=None) as node:
        election = node.election("e")
        for _ in range(100):
            assert next(election.observe()) is None
        gc.collect()
        until(lambda: not replica_of(node).requests._observers, "the last observation to end")
