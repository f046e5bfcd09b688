"""Formats the problems that `coord status` prints first. `coord._features.dashboard.problems` finds them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from coord.cli.output import RED, YELLOW, printable, style

#: The command waits this many seconds for the jobs to be read.
PROBLEM_SECONDS = 10.0


def problem_lines(status: Mapping[str, Any]) -> list[str]:
    """Return one line for each problem in `status`, followed by an empty line. Return no lines if there is none."""
    problems = status.get("problems", ())
    lines = [
        style(printable(f"{one['kind']}: {one['name']}: {one['text']}"), YELLOW if one["kind"] == "paused" else RED)
        for one in problems
    ]
    if (unlisted := status.get("problem_count", 0) - len(problems)) > 0:
        lines.append(f"and {unlisted} more; `coord job ls` lists every job")
    return [*lines, ""] if lines else []
