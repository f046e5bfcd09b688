"""Output helpers for commands: tables, JSON and terminal drawing."""

from __future__ import annotations

import codecs
import math
import os
import re
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, TextIO
lazy import shutil
lazy import unicodedata
lazy from datetime import UTC, datetime

from coord._backends.control.errors import OK
lazy from coord._features.config.json_values import to_json
lazy from coord._platform.terminals import DUMB, terminal_type
lazy from coord._text.strings import printable as printable
lazy from coord._text.strings import printable_lines

if TYPE_CHECKING:
    import argparse  # this module is imported before `main` can handle Ctrl-C

#: The exit code that shells use for a process ended by Ctrl-C.
INTERRUPTED = 130

EXIT_CODES = """exit codes: 0 success, 1 failure, 2 usage error, 3 no quorum, 4 not the Raft leader, 5 timeout
(after a timeout, the message on stderr states whether a write may have been applied)
Ctrl-C gives 130, except that node, worker, watch, status -w and run-if-leader then exit with 0."""


class Interrupted(KeyboardInterrupt):
    """A termination signal has interrupted the startup of a command."""

    def __init__(self, number: int) -> None:
        self.exit_code = 128 + number


def complain(text: object) -> None:
    """Print `text` on stderr, always as one line."""
    line = " ".join(str(text).split("\n"))
    print(f"coord: {printable(line)}", file=sys.stderr, flush=True)


def print_json(value: object) -> None:
    """Print one line of JSON; see `coord._features.config.json_values`."""
    print(to_json(value, ascii_only=needs_ascii()), flush=True)


def needs_ascii() -> bool:
    """Return whether JSON on stdout must be ASCII. JSON is UTF-8, so no other encoding is read back correctly."""
    return codecs.lookup(sys.stdout.encoding or "utf-8").name != "utf-8"


def report(args: argparse.Namespace, result: object, lines: Iterable[str]) -> int:
    """Print `result` for `-o json`, and otherwise `lines`, which must already be escaped. Return the exit code."""
    if args.output == "json":
        print_json(result)
    else:
        for line in lines:
            print(line)
    return OK


def print_value(value: object) -> None:
    """Print a stored value. Strings and bytes are escaped if stdout is a terminal, and written unchanged otherwise."""
    if not isinstance(value, str | bytes):
        print_json(value)
        return
    data = value if isinstance(value, bytes) else f"{value}\n".encode()
    if sys.stdout.isatty():
        print(printable_lines(data.decode(errors="backslashreplace")), end="")
    else:
        sys.stdout.flush()
        sys.stdout.buffer.write(data)


def show_value(value: Any) -> str:
    """Format a value on one line for display: a string as plain text, and other types as JSON."""
    return printable(value) if isinstance(value, str) else to_json(value)


def local_time(seconds: float) -> str:
    """Format a Unix time in this machine's time zone."""
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(seconds))


def zoned_time(seconds: float) -> str:
    """Like `local_time`, but name the zone, so that `--due` does not read the time in the schedule's zone."""
    zone = time.localtime(seconds).tm_zone
    if " " in zone or not zone.isascii():  # Windows has long, translated names, which `--due` does not accept
        zone = f"{datetime.fromtimestamp(seconds, UTC).astimezone():%z}"
    return f"{local_time(seconds)} {zone}"


def with_optional_column(
    header: Sequence[str], rows: Sequence[Sequence[str]], title: str, cells: Sequence[str]
) -> tuple[Sequence[str], Sequence[Sequence[str]]]:
    """Append a column unless all of its `cells` are empty. It comes last, because scripts count the other columns."""
    if not any(cells):
        return header, rows
    return [*header, title], [[*row, cell or "-"] for row, cell in zip(rows, cells, strict=True)]


def table(
    header: Sequence[str],
    rows: Sequence[Sequence[str]],
    right: frozenset[str] = frozenset(),
    colour_of: Callable[[Sequence[str]], str] = lambda row: "",
) -> list[str]:
    """Format a table for stdout and return its lines, with control characters escaped.

    Columns named in `right` are right-aligned. `colour_of` returns a row's colour, which applies only if stdout
    supports colour.
    """
    header, *rows = [[printable(cell) for cell in line] for line in [header, *rows]]
    widths = [max(_width(line[i]) for line in [header, *rows]) for i in range(len(header))]
    lines = []
    for line in [header, *rows]:
        cells = []
        for name, cell, width in zip(header, line, widths, strict=True):
            room = " " * (width - _width(cell))
            cells.append(room + cell if name in right else cell + room)
        lines.append(style("  ".join(cells).rstrip(), BOLD if line is header else colour_of(line)))
    return lines


def _width(text: str) -> int:
    """Return the width of `text` in terminal columns."""
    if text.isascii():
        return len(text)
    return sum(
        2 if unicodedata.east_asian_width(letter) in "WF" else not unicodedata.combining(letter) for letter in text
    )


def can_show(text: str, stream: TextIO) -> bool:
    """Return whether the encoding of `stream` can represent `text`."""
    try:
        text.encode(stream.encoding or "ascii")
    except UnicodeEncodeError:
        return False
    return True


def bar(fraction: float, width: int, stream: TextIO) -> str:
    """Return a bar of `width` columns, filled to `fraction`. At least one column is filled unless `fraction` is 0."""
    filled = min(width, math.ceil(fraction * width))
    return ("█" if can_show("█", stream) else "#") * filled + " " * (width - filled)


# ---------------------------------------------------------------------------------------------------------------------
# Terminals.

BOLD, DIM, GREEN, RED, YELLOW, CYAN = "1", "2", "32", "31", "33", "36"
_ESCAPE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")


def wants_colour(stream: TextIO) -> bool:
    """Return whether `stream` is a terminal and colours are not disabled (https://no-color.org)."""
    return not os.environ.get("NO_COLOR") and terminal_type(stream) != DUMB


def style(text: str, colour: str, stream: TextIO | None = None) -> str:
    """Return `text` in `colour` if `stream` (default: stdout) supports colour. Join several styles with ";"."""
    return f"\x1b[{colour}m{text}\x1b[0m" if colour and wants_colour(stream or sys.stdout) else text


class Canvas:
    """An area at the bottom of a terminal that is redrawn in place. Call `erase` before printing anything else."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        #: Whether `stream` supports redrawing. If it does not, nothing is drawn. NO_COLOR has no effect on this.
        self.live = terminal_type(stream) not in ("", DUMB)
        self._drawn = 0

    @staticmethod
    def height() -> int:
        """Return the number of lines that can be drawn."""
        return max(0, shutil.get_terminal_size().lines - 2)

    def draw(self, lines: Sequence[str]) -> None:
        """Replace the previously drawn lines with `lines`."""
        if not self.live:
            return
        columns = shutil.get_terminal_size().columns
        # Lines that wrap, or more lines than the screen has, could not be erased again.
        lines = [cut(line, columns - 1) for line in lines][: self.height()]
        # Use a single write to avoid flicker.
        self._stream.write("".join([self._up(), "\x1b[?25l", *(f"{line}\n" for line in lines)]))
        self._stream.flush()
        self._drawn = len(lines)

    def erase(self) -> None:
        self._stream.write(self._up())
        self._drawn = 0

    def finish(self) -> None:
        """Leave the drawn lines where they are, and show the cursor again. Idempotent."""
        if self.live:
            self._stream.write("\x1b[?25h")
            self._stream.flush()
        self._drawn = 0

    def _up(self) -> str:
        return f"\x1b[{self._drawn}F\x1b[J" if self._drawn else ""


def cut(line: str, width: int) -> str:
    """Truncate `line` to at most `width` visible characters."""
    if len(_ESCAPE.sub("", line)) <= width:
        return line
    shown, pieces = 0, []
    for part in re.split(f"({_ESCAPE.pattern})", line):
        if _ESCAPE.fullmatch(part):
            pieces.append(part)
        else:
            pieces.append(part[: width - shown])
            shown += len(pieces[-1])
    return "".join(pieces)
