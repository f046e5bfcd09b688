"""Reports a change in a private name of another library."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any


@contextmanager
def relies_on(name: str, user: Any) -> Iterator[None]:
    """Turn any failure in the block into a message with the private `name` and the function or class that uses it."""
    try:
        yield
    except Exception as error:
        raise AssertionError(
            f"The private {name} has changed ({error!r}). Update {user.__module__}.{user.__qualname__}."
        ) from error
