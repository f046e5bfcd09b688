"""Formats the table of elections that `coord status` prints last."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from coord._features.dashboard.problems import duration_text
from coord._features.jobs.records import timestamp
from coord.cli.output import table

_HEADER = "ELECTION", "LEADER", "CANDIDATES", "LAST FAILURE"
_CANDIDATES_MAX = 3


def election_lines(status: Mapping[str, Any]) -> list[str]:
    """Return an empty line and the table. Return no lines if there is no election, or an older member omits them."""
    failures = {one["election"]: one for one in status.get("failures", ())}
    rows = [_row(election, failures.get(election["name"])) for election in status.get("elections", ())]
    if not rows:
        return []
    lines = ["", *table(_HEADER, rows)]
    if unlisted := status["election_count"] - len(rows):
        lines.append(f"and {unlisted} more")
    return lines


def _row(election: Mapping[str, Any], failure: Mapping[str, Any] | None) -> list[str]:
    leader = ", ".join(hold["owner"] for hold in election["holders"])
    retrying = [f"{one['owner']} (retry delay)" for one in failure["retrying"]] if failure else []
    candidates = ([waiter["owner"] for waiter in election["queue"]] + retrying)[:_CANDIDATES_MAX]
    if unlisted := election["queue_count"] + len(retrying) - len(candidates):
        candidates.append(f"and {unlisted} more")
    last = "-"
    if failure is not None:
        last = f"{duration_text(max(0.0, timestamp() - failure['at']))} ago in {failure['by']}: {failure['error']}"
    return [election["name"], leader or "none", ", ".join(candidates) or "-", last]
