"""Lists and changes settings for the admin page.

Values and revisions travel as strings, because JavaScript rounds large integers and cannot distinguish 1 from 1.0.
"""

import json
import re
from contextlib import suppress
from typing import Any, NamedTuple

from coord._consensus.machine.commands import check_key
from coord._consensus.machine.values import Value, decode_value, encode_value
from coord._consensus.names import OWN_PREFIX
from coord._features.calls.caller import Caller
from coord._features.config.json_values import read_value, to_json, type_name
from coord._features.config.settings import Setting, is_setting, read_settings
from coord._features.config.settings_writes import write_settings
from coord.errors import Conflict

#: A read or a write waits this many seconds for the group.
_SECONDS = 4.0
_ROWS_MAX = 1000
#: The number of characters that the page gets for one value, and for all values.
_TEXT_LENGTH_MAX = 100_000
_TOTAL_LENGTH_MAX = 2_000_000
#: Characters that a text field drops or hides, or that reorder its text. `str.isprintable` would also reject ordinary
#: text: no-break spaces, the joiners inside emoji, and emoji that are newer than this Python.
_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u200b\u2028-\u202e\u2066-\u2069\ufeff]")
_EXPECTED: dict[type, str] = {
    type(None): "null",
    bool: "true or false",
    int: "a whole number, such as 1000",
    float: "a number, such as 0.25",
    str: 'text in double quotes, such as "a\\r\\n"',
    bytes: 'base64 in the form {"$bytes": "AP8="}',
    list: 'a JSON list, such as ["a", 1]',
    dict: 'a JSON object, such as {"a": 1}',
}


class Edit(NamedTuple):
    key: str
    #: The revision of the value that the user has edited.
    revision: str
    text: str


def check_editor_prefix(prefix: object) -> None:
    """Raise TypeError or ValueError unless `prefix` is None or a prefix of settings."""
    if prefix is None:
        return
    advice = 'Pass the prefix of the keys that users may edit, such as "flags/", or None.'
    if not isinstance(prefix, str):
        raise TypeError(f"settings is a {type(prefix).__name__}. {advice}")
    if not prefix or not is_setting(prefix):
        raise ValueError(f"settings={prefix!r} is empty or starts with {OWN_PREFIX!r}. {advice}")


def list_settings(caller: Caller, prefix: str) -> dict[str, Any]:
    """Return the rows of the table. Raises CoordError."""
    stored = read_settings(caller.config_as_of(True, _SECONDS), prefix)
    found = [(key, encoded, revision) for key, encoded, revision in stored if encoded is not None]
    rows = []
    room = _TOTAL_LENGTH_MAX
    for key, encoded, revision in found[:_ROWS_MAX]:
        value = decode_value(encoded)
        text = str(value) if _is_plain(value) else to_json(value, indent=None if isinstance(value, bytes) else 2)
        kind = "str, as JSON" if isinstance(value, str) and not _is_plain(value) else type_name(value)
        shown = text if len(text) <= _TEXT_LENGTH_MAX else None
        rows.append({"key": key, "revision": str(revision), "type": kind, "text": shown})
        room -= min(len(text), _TEXT_LENGTH_MAX)
        if room < 0:
            break
    return {"prefix": prefix, "count": len(found), "rows": rows}


def parse_edit(body: bytes, prefix: str) -> Edit:
    """Return the edit that a request's body describes. Raises ValueError."""
    with suppress(ValueError, TypeError, RecursionError):
        edit = Edit(**json.loads(body))
        check_key(edit.key)
        if all(isinstance(field, str) for field in edit) and edit.key.startswith(prefix):
            return edit
    raise ValueError(f'The body is invalid. Send the strings "key" (under {prefix!r}), "revision" and "text" as JSON.')


def apply_edit(caller: Caller, edit: Edit) -> int:
    """Store the text with the key's current type, and return the revision.

    Raises ValueError, Conflict or another CoordError.
    """
    record = caller.config_as_of(True, _SECONDS).get(edit.key)
    if record is None or str(record.revision) != edit.revision or not is_setting(edit.key, record):
        raise Conflict(f"{edit.key!r} has changed", key=edit.key)
    old = decode_value(record.value)
    try:
        encoded = encode_value(_parse_like(old, edit.text))
    except (ValueError, OverflowError) as error:
        raise ValueError(
            f"The text is not a valid {type_name(old)}{_detail(error)}. Nothing was changed. "
            f"Enter {'other text' if _is_plain(old) else _EXPECTED[type(old)]}, "
            "or change the type with `coord put --json`."
        ) from None
    return write_settings(caller, [Setting(edit.key, encoded, record.revision)], _SECONDS)


def _detail(error: Exception) -> str:
    """Return the part of `error` that helps the user. The parser's messages, such as "Extra data", do not."""
    if not isinstance(error, json.JSONDecodeError):
        return f": {str(error).removesuffix('.')}"
    is_container = error.doc.lstrip().startswith(("[", "{"))
    return f" (see line {error.lineno}, column {error.colno})" if is_container else ""


def _is_plain(value: Value) -> bool:
    """Return whether `value` is a string that a text field shows and preserves. Browsers drop carriage returns."""
    return isinstance(value, str) and not _CONTROL.search(value)


def _parse_like(old: Value, text: str) -> Any:
    if _is_plain(old):
        return text
    value, end = read_value(text, len(text) - len(text.lstrip()))
    if text[end:].strip():
        raise json.JSONDecodeError("Extra data", text, end)
    if type(old) is float and type(value) is int:
        return float(value)
    if type(value) is not type(old):
        raise ValueError(f"its type is {type_name(value)}")
    return value
