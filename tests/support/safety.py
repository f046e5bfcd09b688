"""Checks that replicas have not diverged."""

from collections.abc import Iterable, Mapping
from typing import Any


def check_states(statuses: Iterable[Mapping[str, Any]]) -> None:
    """Assert that statuses with the same `applied_index` have the same `state_hash`."""
    hashes: dict[int, str] = {}
    for status in statuses:
        index, own = status["applied_index"], status["state_hash"]
        assert hashes.setdefault(index, own) == own, f"states differ at {index}: {own}, else {hashes[index]}"
