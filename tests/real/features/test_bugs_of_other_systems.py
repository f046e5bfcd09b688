"""Bugs of Hazelcast and kazoo that involve threads.

The numbers refer to their issue trackers. More such tests are in `tests/simulated/other_systems`.
"""

import threading

import pytest

import coord
from simulated.other_systems.harness import must
from support.node_group import STEADY
from support.waiting import MAX_WAIT


def test_898_concurrent_first_requests_share_one_session() -> None:
    node = coord.Node(registry=None)
    with node:
        holds: list[coord.Hold | None] = []
        threads = [
            threading.Thread(target=lambda number=number: holds.append(node.lock(f"lock {number}").acquire()))
            for number in range(4)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(MAX_WAIT)
        assert len({must(hold)._request.session for hold in holds}) == 1


def test_a_thread_may_release_what_another_acquired() -> None:
    """The handle owns the lock, because ownership by thread would not work with thread pools."""
    with coord.Node(registry=None) as node:
        lock = node.lock("x")
        must(lock.acquire())
        thread = threading.Thread(target=lock.release)
        thread.start()
        thread.join(MAX_WAIT)
        assert must(node.lock("x").acquire(timeout=MAX_WAIT)).held()


def test_482_acquire_does_not_hang_on_a_closed_client() -> None:
    node = coord.Node(options=STEADY, registry=None).start()
    first = must(node.lock("x").acquire())
    problems: list[BaseException] = []

    def wait() -> None:
        try:
            node.lock("x").acquire()
        except coord.CoordError as error:
            problems.append(error)

    thread = threading.Thread(target=wait)
    thread.start()
    machine = node._caller.running_loop().engine.machine
    while not machine.locks.queue("x"):
        thread.join(0.01)
    node.stop()
    thread.join(MAX_WAIT)
    assert [type(problem) for problem in problems] == [coord.ClosedError]
    with pytest.raises(coord.ClosedError):
        node.lock("x").acquire()
    assert first.lost.is_set()
