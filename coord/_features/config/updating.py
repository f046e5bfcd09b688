"""Calls the function of an `update`, of a key or of a register."""

from collections.abc import Callable
from copy import copy
from typing import Any

from coord._features.usage.callbacks import check_result
from coord._platform.interrupts import ignoring


class NoTtl:
    """The type of the default of `update(ttl=...)`, which must differ from None."""

    def __repr__(self) -> str:
        return "..."


NO_TTL = NoTtl()


def own_copy(default: Any) -> Any:
    """Return a default that an update's function may change. Other objects keep their identity, as sentinels must."""
    if isinstance(default, list | dict):
        with ignoring(Exception):  # an immutable subclass needs no copy, and may refuse one with any error
            copied: Any = copy(default)
            for place, value in default.items() if isinstance(default, dict) else enumerate(default):
                if isinstance(value, list | dict):
                    copied[place] = own_copy(value)
            return copied
    return default


def call_update[T](fn: Callable[[Any], T], value: object, key: str) -> T:
    """Return `fn(value)`. Raises TypeError if `fn` changes a list or dict in place, and returns something else."""
    before = _contents(value)
    result = check_result(fn(value), "update")
    is_same_kind = isinstance(result, dict if isinstance(value, dict) else list | tuple)
    if not is_same_kind and _contents(value) != before:
        returned = None if result is None else f"a value of type {type(result).__name__}"
        raise TypeError(
            f"The function that updates {key!r} changed its argument in place, but returned {returned}. Nothing was "
            "written. Return the new value, as in `lambda items: [*items, item]`."
        )
    return result


def _contents(value: object) -> str | None:
    """Return a text that changes with the contents of a list or dict, or None for other values."""
    if isinstance(value, list | dict):
        with ignoring(Exception):  # a default can contain any object
            return repr(value)
    return None
