"""Finds violations of coord's guarantees in the journals of the workers of `coord demo`."""

from collections import Counter
from collections.abc import Sequence
from itertools import pairwise

from coord.cli.demo.journal import Entry


def find_violations(entries: Sequence[Entry]) -> list[str]:
    """Return a sentence for each kind of violation in the entries of all journals, which may be in any order."""
    ordered = sorted(entries, key=lambda entry: entry.at)
    return [found for check in (_repeated_number, _overlap, _different_replicas) if (found := check(ordered))]


def _repeated_number(entries: Sequence[Entry]) -> str:
    # A gap is not a violation, because a worker may die between its write and the entry for that write.
    counts = Counter(entry.number for entry in entries if entry.kind == "invoice")
    for number, count in counts.items():
        if count > 1:
            return f"Invoice number {number} was used {count} times."
    return ""


def _overlap(entries: Sequence[Entry]) -> str:
    # A hold lasts from its first "holding" entry to its last, so a killed holder needs no entry for its end.
    holds: dict[tuple[str, int], list[Entry]] = {}
    for entry in entries:
        if entry.kind == "holding":
            holds.setdefault((entry.worker, entry.token), []).append(entry)
    for earlier, later in pairwise(holds.values()):
        last = earlier[-1]
        first = later[0]
        if first.at < last.at:
            return (
                f"Workers {last.worker} (token {last.token}) and {first.worker} (token {first.token}) held the lock "
                "at the same time."
            )
    return ""


def _different_replicas(entries: Sequence[Entry]) -> str:
    latest = {entry.worker: entry for entry in entries if entry.kind == "replica"}
    highest = max((entry.number for entry in entries if entry.kind == "invoice"), default=0)
    for worker in sorted({entry.worker for entry in entries}):
        if worker not in latest:
            return f"Worker {worker} did not report its replica."
        if latest[worker].number < highest:
            return f"The replica of {worker} has lost invoice {highest}. Its last number is {latest[worker].number}."
    if len({(entry.applied, entry.text) for entry in latest.values()}) > 1:
        states = [f"{name} has hash {entry.text} at index {entry.applied}" for name, entry in sorted(latest.items())]
        return f"The replicas differ: {', '.join(states)}."
    return ""
