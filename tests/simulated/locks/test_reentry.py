"""Locks that a transaction of the application keeps. real/contrib/test_django_plugin.py tests the transactions."""

from __future__ import annotations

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


def test_a_lock_is_kept_if_its_lease_recovers_at_the_end_of_the_block(group: Group) -> None:
    with group["a"].lock("lock") as hold:
        outlast_lease(group, hold)
        group.heal()
    assert group["b"].lock("lock").acquire(timeout=30) is None
    assert hold.held()
