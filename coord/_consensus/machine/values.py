"""Encodes and decodes the values in the config map.

A value is None, bool, int, float, str, bytes, or a list or dict (with str keys) of values. Every value must round-trip
exactly, so subclasses (an IntEnum would be read back as an int) and tuples (read back as lists) are rejected. So are
NaN and the infinities, which are not portable; NaN also does not equal itself. The state machine treats values as
opaque bytes.
"""

from __future__ import annotations

import math
from typing import Any

import msgpack

from coord.errors import UnstorableValue

#: Items are `Any`, because type checkers would otherwise reject valid values such as a `dict[str, list[int]]`.
Value = None | bool | int | float | str | bytes | list[Any] | dict[str, Any]

#: How deep lists and dicts may nest. A list of plain values has depth 1.
DEPTH_MAX = 64
INTEGER_MIN, INTEGER_MAX = -(1 << 63), (1 << 64) - 1

#: A pool of idle packers, and the size of their buffers.
_packers: list[Any] = []
_PACKER_BYTES = 4096

_ADVICE: dict[type, str] = {
    tuple: "cannot be stored because it would be read back as a list. Use a list.",
    set: "cannot be stored. Use a sorted list.",
    frozenset: "cannot be stored. Use a sorted list.",
    bytearray: "cannot be stored because it would be read back as bytes. Use bytes.",
    memoryview: "cannot be stored because it would be read back as bytes. Use bytes.",
}
_BUILTIN_ADVICE = "cannot be stored. Use None, bool, int, float, str, bytes, list or dict."


def encode_value(value: Value, path: str = "value") -> bytes:
    """Encode `value` for a command. Raises UnstorableValue if the value cannot be stored.

    `path` is the name used for the value in the error message.
    """
    if type(value) is str or type(value) is bytes:  # the common case, with no nested values to check
        try:
            return pack(value)
        except UnicodeEncodeError:
            pass
    found = _find_problem(value, 0)
    if found is not None:
        problem, steps = found
        raise UnstorableValue(f"{path}{''.join(reversed(steps))}: {problem}")
    return pack(value)


def decode_value(data: bytes) -> Value:
    """Decode the output of `encode_value` into a new object. Raises UnstorableValue if `data` is invalid."""
    try:
        value: Value = msgpack.unpackb(data)
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise UnstorableValue(f"Cannot decode the stored value: {error}") from error
    if type(value) is str or type(value) is bytes:
        return value
    found = _find_problem(value, 0)
    if found is not None:
        raise UnstorableValue(f"Cannot decode the stored value: {found[0]}")
    return value


def pack(item: object) -> bytes:
    """Encode `item` like `msgpack.packb`, but reuse packers for speed. This is safe to call from any thread or signal
    handler."""
    try:
        packer = _packers.pop()
    except IndexError:
        packer = msgpack.Packer(buf_size=_PACKER_BYTES)
    packed: bytes = packer.pack(item)
    if len(packed) <= _PACKER_BYTES:  # otherwise it would keep its grown buffer
        _packers.append(packer)
    return packed


def _find_problem(value: object, depth: int) -> tuple[str, list[str]] | None:
    """Check whether `value` can be stored, and return None if it can.

    Otherwise, return the reason and the path to the invalid item. The path lists the innermost step first.
    """
    kind = type(value)
    if value is None or kind is bool or kind is bytes:
        return None
    if isinstance(value, str) and kind is str:
        return _find_surrogate(value)
    if isinstance(value, int) and kind is int:
        return None if INTEGER_MIN <= value <= INTEGER_MAX else ("int does not fit in 64 bits. Use a str.", [])
    if isinstance(value, float) and kind is float:
        return None if math.isfinite(value) else (f"float {value} cannot be stored. Use None or a str.", [])
    if kind is list or kind is dict:
        if depth >= DEPTH_MAX:
            return f"{kind.__name__} is nested deeper than {DEPTH_MAX} levels or contains itself. Flatten it.", []
        return _find_problem_in_list(value, depth) if isinstance(value, list) else _find_problem_in_dict(value, depth)
    return f"{kind.__name__} {_ADVICE.get(kind, _BUILTIN_ADVICE)}", []


def _find_problem_in_list(items: list[object], depth: int) -> tuple[str, list[str]] | None:
    for position, item in enumerate(items):
        found = _find_problem(item, depth + 1)
        if found is not None:
            found[1].append(f"[{position}]")
            return found
    return None


def _find_problem_in_dict(value: object, depth: int) -> tuple[str, list[str]] | None:
    assert isinstance(value, dict)
    for key, item in value.items():
        if type(key) is not str:
            return f"dict has a key of type {type(key).__name__}. Use str keys.", []
        if _find_surrogate(key) is not None:
            return f"dict key {_quoted(key)} contains a lone surrogate. Use valid Unicode keys.", []
        found = _find_problem(item, depth + 1)
        if found is not None:
            found[1].append(f"[{_quoted(key)}]")
            return found
    return None


def _find_surrogate(text: str) -> tuple[str, list[str]] | None:
    if text.isascii():
        return None
    try:
        text.encode()
    except UnicodeEncodeError as error:
        return f"str contains a lone surrogate at position {error.start}. Use bytes.", []
    return None


def _quoted(key: str) -> str:
    """Return `key` in double quotes, with unprintable characters escaped."""
    text = key.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{text}"' if text.isprintable() else f'"{text.encode("unicode_escape").decode()}"'
