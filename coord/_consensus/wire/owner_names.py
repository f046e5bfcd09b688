"""Converts session owner strings to the names that users see."""

from __future__ import annotations


def shown(owner: str) -> str:
    """Return a member's or client's name, without the "~" suffix that distinguishes clients of the same name."""
    return owner.partition("~")[0]
