"""The queues of `update`: callers wait while a queue advances, and pass a holder that is stuck."""

from __future__ import annotations

from functools import partial

import pytest

import coord
from coord._features.calls.caller import caller_of
from coord._features.config import turns
from coord._features.locks.hold_state import request_of
from coord._features.locks.lock import new_request
from coord.testing import Group

pytestmark = pytest.mark.quick


@pytest.fixture
def group():
    with Group(members=1, virtual=True) as group:
        with group.leader().lock("started"):
            pass
        yield group


@pytest.fixture
def node(group):
    return group.leader()


def increment(count):
    return count + 1


def join(node, timeout=60.0):
    """Queue another caller for "k", and return its turn and its remaining steps."""
    caller = caller_of(node)
    turn = turns.Turn(caller, "key", "k", caller.clock() + timeout)
    steps = turn.steps(caller.running_loop().waiter)
    next(steps, None)
    return turn, steps


def queue_ahead(node, count, seconds):
    """Queue `count` callers for "k" that take `seconds` each."""
    for number in range(1, count + 1):
        turn, _ = join(node)
        caller_of(node).running_loop().later(number * seconds, partial(finish, turn))


def finish(turn):
    turn.report_progress()
    turn.leave()


def test_a_caller_waits_for_as_long_as_the_queue_advances(group, node):
    queue_ahead(node, 20, 0.4)
    start = group.now
    assert node.config.update("k", increment, default=0, timeout=10) == 1
    assert group.now - start == pytest.approx(8, abs=0.2)
    assert not turns._QUEUES.get(caller_of(node))


def test_a_caller_in_a_long_queue_fails_at_its_timeout_without_an_attempt(group, node):
    queue_ahead(node, 20, 0.4)
    start = group.now
    with pytest.raises(coord.Unavailable, match="too many callers in this process"):
        node.config.update("k", pytest.fail, timeout=3)
    assert group.now - start == pytest.approx(3, abs=0.1)


@pytest.mark.parametrize(("stuck", "timeout", "delay"), [(1, 10, 1), (1, 0.5, 0.25), (3, 10, 3), (50, 10, 5)])
def test_stuck_callers_are_passed(group, node, stuck, timeout, delay):
    for _ in range(stuck):
        join(node)
    start = group.now
    assert node.config.update("k", increment, default=0, timeout=timeout) == 1
    assert group.now - start == pytest.approx(delay, abs=0.1)


@pytest.mark.parametrize("has_timed_out", [False, True])
def test_callers_with_more_time_go_first_after_a_timeout(group, node, has_timed_out):
    first, _ = join(node, 0.5 if has_timed_out else 60)
    late, steps = join(node, 1.0)
    group.run(0.8)
    join(node)
    first.leave()
    with pytest.raises(coord.Unavailable if has_timed_out else StopIteration):
        steps.send(True)
    late.leave()


def test_a_nested_update_does_not_wait_for_its_own_thread(group, node):
    def nested(count):
        return count + 10 if count else node.config.update("k", increment, default=0)

    start = group.now
    assert node.config.update("k", nested, default=0) == 11
    assert group.now - start < 0.5


def test_a_process_waits_for_as_long_as_the_lock_changes_holders(group, node):
    loop = caller_of(node).running_loop()
    for _ in range(8):
        hold = new_request(node.lock("update:k", ttl=0.5, fenced=True), loop, lambda request: None)
        loop.post(partial(loop.local.requests.acquire, request_of(hold)))
    node.config._contested["k"] = float("inf")
    queued = node.config.update("k", lambda _: len(node.lock("update:k").describe().waiting), timeout=30)
    assert queued == 0


def test_only_one_caller_waits_for_a_stuck_holder_of_the_lock(group, node):
    node.config._contested["k"] = float("inf")
    with node.lock("update:k"):
        start = group.now
        assert [node.config.update("k", increment, default=0) for _ in range(3)] == [1, 2, 3]
        assert group.now - start == pytest.approx(1, abs=0.2)
        assert not node.lock("update:k").describe().waiting
