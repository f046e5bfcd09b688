"""The messages that redirect callers from a closed group to its new address."""

from coord.errors import Moved

_REMEDY = "Use that address, with its credentials, for example in COORD_ENDPOINTS."


def moved(to: str) -> Moved:
    return Moved(f"The group is moving or has moved to {to}. Nothing was changed. {_REMEDY}", to=to)


def closed_warning(to: str) -> str:
    """Return the warning for a process that starts to use a closed group."""
    return f"The group is moving or has moved to {to}. Its data here is outdated, and it runs no jobs. {_REMEDY}"
