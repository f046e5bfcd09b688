"""Locks that must be free in a forked child, and threads that fork at the same time."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from coord._platform import forks


def test_a_fork_releases_only_the_locks_that_it_acquired(monkeypatch: pytest.MonkeyPatch) -> None:
    """A lock that another thread's fork has acquired stays locked until that fork is done."""
    monkeypatch.setattr(forks, "_LOCK_WAIT_SECONDS", 0.01)
    forks.install_hooks()
    guard = forks.ForkGuard()

    def fork_meanwhile() -> None:
        forks._before_fork()
        forks._after_fork_in_parent()

    forks._before_fork()
    try:
        with ThreadPoolExecutor(1) as other:
            other.submit(fork_meanwhile).result()
            assert not other.submit(guard.lock.acquire, blocking=False).result()
    finally:
        forks._after_fork_in_parent()
    with ThreadPoolExecutor(1) as other:
        assert other.submit(guard.lock.acquire, blocking=False).result()


def test_the_registry_keeps_no_object_alive() -> None:
    living: forks.WeakOrderedSet[forks.ForkGuard] = forks.WeakOrderedSet()
    one, other = forks.ForkGuard(), forks.ForkGuard()
    living.add(one)
    living.add(one)
    living.add(other)
    assert set(living.all()) == {one, other}
    del other
    assert living.all() == [one]
    living.discard(one)
    assert not living.all()
