"""Re-entrant locks, and locks that a transaction keeps. real/contrib/test_django_plugin.py tests the transactions."""

from collections.abc import Iterator
from types import SimpleNamespace

import pytest

import coord
from coord._features.calls.caller import caller_of
from coord._features.locks.app_transactions import APP_TRANSACTIONS
from coord._features.locks.reentry import Keeper
from coord.testing import Group

pytestmark = pytest.mark.quick


@pytest.fixture
def group() -> Iterator[Group]:
    """Return a group whose member "a" is inside a transaction."""
    with Group(virtual=True, seed=11) as group:
        group.leader()
        keepers = [Keeper()]
        transactions = SimpleNamespace(may_be_open=lambda: True, keepers=lambda: keepers, warn_of_release=id)
        APP_TRANSACTIONS.set(caller_of(group["a"]), transactions)
        yield group


def outlast_lease(group: Group, hold: coord.Hold) -> None:
    group.partition(*group.names)
    group.wait_until(lambda: not hold.held())


@pytest.mark.parametrize("ttls", [(1, None), (None, 1), (1, 60), (60, 1), (1, None, 1)])
def test_the_longest_ttl_applies(group: Group, ttls: tuple[float | None, ...]) -> None:
    for ttl in ttls:
        with group["a"].lock("lock", ttl=ttl) as hold:
            if ttl is not None:
                hold.renew()
    assert group["b"].lock("lock").acquire(timeout=30) is None
    assert hold.held()


@pytest.mark.parametrize("is_kept", [False, True])
def test_a_block_that_ends_without_a_lease_raises(group: Group, is_kept: bool) -> None:
    lock = group["a"].lock("lock")
    if is_kept:
        lock.acquire().release()
    with pytest.raises(coord.LockLost), lock as hold:
        outlast_lease(group, hold)


def test_an_inner_block_keeps_a_reentrant_lock_for_the_transaction(group: Group) -> None:
    lock = group["a"].lock("lock", reentrant=True)
    with group["a"].lock("lock", reentrant=True, until_commit=False) as hold, lock:
        pass
    with pytest.raises(coord.NotHeld):
        lock.release()
    with group["a"].lock("lock") as plain, pytest.raises(coord.AlreadyHeld):
        lock.acquire()
    with lock as outer, lock as inner:
        assert hold is plain is outer is inner
    assert group["b"].lock("lock").acquire(timeout=30) is None
    APP_TRANSACTIONS.get(caller_of(group["a"])).keepers()[0].end()
    assert not hold.held() and group["b"].lock("lock").acquire(blocking=False)


def test_entering_a_reentrant_lock_does_not_renew_its_ttl(group: Group) -> None:
    here = group["b"]
    hold = here.lock("lock", reentrant=True, ttl=5).acquire()
    group.run(3)
    for ttl in None, 5, 60:
        with here.lock("lock", reentrant=True, ttl=ttl):
            assert hold.remaining() < 2
    group.run(2)
    with pytest.raises(coord.LockLost, match=r"ttl ran out.*release\(\) once for each acquire"):
        here.lock("lock", reentrant=True).acquire()


def test_a_reentrant_lock_can_be_entered_again_when_its_lease_has_recovered(group: Group) -> None:
    lock = group["b"].lock("lock", reentrant=True)
    with lock as hold:
        with pytest.raises(coord.LockLost), lock:
            outlast_lease(group, hold)
        with pytest.raises(coord.LockLost):
            lock.acquire()
        group.heal()
        group.wait_until(hold.held)
        assert lock.acquire().release() is None and hold.held()
    assert group["c"].lock("lock").acquire(blocking=False)


def test_a_lock_is_kept_if_its_lease_recovers_at_the_end_of_the_block(group: Group) -> None:
    with group["a"].lock("lock") as hold:
        outlast_lease(group, hold)
        group.heal()
    assert group["b"].lock("lock").acquire(timeout=30) is None
    assert hold.held()
