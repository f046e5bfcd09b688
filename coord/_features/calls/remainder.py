"""The timeout of one step of a call that has several steps."""

from __future__ import annotations


class Remainder(float):
    """The seconds that are left of a call's timeout. The error after a timeout names the whole of it instead."""

    __slots__ = ("whole",)
    #: The timeout that the application passed. None stands for `default_timeout`.
    whole: float | None


def remainder(seconds: float, timeout: float | None) -> Remainder:
    """Return `seconds`, or 0 if they are negative, as the rest of `timeout`."""
    left = Remainder(max(0.0, seconds))
    left.whole = timeout.whole if isinstance(timeout, Remainder) else timeout
    return left
