"""Converts values to JSON and back without loss.

JSON has no bytes, so they are written as `{"$bytes": "BASE64"}`. A dict that looks like this marker gets one more `$`
in front of its key, and loses it again when it is read.
"""

import base64
import json
import re
from typing import Any

_BYTES = "$bytes"
_MARKER = re.compile(r"\$+bytes")


def to_json(value: object, *, ascii_only: bool = False, indent: int | None = None) -> str:
    """Return `value` as JSON, on one line unless `indent` is set. Characters that are not printable are escaped."""
    text = json.dumps(_mark(value), ensure_ascii=ascii_only, indent=indent)
    if text.replace("\n", "").isprintable():
        return text
    return "".join(letter if letter.isprintable() or letter == "\n" else json.dumps(letter)[1:-1] for letter in text)


def from_json(text: str | bytes) -> Any:
    """Parse the output of `to_json`, or any other JSON. Raises ValueError if it is invalid.

    Bytes may be in UTF-8, UTF-16 or UTF-32.
    """
    try:
        return json.loads(text, object_hook=_unmark)
    except UnicodeDecodeError:
        raise ValueError("the text is not UTF-8, and must be converted to it") from None
    except RecursionError:
        raise ValueError("the value is nested too deeply") from None


def read_value(text: str, start: int) -> tuple[Any, int]:
    """Return the value at `start`, and the position after it. Like `from_json`, but also reject duplicate keys."""
    try:
        return _STRICT.raw_decode(text, start)
    except RecursionError:
        raise ValueError("the value is nested too deeply") from None


def type_name(value: object) -> str:
    return "None" if value is None else type(value).__name__


def _unmark_unique(pairs: list[tuple[str, Any]]) -> object:
    value = {}
    for key, item in pairs:
        if key in value:
            raise ValueError(f"the dict key {key!r:.200} appears twice")
        value[key] = item
    return _unmark(value)


_STRICT = json.JSONDecoder(object_pairs_hook=_unmark_unique)


def _mark(value: object) -> object:
    if isinstance(value, bytes):
        return {_BYTES: base64.b64encode(value).decode()}
    if isinstance(value, list | tuple):
        return [_mark(item) for item in value]
    if isinstance(value, dict):
        if key := _marker_key(value):
            return {f"${key}": value[key]}
        return {key: _mark(item) for key, item in value.items()}
    return value


def _unmark(value: dict[str, Any]) -> object:
    key = _marker_key(value)
    if key is None:
        return value
    if key != _BYTES:
        return {key[1:]: value[key]}
    try:
        return base64.b64decode(value[key], validate=True)
    except ValueError:
        raise ValueError(
            f'"{_BYTES}" must be a base64 string (to use it as a literal dict key, write "${_BYTES}")'
        ) from None


def _marker_key(value: dict[Any, Any]) -> str | None:
    """Return the only key of `value` if it is a `$bytes` marker or an escaped marker. Otherwise return None."""
    if len(value) != 1:
        return None
    ((key, item),) = value.items()
    return key if isinstance(key, str) and isinstance(item, str) and _MARKER.fullmatch(key) else None
