"""`locks(*names)`: one block holds all of its locks, or none."""

import threading
from contextlib import ExitStack

import pytest

import coord
from real.conformance.holds import in_thread, take
from support.waiting import MAX_WAIT, until


@pytest.fixture
def names(prefix):
    return [f"{prefix}{letter}" for letter in "abc"]


def is_free(coordinator, name):
    hold = coordinator.lock(name).acquire(timeout=MAX_WAIT)
    if hold is not None:
        hold.release()
    return hold is not None


def wait_for_request(coordinator, name):
    until(lambda: coordinator.lock(name).describe().waiting, "the request")


@pytest.mark.smoke
def test_the_block_gets_each_distinct_lock_in_sorted_order(here, other, fork, names):
    a, b, c = names
    locks = here.locks(c, a, b, a, timeout=MAX_WAIT)
    fork()
    for _ in range(2):
        with locks as holds:
            assert list(holds) == names == [hold.name for hold in holds.values() if hold.held()]
            assert not any(other.lock(name).acquire(blocking=False) for name in names)
        assert not any(hold.held() for hold in holds.values())
    assert all(is_free(other, name) for name in names)


def test_a_later_lock_is_requested_only_after_the_earlier_ones(here, other, names):
    a, b, c = names

    def enter():
        with here.locks(c, b, a):
            return True

    with take(other, b):
        entering = in_thread(enter)
        wait_for_request(other, b)
        assert other.lock(a).acquire(blocking=False) is None and is_free(other, c)
    assert entering.result(MAX_WAIT)


@pytest.mark.parametrize("timeout", [0, 0.3])
def test_a_timeout_leaves_no_lock_and_no_request(here, other, names, timeout):
    with take(other, names[1]), pytest.raises(coord.LockTimeout), here.locks(*names, timeout=timeout):
        pytest.fail("the block ran")
    assert all(is_free(other, name) for name in names)


def test_an_exception_and_an_early_release_end_all_holds(here, other, names):
    with pytest.raises(KeyError), here.locks(*names) as holds:  # noqa: PT012
        holds[names[0]].release()
        assert is_free(other, names[0])
        holds["absent"]
    assert all(is_free(other, name) for name in names)


def test_no_names_and_invalid_arguments(here, names):
    with here.locks() as holds, here.locks(timeout=0):
        assert holds == {}
    for collection in (names, set(names), iter(names)):
        with pytest.raises(TypeError, match=r"here\.locks\(\*names\)"):
            here.locks(collection)
    with pytest.raises(TypeError, match="must be a str"):
        here.locks(names[0], 5)
    with pytest.raises(ValueError, match="timeout"):
        here.locks(*names, timeout=-2)
    for arguments, keywords in [((names[0], ""), {}), (("election:e",), {}), (names, {"metric_label": ""})]:
        with pytest.raises(coord.ConfigurationError):
            here.locks(*arguments, **keywords)


def test_waiting_for_an_enclosing_block_raises(here, other, names):
    a, b, _ = names
    with here.locks(b):
        with pytest.raises(coord.AlreadyHeld), here.locks(a, b):
            pytest.fail("the block ran")
        with pytest.raises(coord.AlreadyHeld), here.lock(b):
            pytest.fail("the block ran")
        assert is_free(other, a)


def test_threads_share_one_result_and_opposite_orders_do_not_deadlock(here, other, names):
    shared, inside = here.locks(*names), threading.Lock()

    def work(locks):
        for _ in range(3):
            with ExitStack() as stack:
                stack.enter_context(locks)
                assert inside.acquire(blocking=False)
                inside.release()

    for worker in [in_thread(lambda one=one: work(one)) for one in (shared, shared, other.locks(*names[::-1]))]:
        worker.result(MAX_WAIT)


def test_a_lost_session_raises_at_the_end_of_the_block(here, names, lose_session):
    with pytest.raises(coord.LockLost), here.locks(*names) as holds:  # noqa: PT012
        lose_session(here)
        assert all(hold.lost.wait(MAX_WAIT) for hold in holds.values())
