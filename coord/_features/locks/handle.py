"""The view of a `Lock` for the modules that `Lock` itself imports."""

from typing import Protocol


class Handle(Protocol):
    """The options that decide which holders a handle must wait for."""

    name: str
    shared: bool
    permits: int
