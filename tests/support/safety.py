"""What may never be, however busy the machine is, for tests that have no judge of their own.

A test that finds it gets no second chance (`second_chance`).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any


def never(found: object, what: str) -> None:
    """`what` says what is wrong if `found` is true."""
    assert not found, what


def check_states(statuses: Iterable[Mapping[str, Any]]) -> None:
    """Members that have applied the same have the same state. Each status has `applied_index` and `state_hash`."""
    hashes: dict[int, str] = {}
    for status in statuses:
        index, own = status["applied_index"], status["state_hash"]
        assert hashes.setdefault(index, own) == own, f"states differ at {index}: {own}, else {hashes[index]}"
