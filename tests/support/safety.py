"""Safety assertions for tests without a checker of their own. They must hold however busy the machine is."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any


def never(found: object, what: str) -> None:
    """Fail with the message `what` if `found` is true."""
    assert not found, what


def check_states(statuses: Iterable[Mapping[str, Any]]) -> None:
    """Assert that statuses with the same `applied_index` have the same `state_hash`."""
    hashes: dict[int, str] = {}
    for status in statuses:
        index, own = status["applied_index"], status["state_hash"]
        assert hashes.setdefault(index, own) == own, f"states differ at {index}: {own}, else {hashes[index]}"
