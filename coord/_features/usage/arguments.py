"""Argument checks shared by several handles and commands. This module has very few imports."""

import re
from datetime import timedelta

from coord._durations import in_seconds
from coord._text.strings import plain
from coord.errors import ConfigurationError

FOREVER = float("inf")
#: The maximum size of the name of a job, counter, party or barrier, in UTF-8 bytes.
NAME_BYTES_MAX = 200
_ADDRESS = re.compile(r"<\S.* at 0x[0-9a-fA-F]+[>;]")


class _AddressError(ConfigurationError, TypeError):
    """An object was formatted into a name. Commands report it like any other invalid name."""


def check_blocking(lock: str, blocking: object) -> None:
    """Raise TypeError if `acquire` has been passed a timeout as `blocking`, with which it would wait forever."""
    if blocking and (blocking != 1 or isinstance(blocking, float)):
        raise TypeError(
            f"acquire({blocking!r}) is invalid, because its first parameter is `blocking`. Lock {lock!r} was not "
            f"requested. Pass timeout={blocking!r}."
        )


def check_name(name: object, kind: str, max_bytes: int, *, is_stored: bool = False) -> str:
    """Return `name` as a plain str. Raises TypeError or ConfigurationError if it is invalid, empty or too long.

    is_stored: the name selects existing data for removal, so it may contain an object's address.
    """
    if not isinstance(name, str):
        raise TypeError(f"the {kind} name must be a str, not {type(name).__name__}")
    if type(name) is not str:
        name = plain(name)
    try:
        length = len(name.encode())
    except UnicodeEncodeError as error:
        raise ConfigurationError(
            f"The {kind} name is invalid Unicode. It contains a lone surrogate at index {error.start}."
        ) from error
    if not 0 < length <= max_bytes:
        raise ConfigurationError(
            f"The {kind} name has {length} bytes in UTF-8, but it must have 1 to {max_bytes} bytes."
        )
    if " at 0x" in name and not is_stored:
        check_address(name, f"{kind} name")
    return name


def check_address(name: str, what: str) -> None:
    """Raise TypeError if `name` contains the default representation of an object."""
    if _ADDRESS.search(name):
        raise _AddressError(
            f"The {what} {name!r} contains an object's address, so it would differ for each object and process, and "
            'exclude nothing. Use a stable value, as in f"account/{account.id}".'
        )


def check_number(name: str, value: object, low: int, high: int) -> None:
    if not isinstance(value, int) or isinstance(value, bool) or not low <= value <= high:
        raise ConfigurationError(f"{name}={value!r} is invalid. Pass an integer from {low} to {high}.")


def check_ttl(ttl: float | timedelta | None) -> float | None:
    """Validate the TTL of a lock or leadership, and return it in seconds."""
    if ttl is None:
        return None
    ttl = in_seconds(ttl, "ttl")
    if not isinstance(ttl, int | float) or isinstance(ttl, bool) or not 0.1 <= ttl < 1e9:
        raise ConfigurationError(
            f"ttl={ttl!r} is invalid. Pass None, or a number of seconds that is at least 0.1 and less than a billion."
        )
    return ttl


def timeout_seconds(timeout: float | timedelta | None, default: float) -> float:
    """Validate a timeout and return it in seconds: infinity for -1, and `default` for None."""
    if timeout is None:
        return default
    if type(timeout) is int and timeout == -1:
        return FOREVER
    timeout = in_seconds(timeout)
    if not isinstance(timeout, int | float) or isinstance(timeout, bool) or not (timeout >= 0 or timeout == -1):
        raise ValueError(
            f"timeout={timeout!r} is invalid. Pass a non-negative number of seconds, -1 to wait forever, or None for "
            "the default."
        )
    return FOREVER if timeout == -1 else timeout
