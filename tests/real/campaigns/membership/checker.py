"""Safety checks for many clients: no lock with two holders, no gap in a watch, and no lost increment.

`real.campaigns.faults.checker` checks the histories. Each `check_*` function raises AssertionError at a violation, and
returns the number of items that it checked.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any


def check_guests(
    reports: Sequence[Mapping[str, Any]], holders: Mapping[str, Sequence[Sequence[Any]]], repeats: int
) -> Counter[str]:
    """Check that no client's lock has another holder or token, and that no watch skipped a value of the feed.

    `repeats` is the number of values that may appear twice, because their write was retried.
    """
    seen: Counter[str] = Counter()
    tokens = [report["token"] for report in reports]
    assert len(set(tokens)) == len(tokens), "two holders have the same token"
    for report in reports:
        name = report["name"]
        others = [list(holder) for holder in holders[report["lock"]] if list(holder) != [name, report["token"]]]
        assert not others, f"{report['lock']} is held by {others}, not by {name}: {report}"
        missed = [gap for gap in report["gaps"] if gap[1] > gap[0]]
        assert not missed, f"the watch of {name} skipped values: {report['gaps']}"
        assert len(report["gaps"]) <= repeats, f"the watch of {name} repeated values: {report['gaps']}"
        seen["events"] += report["events"]
        seen.update(report["states"])
    seen["guests"] = len(reports)
    return seen


def check_counter(value: int, added: Iterable[Mapping[str, int]]) -> int:
    """Check that acknowledged increments count once, those with an unknown outcome at most once, and others never."""
    tally: Counter[str] = Counter()
    for one in added:
        tally.update(one)
    least, most = tally["ok"], tally["ok"] + tally["OutcomeUnknown"]
    assert least <= value <= most, f"the counter is {value} after {dict(tally)}"
    return value
