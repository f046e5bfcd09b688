"""The file format of `coord export` and `coord import`: a JSON object that maps each key to its value."""

import re
from collections.abc import Mapping
from json import JSONDecodeError, detect_encoding

from coord._consensus.machine.commands import check_key
from coord._consensus.machine.values import encode_value
from coord._consensus.names import OWN_PREFIX
from coord._features.config.json_values import read_value, to_json
from coord._features.config.settings import is_setting
from coord.errors import CoordError
from coord.options import VALUE_BYTES_MAX

FILE_BYTES_MAX = 64 << 20
KEYS_MAX = 100_000
_SPACE = re.compile(r"[ \t\r\n]*")
_PUNCTUATION = re.compile(rb'\\.|[][{}",:]')
#: The length of an escape such as \u0000, which is the longest spelling of one byte.
_ESCAPE_BYTES = 6
_CONSUL_EXPORT = re.compile(r'\[\s*\{(?=[^{}]*"key"\s*:)(?=[^{}]*"flags"\s*:)', re.IGNORECASE)
_TRAILING_COMMA = re.compile(r",\s*[]}]")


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
        # `json.loads` accepts the same encodings, but it cannot bound its memory or locate a duplicate key.
        if not (encoding := detect_encoding(data)).startswith("utf-8"):
            data = data.decode(encoding).encode()
        end = _start_of_huge_value(data)
        return _Parser(data[:end].decode("utf-8-sig"), ends_at_huge_value=end is not None).parse()
    except UnicodeDecodeError as error:
        line = error.object[: error.start].decode(error.encoding, "replace").count("\n") + 1
        raise ValueError(f"line {line}: the text is not UTF-8, and must be saved as UTF-8") from None
    except JSONDecodeError as error:
        cause = _name_cause(error)
        raise ValueError(f"line {cause.lineno}, column {cause.colno}: {cause.msg}") from None


def _start_of_huge_value(data: bytes) -> int | None:
    """Return the offset of the first value that cannot fit in `VALUE_BYTES_MAX`, if there is one.

    Decoding and parsing such a value could take 30 times its size in memory, so this only counts punctuation.
    """
    start = None
    depth = 0
    previous = 0
    in_string = False
    # Each of these three counts is a lower bound of the current value's encoded size.
    commas = 0
    headers = 0
    string_bytes = 0.0
    for match in _PUNCTUATION.finditer(data):
        token = match[0]
        if in_string:
            string_bytes += (match.end() - previous) / _ESCAPE_BYTES
            in_string = token != b'"'
        elif token == b'"':
            in_string = True
        elif token in b"[{":
            depth += 1
            headers += 1
        elif token in b"]}":
            depth -= 1
        elif depth == 1:
            start = match.end() if token == b":" else None
            commas = 0
            headers = 0
            string_bytes = 0.0
        elif token == b":":
            headers += 1
        else:
            commas += 1
        if max(commas, headers, string_bytes) > VALUE_BYTES_MAX:
            return start
        previous = match.end()
    return None


def _name_cause(error: JSONDecodeError) -> JSONDecodeError:
    """Return an error that names the common mistake behind `error`, or `error` itself."""
    text = error.doc
    if text.startswith(("//", "/*", "#"), error.pos):
        return JSONDecodeError("JSON does not allow a comment", text, error.pos)
    # Depending on its version, Python reports the position of the comma or of the bracket.
    comma = _TRAILING_COMMA.match(text, text.rfind(",", 0, error.pos + 1))
    if comma and comma.start() <= error.pos < comma.end() and text[error.pos] in ",]}":
        return JSONDecodeError("JSON does not allow a trailing comma", text, comma.start())
    if _CONSUL_EXPORT.match(text, error.pos):
        reason = "this is a Consul export, but coord needs one object that maps each key to its value, without base64"
        return JSONDecodeError(reason, text, error.pos)
    return error


class _Parser:
    """Parses the outer object, because `json` does not report the position of a duplicate key or an invalid value."""

    def __init__(self, text: str, *, ends_at_huge_value: bool) -> None:
        self._text = text
        self._ends_at_huge_value = ends_at_huge_value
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
            if self._ends_at_huge_value and self._position == len(self._text):
                raise ValueError(f"the value does not end within {VALUE_BYTES_MAX} bytes, the highest max_value_bytes")
            value, self._position = read_value(self._text, self._position)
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
