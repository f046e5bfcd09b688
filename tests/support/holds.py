"""Helpers for lock tests, in virtual time and with real threads."""

from typing import Any

import coord
from coord._features.locks.hold import Hold
from support.waiting import MAX_WAIT


def take(node: coord.Node, name: str = "lock", timeout: float = MAX_WAIT, **options: Any) -> Hold:
    hold = node.lock(name, **options).acquire(timeout=timeout)
    assert hold is not None, f"{node.name} was not granted {name!r} in {timeout:g} s"
    return hold


def idle(node: coord.Node, name: str = "lock") -> bool:
    """Return whether the lock has no holder, waiter or lock-delay, and this member has no pending request."""
    info = node.lock(name).describe()
    return (info.permits, info.why, len(node._caller.running_loop().engine.requests)) == (0, "", 0)
