"""Parses text from editors, shells and containers, and escapes text for logs and terminals."""

import os
import re
from collections.abc import Collection, Mapping
from typing import cast


def common_prefix(strings: Collection[str]) -> str:
    """Return the longest prefix of all `strings`. `os.path.commonprefix` is deprecated."""
    first, last = min(strings, default=""), max(strings, default="")
    return next((first[:index] for index, character in enumerate(first) if character != last[index]), first)


def with_advice(text: str, advice: str) -> str:
    """Return `text`, followed by any `advice`. The text may end with an application's message, without a full stop."""
    separator = " " if text.endswith((".", "!", "?")) else ". "
    return text + separator + advice if advice else text


def plain[T](value: T) -> T:
    """Convert an instance of a `str` subclass to a plain `str`. Return any other value unchanged.

    A subclass may format, compare or serialize differently. For example, a str enum formats as "Class.MEMBER".
    """
    return cast("T", str.__str__(value)) if isinstance(value, str) else value


def decode(data: bytes) -> str:
    """Decode a UTF-8 file, which may start with a byte-order mark. Raises ValueError for any other encoding.

    The error has the number of the first bad line, but none of the content, which may be secret.
    """
    # UTF-16 without a byte-order mark can be valid UTF-8, but it has NUL bytes.
    text = data.decode("utf-8-sig", "surrogateescape")
    if bad := re.search("[\0\udc80-\udcff]", text):
        line = text.count("\n", 0, bad.start()) + 1
        raise ValueError(f"line {line} is not UTF-8 text. Save the file as UTF-8.")
    return text


def variable(name: str, environment: Mapping[str, str] = os.environ) -> str | None:
    """Return the value of an environment variable, or None if it is unset or empty (container templates often leave
    variables empty). Surrounding quotes are removed, because `docker run --env-file` keeps them."""
    return unquote(environment.get(name, "").strip()) or None


def unquote(text: str) -> str:
    """Remove one pair of quotes around `text`, if it has them."""
    return text[1:-1] if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'" else text


def split_list(text: str) -> list[str]:
    """Split a string on commas and line breaks. Strip whitespace from each item, and drop empty items."""
    return [item for part in re.split(r"[,\r\n]", text) if (item := part.strip())]


def shortened(text: str, length: int, marker: str = "...") -> str:
    """Return `text`, or its start and its end around `marker` if it has more than `length` characters."""
    if len(text) <= length:
        return text
    start = (length - len(marker)) // 2
    return text[:start] + marker + text[start + len(marker) - length :]


def shortened_lines(text: str, length: int) -> str:
    """Like `shortened`, but omit whole lines. Only a first or last line that cannot fit is cut, and gets dots."""
    if len(text) <= length:
        return text
    marker = "\n[...]\n"
    half = (length - len(marker)) // 2
    start = text[:half].rpartition("\n")[0] or text[: half - 3] + "..."
    end = text[-half:].partition("\n")[2] or "..." + text[3 - half :]
    return start + marker + end


def printable(text: str) -> str:
    """Return `text` with control characters and other non-printable characters replaced by Python escape sequences."""
    if text.isprintable():
        return text
    return "".join(letter if letter.isprintable() else letter.encode("unicode_escape").decode() for letter in text)


def printable_lines(text: str) -> str:
    """Escape `text` like `printable`, but keep newlines and tabs."""
    return re.sub(r"[^\n\t]+", lambda run: printable(run[0]), text)


def first_line(text: str) -> str:
    return text.strip().partition("\n")[0]
