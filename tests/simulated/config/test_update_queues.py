"""The queues of `update`: callers wait while a queue advances, and pass a holder that is stuck."""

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


def is_refused_after(group, node, durations, timeout, *, is_last=False, impatient=0):
    """Return whether a caller is refused at its turn, after updates that took `durations`."""
    ahead = [join(node) for _ in durations]
    late, steps = join(node, timeout)
    others = [join(node, 0.05) for _ in range(impatient)]
    if not is_last:
        join(node)
    for number, ((turn, remaining), seconds) in enumerate(zip(ahead, durations, strict=True)):
        if number:
            with pytest.raises(StopIteration):
                remaining.send(True)
        group.run(seconds)
        while others:
            others.pop()[0].leave()
        turn.leave()
    with pytest.raises((coord.Unavailable, StopIteration)) as raised:
        steps.send(True)
    late.leave()
    return raised.type is not StopIteration


def test_a_caller_that_would_start_too_late_gives_way(group, node):
    assert is_refused_after(group, node, [0.4] * 5, 2.5)


def test_the_last_caller_makes_its_attempt(group, node):
    assert not is_refused_after(group, node, [0.4] * 5, 2.5, is_last=True)


def test_a_short_timeout_fails_no_other_caller(group, node):
    assert not is_refused_after(group, node, [0.1] * 20, 3, impatient=1)


def test_one_slow_update_fails_no_other_caller(group, node):
    assert not is_refused_after(group, node, [0.1] * 10 + [0.8], 2.5)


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
