"""Converts the `timedelta` arguments of the public API to seconds, and divides a timeout among the steps of a call.

A call with several steps calls `deadline_after`, and gives each step the `time_left`. The error of any step then names
the caller's whole wait.
"""

from datetime import timedelta
from typing import overload

from coord.errors import ConfigurationError


@overload
def in_seconds(value: float | timedelta, name: str = ...) -> float: ...
@overload
def in_seconds[T](value: T | timedelta, name: str = ...) -> T | float: ...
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


class Remainder(float):
    """The seconds that are left of a timeout. A format such as `f"{timeout:g}"` shows the whole timeout instead."""

    __slots__ = ("whole",)
    whole: float

    def __format__(self, spec: str) -> str:
        return format(self.whole, spec)


class Deadline(float):
    """The time at which a timeout of `whole` seconds ends."""

    __slots__ = ("whole",)
    whole: float


def whole_wait(timeout: float) -> float:
    """Return the timeout that the application has passed, if `timeout` is only its remainder."""
    return timeout.whole if type(timeout) is Remainder else timeout


def remainder(seconds: float, timeout: float) -> float:
    """Return `seconds`, or 0 if that is negative, as the part of `timeout` that is left."""
    left = Remainder(max(0.0, seconds))
    left.whole = whole_wait(timeout)
    return left


def deadline_after(now: float, timeout: float) -> float:
    """Return `now + timeout`, for `time_left`."""
    deadline = Deadline(now + timeout)
    deadline.whole = whole_wait(timeout)
    return deadline


def time_left(deadline: float, now: float, *, at_least: float = 0.0) -> float:
    """Return the timeout for the next step of a call."""
    seconds = max(at_least, deadline - now)
    return remainder(seconds, deadline.whole) if type(deadline) is Deadline else seconds
