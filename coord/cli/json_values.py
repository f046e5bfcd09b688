"""Converts values to JSON and back without loss.

JSON has no bytes, so they are written as `{"$bytes": "BASE64"}`. A dict that looks like this marker gets one more `$`
in front of its key, and loses it again when it is read.
"""

from __future__ import annotations

import base64
import json
import re
from typing import Any

_BYTES = "$bytes"
_MARKER = re.compile(r"\$+bytes")


def to_json(value: object, *, ascii_only: bool = False) -> str:
    """Return `value` as one line of JSON. Characters that are not printable are written as JSON escapes."""
    text = json.dumps(_mark(value), ensure_ascii=ascii_only)
    if text.isprintable():
        return text
    return "".join(letter if letter.isprintable() else json.dumps(letter)[1:-1] for letter in text)


def from_json(text: str) -> Any:
    """Parse the output of `to_json`, or any other JSON. Raises ValueError if it is invalid."""
    try:
        return json.loads(text, object_hook=_unmark)
    except RecursionError:
        raise ValueError("the value is nested too deeply") from None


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
