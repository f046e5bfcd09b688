"""Encodes and decodes the values in the config map.

A value is None, bool, int, float, str, bytes, or a list or dict (with str keys) of values. Every value must round-trip
exactly, so subclasses (an IntEnum would be read back as an int) and tuples (read back as lists) are rejected. So are
NaN and the infinities, which are not portable; NaN also does not equal itself. The state machine treats values as
opaque bytes.
"""

import math
from array import array
from typing import Any

import msgpack
from msgpack import unpackb

from coord.errors import QuotaExceeded, UnstorableValue

#: Items are `Any`, because type checkers would otherwise reject valid values such as a `dict[str, list[int]]`.
Value = None | bool | int | float | str | bytes | list[Any] | dict[str, Any]

#: How deep lists and dicts may nest. A list of plain values has depth 1.
DEPTH_MAX = 64
INTEGER_MIN, INTEGER_MAX = -(1 << 63), (1 << 64) - 1
#: Twice the highest `max_value_bytes`. A smaller value is encoded, and then checked against the limit that applies.
_ENCODED_BYTES_MAX = 2 << 20

#: A pool of idle packers, and the size of their buffers.
_packers: list[Any] = []
_PACKER_BYTES = 4096

#: The hashes of encoded values that have passed the check, which takes many times as long as decoding. A hash selects
#: its slot. The table keeps no value alive, and each caller still gets a new object.
_SLOT_MASK = 4095
_checked = array("q", bytes(8 * (_SLOT_MASK + 1)))
#: Every decoded value of these types is valid, as is every str.
_ALWAYS_VALID = frozenset({bytes, int, bool, type(None)})

_ADVICE: dict[type, str] = {
    tuple: "cannot be stored because it would be read back as a list. Use a list.",
    set: "cannot be stored. Use a sorted list.",
    frozenset: "cannot be stored. Use a sorted list.",
    bytearray: "cannot be stored because it would be read back as bytes. Use bytes.",
    memoryview: "cannot be stored because it would be read back as bytes. Use bytes.",
}
_BUILTIN_ADVICE = "cannot be stored. Use None, bool, int, float, str, bytes, list or dict."


class _InvalidItem(Exception):
    """An item of a value cannot be stored. The message gives the reason."""

    #: The subscripts that lead to the item.
    path = ""


def encode_value(value: Value, path: str = "value", limit: int = _ENCODED_BYTES_MAX) -> bytes:
    """Encode `value` for a command. Raises UnstorableValue if the value cannot be stored.

    path: the name used for the value in the error message.
    limit: bounds the time and memory that encoding takes. A value with more items and characters than this raises
        QuotaExceeded. Each of them takes at least one byte, so the result may be longer than `limit`.
    """
    if (type(value) is str or type(value) is bytes) and len(value) <= limit:  # the common case, with no nested values
        try:
            return pack(value)
        except UnicodeEncodeError:
            pass
    try:
        room = _check(value, 0, limit)
    except _InvalidItem as error:
        raise UnstorableValue(f"{path}{error.path}: {error}") from None
    if room < 0:
        raise QuotaExceeded(
            f"{path} has more than {limit} bytes, which exceeds every limit on values, including max_value_bytes. "
            "Nothing was changed. Keep the data elsewhere, and store a reference to it."
        )
    return pack(value)


def decode_value(data: bytes) -> Value:
    """Decode the output of `encode_value` into a new object. Raises UnstorableValue if `data` is invalid."""
    try:
        value: Value = unpackb(data)
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise UnstorableValue(f"Cannot decode the stored value: {error}") from error
    if type(value) is str or type(value) in _ALWAYS_VALID:
        return value
    digest = hash(data)
    if _checked[digest & _SLOT_MASK] == digest:
        return value
    try:
        _check(value, 0, len(data))
    except _InvalidItem as error:
        raise UnstorableValue(f"Cannot decode the stored value: {error}") from None
    _checked[digest & _SLOT_MASK] = digest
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


def _check(value: Any, depth: int, room: int) -> int:
    """Return `room` minus the number of items and characters in `value`. Raises _InvalidItem if it cannot be stored.

    The check stops as soon as the result is negative.
    """
    kind = type(value)
    if value is None or kind is bool:
        return room
    if kind is bytes:
        return room - len(value)
    if kind is str:
        room -= len(value)
        if not value.isascii() and room >= 0 and (position := _find_surrogate(value)) is not None:
            raise _InvalidItem(f"str contains a lone surrogate at position {position}. Use bytes.")
        return room
    if kind is int:
        if not INTEGER_MIN <= value <= INTEGER_MAX:
            raise _InvalidItem("int does not fit in 64 bits. Use a str.")
        return room
    if kind is float:
        if not math.isfinite(value):
            raise _InvalidItem(f"float {value} cannot be stored. Use None or a str.")
        return room
    if kind is list or kind is dict:
        if depth >= DEPTH_MAX:
            raise _InvalidItem(
                f"{kind.__name__} is nested deeper than {DEPTH_MAX} levels or contains itself. Flatten it."
            )
        room -= len(value)
        return _check_list(value, depth + 1, room) if kind is list else _check_dict(value, depth + 1, room)
    raise _InvalidItem(f"{kind.__name__} {_ADVICE.get(kind, _BUILTIN_ADVICE)}")


def _check_list(items: list[object], depth: int, room: int) -> int:
    for position, item in enumerate(items):
        if room < 0:
            break
        try:
            room = _check(item, depth, room)
        except _InvalidItem as error:
            error.path = f"[{position}]{error.path}"
            raise
    return room


def _check_dict(items: dict[object, object], depth: int, room: int) -> int:
    for key, item in items.items():
        if type(key) is not str:
            raise _InvalidItem(f"dict has a key of type {type(key).__name__}. Use str keys.")
        room -= len(key)
        if room < 0:
            break
        if not key.isascii() and _find_surrogate(key) is not None:
            raise _InvalidItem(f"dict key {_quoted(key)} contains a lone surrogate. Use valid Unicode keys.")
        try:
            room = _check(item, depth, room)
        except _InvalidItem as error:
            error.path = f"[{_quoted(key)}]{error.path}"
            raise
    return room


def _find_surrogate(text: str) -> int | None:
    """Return the position of the first lone surrogate in `text`, or None."""
    try:
        text.encode()
    except UnicodeEncodeError as error:
        return error.start
    return None


def _quoted(key: str) -> str:
    """Return `key` in double quotes, with unprintable characters escaped."""
    text = key.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{text}"' if text.isprintable() else f'"{text.encode("unicode_escape").decode()}"'
