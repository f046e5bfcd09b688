"""Builds the error that redirects callers from a closed group to its new address."""

from __future__ import annotations

from coord.errors import Moved


def moved(to: str) -> Moved:
    return Moved(
        f"The group is moving or has moved to {to}. Nothing was changed. Restart this process with that address, for "
        "example in COORD_ENDPOINTS.",
        to=to,
    )
