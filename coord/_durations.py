"""Converts the `timedelta` arguments of the public API. All code behind the API uses seconds."""

from __future__ import annotations

from datetime import timedelta
from typing import TypeVar, overload

from coord.errors import ConfigurationError

T = TypeVar("T")


@overload
def in_seconds(value: float | timedelta, name: str = ...) -> float: ...
@overload
def in_seconds(value: T | timedelta, name: str = ...) -> T | float: ...
def in_seconds(value: object, name: str = "timeout") -> object:
    """Return a timedelta as seconds, and any other value unchanged, for the caller to validate.

    Raises ConfigurationError for a negative timedelta. It usually means that a deadline has passed, so it must not
    become the timeout -1, which waits forever.
    """
    if not isinstance(value, timedelta):
        return value
    if (seconds := value.total_seconds()) < 0:
        raise ConfigurationError(
            f"{name} is a negative timedelta ({seconds:g} s). Pass a duration that is not negative."
        )
    return seconds
