"""Tracks whether `coord move` has closed the group, and has the messages that redirect callers to its new address."""

from collections.abc import Callable

from coord.errors import Moved

_REMEDY = "Use that address, with its credentials, for example in COORD_ENDPOINTS."


class Closure:
    """Whether this process knows that its group is closed. Only the loop's thread may use this class."""

    def __init__(self) -> None:
        self.is_closed = False
        #: Called after each change, in the middle of a loop iteration, so they must only schedule their work.
        self.watchers: list[Callable[[], None]] = []

    def record(self, *, is_closed: bool) -> None:
        if is_closed != self.is_closed:
            self.is_closed = is_closed
            for watcher in self.watchers:
                watcher()


def moved(to: str) -> Moved:
    return Moved(f"The group is moving or has moved to {to}. Nothing was changed. {_REMEDY}", to=to)


def closed_warning(to: str) -> str:
    """Return the warning for a process that starts to use a closed group."""
    return f"The group is moving or has moved to {to}. Its data here is outdated, and it runs no jobs. {_REMEDY}"
