"""Locks with `reentrant=True`. On the async entry points, each thread of a test stands for one task."""

from contextlib import ExitStack

import pytest

import coord
from real.conformance.holds import enqueue, idle, in_thread, take
from support.waiting import MAX_WAIT, until


@pytest.fixture
def name(prefix):
    return prefix + "lock"


@pytest.fixture
def lock(here, name):
    return here.lock(name, reentrant=True)


def is_free(here, name):
    return not here.lock(name).locked()


@pytest.mark.smoke
@pytest.mark.parametrize("options", [{}, {"cached": True}])
def test_the_owner_gets_the_same_hold_until_its_last_release(here, name, options):
    lock, second = (here.lock(name, reentrant=True, **options) for _ in range(2))

    @here.locked(name, reentrant=True, on_busy="raise", **options)
    def descend(depth, hold):
        return [hold, *(descend(depth - 1) if depth else [])]

    with lock as hold:
        token = hold.token
        with lock as inner, second as other:
            assert [inner, other, second.acquire(blocking=False), *descend(2)] == [hold] * 6
        lock.release()
        assert hold.token == token and second.acquire(timeout=0) is hold
    assert hold.token == token and here.lock(name).acquire(blocking=False) is None
    second.release()
    assert not hold.held()
    with pytest.raises(coord.NotHeld, match="once for each acquisition"):
        lock.release()
    assert len(set(descend(1)) - {hold}) == 1
    take(here, name).release()


def test_an_exception_ends_only_the_inner_use(here, name, lock):
    @here.locked(name, reentrant=True)
    def fail():
        raise KeyError

    with lock as hold:
        with pytest.raises(KeyError), lock:
            fail()
        with pytest.raises(KeyError), lock.acquire():
            fail()
        assert hold.held()
    assert not hold.held() and is_free(here, name)


def test_blocks_and_calls_count_alike_in_any_order(here, name, lock):
    hold = lock.acquire()
    with lock:
        lock.release()
        assert hold.held()
    assert not hold.held()
    with lock as first:
        lock.release()
        second = lock.acquire()
        assert second.held() and not first.held()
    assert not second.held()
    with ExitStack() as outer:
        with ExitStack() as inner:
            hold = inner.enter_context(lock)
            outer.enter_context(lock)
            lock.acquire()
            outer.push(lock)
        assert hold.held()
    assert not hold.held()
    for _ in range(3):
        hold = lock.__enter__()
    for _ in range(3):
        assert hold.held()
        lock.__exit__(None, None, None)
    assert is_free(here, name)


def test_another_thread_or_task_is_not_the_owner(here, name, lock):
    with lock as hold:
        assert in_thread(lock.acquire, blocking=False).result(MAX_WAIT) is None
        with pytest.raises(coord.NotHeld, match="this task or thread does not hold it"):
            in_thread(lock.release).result(MAX_WAIT)
        waiter, token = enqueue(lock), hold.token
        with lock:  # the owner does not queue behind the waiter
            assert not waiter.done()
    assert waiter.result(MAX_WAIT).token > token
    with pytest.raises(coord.NotHeld):
        lock.release()
    waiter.result().release()
    assert is_free(here, name)


def test_a_plain_handle_and_a_reentrant_one_exclude_each_other(here, name, lock):
    for outer, inner in (lock, here.lock(name)), (here.lock(name), lock):
        with outer as hold:
            assert inner.acquire(blocking=False) is None
            with pytest.raises(coord.AlreadyHeld, match="every use passes reentrant=True"), inner:
                pytest.fail("entered twice")
            assert hold.held()
    until(lambda: idle(here, name))


def test_a_lost_hold_cannot_be_entered_until_its_owner_has_left_it(here, name, lose_session):
    lock = here.lock(name, reentrant=True, fenced=True)
    hold, token = lock.acquire(), lock.acquire().token
    lose_session(here)
    in_thread(lambda: lock.acquire().release()).result(MAX_WAIT)
    for _ in range(2):
        with pytest.raises(coord.LockLost), lock:
            pytest.fail("entered a lost hold")
        with pytest.raises(coord.LockLost):
            lock.acquire(blocking=False)
        with pytest.raises(coord.NotHeld, match="it was lost"):
            lock.release()
    with lock as later:
        assert later is not hold and later.token > token


@pytest.mark.not_on("aio")  # a task is cancelled up to its outermost block; see `real/locks/test_reentrant.py`
def test_each_block_of_a_lost_hold_raises(here, name, lose_session):
    lock = here.lock(name, reentrant=True, fenced=True)
    with pytest.raises(coord.LockLost), lock, pytest.raises(coord.LockLost), lock as hold:
        lose_session(here)
    with lock as later:
        assert later is not hold


@pytest.mark.only_on("fork", "postgres-fork")
def test_a_forked_child_is_not_the_owner(name, lock, fork):
    hold = lock.acquire()
    fork()
    assert lock.acquire(blocking=False) is None and not hold.held()
    with pytest.raises(coord.NotHeld):
        lock.release()


def test_a_reentrant_lock_is_always_exclusive(here, name, lock):
    for options in {"shared": True}, {"permits": 2}:
        for create in here.lock, here.locked:
            with pytest.raises(coord.ConfigurationError, match="reentrant=True cannot be combined"):
                create(name, reentrant=True, **options)
    with lock as hold, pytest.raises(coord.ConfigurationError, match="cannot be downgraded"):
        hold.downgrade()
