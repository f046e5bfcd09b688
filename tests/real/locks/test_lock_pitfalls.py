"""Regression tests for locks, leases, elections and their callbacks."""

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


def test_a_callback_that_raises_system_exit_does_not_stop_other_callbacks() -> None:
    """`SystemExit` and `CancelledError` do not derive from `Exception`, and must not end the callback thread."""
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


def test_a_watch_continues_after_its_callback_exits() -> None:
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
            until(lambda: seen == [False], "the initial state")
            election.volunteer()
            until(lambda: seen == [False, True], "the change after a callback that exited")


def test_a_hook_that_outlives_its_node_keeps_the_lock_delay(tmp_path: Path) -> None:
    """A free directory lock proves that the previous node has stopped, but its hook may still run in this process."""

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
        assert 0 < _delay(again, "election:e") <= 60.0, "there is no lock-delay, although the hook still runs"
    ends.set()


def _delay(node: coord.Node, lock: str) -> float:
    """Return the remaining lock-delay in seconds."""
    replica = replica_of(node)
    delays = node._caller.running_loop().call(lambda: replica.machine.locks.delayed(lock), MAX_WAIT)
    return max((not_before - replica.machine.time for not_before, _, _ in delays.values()), default=0) / 1e9


def test_an_unreferenced_observation_is_closed() -> None:
    with coord.Node(registry=None) as node:
        election = node.election("e")
        for _ in range(100):
            assert next(election.observe()) is None
        gc.collect()
        until(lambda: not replica_of(node).requests._observers, "the last observation to end")
