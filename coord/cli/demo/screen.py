"""The output of `coord demo`: one line per event and, on a terminal, a live table below the events."""

from __future__ import annotations

import sys
from collections.abc import Sequence

from coord._platform.clock import clock
from coord.cli.output import BOLD, DIM, GREEN, RED, YELLOW, Canvas, style, table

#: Seconds between redraws.
DRAW_SECONDS = 0.1
_HEADER = ("member", "role", "term", "commit", "applied", "writes", "state hash", "")
_RIGHT = frozenset(("term", "commit", "applied", "writes"))


class Screen:
    """Prints events, and draws a live status table if stdout is a terminal that supports redrawing."""

    def __init__(self) -> None:
        self._started_at = clock()
        self._canvas = Canvas(sys.stdout)
        self._rows: Sequence[Sequence[str]] = ()
        self._footer = ""

    def print_event(self, text: str, colour: str = "") -> None:
        """Print an event, prefixed with the elapsed time in seconds."""
        self.print_line(f"{style(f'{clock() - self._started_at:5.1f} s', DIM)}  {style(text, colour)}")

    def print_line(self, text: str = "") -> None:
        """Print a line without a timestamp."""
        self._canvas.erase()
        print(text, flush=True)
        self._draw()

    def show(self, rows: Sequence[Sequence[str]], footer: str) -> None:
        """Draw the table below the events."""
        self._rows, self._footer = rows, footer
        self._draw()

    def table_lines(self, rows: Sequence[Sequence[str]]) -> list[str]:
        """Return the lines of the table, with colours."""
        return [f"  {line}" for line in table(_HEADER, rows, _RIGHT, lambda row: _ROLE_COLOURS.get(row[1], ""))]

    def finish(self, *, erase: bool = False) -> None:
        """Stop drawing. The last table stays on the screen unless `erase` is set. Idempotent."""
        if erase:
            self._canvas.erase()
        self._canvas.finish()
        self._rows = ()

    def _draw(self) -> None:
        if self._rows:
            self._canvas.draw(["", *self.table_lines(self._rows), "", f"  {style(self._footer, DIM)}"])


_ROLE_COLOURS = {"leader": f"{BOLD};{GREEN}", "killed": RED, "starting": DIM, "candidate": YELLOW}
