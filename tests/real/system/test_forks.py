"""Locks that must be free in a forked child, and threads that fork at the same time."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from coord.system import forks


def test_a_fork_gives_back_only_what_it_took(monkeypatch: pytest.MonkeyPatch) -> None:
    """What another thread's fork has taken stays locked until that is done."""
    monkeypatch.setattr(forks, "_LOCK_WAIT_SECONDS", 0.01)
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


def test_nobody_is_kept_alive_by_being_remembered() -> None:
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
