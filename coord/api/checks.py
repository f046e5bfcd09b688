"""Checks of arguments that several handles and commands have in common. They load next to nothing."""

from __future__ import annotations

from coord.errors import ConfigurationError
from coord.system.texts import plain

FOR_EVER = float("inf")
#: Bytes in UTF-8 that the name of a job, a counter, a party or a barrier may have.
NAME_BYTES_MAX = 200


def check_name(name: object, kind: str, most: int) -> str:
    """Return `name` as a plain str. TypeError or ConfigurationError unless it is a str of 1 to `most` UTF-8 bytes."""
    if not isinstance(name, str):
        raise TypeError(f"the name of a {kind} is a str, not {type(name).__name__}")
    name = plain(name)
    try:
        length = len(name.encode())
    except UnicodeEncodeError as error:
        raise ConfigurationError(f"{kind} name has a lone surrogate at {error.start}; it has no UTF-8") from error
    if not 0 < length <= most:
        raise ConfigurationError(f"{kind} name of {length} bytes in UTF-8; it must have 1 to {most}")
    return name


def check_number(name: str, value: object, low: int, high: int) -> None:
    if not isinstance(value, int) or isinstance(value, bool) or not low <= value <= high:
        raise ConfigurationError(f"{name}={value!r}: expected a whole number from {low} to {high}")


def check_ttl(ttl: object) -> None:
    """Of a lock or a leadership."""
    if ttl is not None and (not isinstance(ttl, int | float) or isinstance(ttl, bool) or not 0.1 <= ttl < 1e9):
        raise ConfigurationError(f"ttl={ttl!r}: expected seconds, at least 0.1 and less than a billion, or None")


def patience(timeout: object, default: float) -> float:
    """The timeout in seconds: infinite for -1, `default` for None."""
    if timeout is None:
        return default
    if not isinstance(timeout, int | float) or isinstance(timeout, bool) or not (timeout >= 0 or timeout == -1):
        raise ValueError(f"timeout={timeout!r}: expected seconds, 0 or more, -1 for ever, or None for the default")
    return FOR_EVER if timeout == -1 else timeout
