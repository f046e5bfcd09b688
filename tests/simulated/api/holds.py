"""What tests of locks do all the time, in virtual time as in real threads."""

from __future__ import annotations

from typing import Any

import coord
from coord.api.lock import Hold
from support.waiting import MAX_WAIT


def take(node: coord.Node, name: str = "lock", timeout: float = MAX_WAIT, **options: Any) -> Hold:
    hold = node.lock(name, **options).acquire(timeout=timeout)
    assert hold is not None, f"{node.name} was not granted {name!r} in {timeout:g} s"
    return hold


def idle(node: coord.Node, name: str = "lock") -> bool:
    """Nobody has it, wants it, or keeps it back, and this member has nothing on its way."""
    info = node.lock(name).describe()
    return (info.permits, info.why, len(node._caller.running_loop().engine.requests)) == (0, "", 0)
