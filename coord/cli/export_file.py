"""The file format of `coord export` and `coord import`: a JSON object that maps each key to its value."""

from __future__ import annotations

import re
from collections.abc import Mapping
from json import JSONDecodeError

from coord._consensus.machine.commands import check_key
from coord._consensus.machine.values import encode_value
from coord._features.settings.json_values import read_value, to_json
from coord._features.settings.store import OWN_PREFIX, is_setting
from coord._platform.strings import decode
from coord.errors import CoordError
from coord.options import VALUE_BYTES_MAX

FILE_BYTES_MAX = 64 << 20
KEYS_MAX = 100_000
_SPACE = re.compile(r"[ \t\r\n]*")


def format_file(values: Mapping[str, object], *, ascii_only: bool) -> str:
    """Return the file's text. The keys are sorted, but a dict value keeps its order, on which a program may depend."""
    members = ",".join(
        f"\n{to_json(key, ascii_only=ascii_only)}: {to_json(values[key], ascii_only=ascii_only, indent=2)}"
        for key in sorted(values)
    )
    return "{" + members.replace("\n", "\n  ") + "\n}" if members else "{}"


def parse_file(data: bytes) -> dict[str, bytes]:
    """Return the encoded value of each key. Raises ValueError with the place of the first error."""
    if len(data) > FILE_BYTES_MAX:
        raise ValueError(f"it is larger than {FILE_BYTES_MAX >> 20} MiB, and must be split by prefix")
    try:
        return _Parser(decode(data)).parse()
    except UnicodeDecodeError as error:
        line = error.object[: error.start].decode(error.encoding, "replace").count("\n") + 1
        raise ValueError(f"line {line}: the text is not UTF-8, or UTF-16 with a byte-order mark") from None
    except JSONDecodeError as error:
        raise ValueError(f"line {error.lineno}, column {error.colno}: {error.msg}") from None


class _Parser:
    """Parses the outer object, because `json` does not report the position of a duplicate key or an invalid value."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._position = 0
        self._values: dict[str, bytes] = {}

    def parse(self) -> dict[str, bytes]:
        self._expect("{", "a JSON object")
        while self._peek() != "}":
            if self._values:
                self._expect(",", "',' or '}'")
            self._member()
        self._position += 1
        self._expect("", "the end of the file")
        return self._values

    def _member(self) -> None:
        self._expect('"', "a key in double quotes")
        start = self._position - 1
        key, self._position = read_value(self._text, start)
        self._expect(":", "':'")
        self._peek()
        try:
            check_key(key)
            if key in self._values:
                raise ValueError("the key appears twice")
            if len(self._values) == KEYS_MAX:
                raise ValueError(f"the file has more than {KEYS_MAX} keys, and must be split by prefix")
            if not is_setting(key):
                raise ValueError(f"keys under {OWN_PREFIX!r} belong to coord")
            value, self._position = read_value(self._text, self._position)
            # Each comma stands for at least one encoded byte, and counting is much faster than encoding.
            if self._text.count(",", start, self._position) > VALUE_BYTES_MAX:
                raise ValueError("the value exceeds max_value_bytes")
            self._values[key] = encode_value(value)
        except JSONDecodeError:
            raise
        except (ValueError, CoordError) as error:
            raise JSONDecodeError(f"{key!r:.200}: {error}", self._text, start) from None

    def _peek(self) -> str:
        """Skip whitespace, and return the next character."""
        if space := _SPACE.match(self._text, self._position):
            self._position = space.end()
        return self._text[self._position : self._position + 1]

    def _expect(self, character: str, description: str) -> None:
        if self._peek() != character:
            raise JSONDecodeError(f"Expecting {description}", self._text, self._position)
        self._position += 1
