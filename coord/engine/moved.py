"""The error with which a closed group tells its callers where to go."""

from __future__ import annotations

from coord.errors import Moved


def moved(to: str) -> Moved:
    return Moved(f"the group is closed for its move to {to}; nothing was changed; connect to that address", to=to)
