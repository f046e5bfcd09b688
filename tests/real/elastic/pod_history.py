"""The history of a run with pods, and its checkers. Each checker raises AssertionError at a violation.

All pods run on one machine, so their times are comparable.
"""

import math
from collections import Counter
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple


class Write(NamedTuple):
    """An acknowledged write of a key that no other write uses."""

    key: str
    writer: str
    #: When the writer first tried. After an error, it retries the same key.
    started: float
    acknowledged: float


class Hold(NamedTuple):
    """A hold of the lock for which all workers compete. It was valid at least from `first` to `last`."""

    token: int
    holder: str
    first: float
    last: float


@dataclass
class History:
    writes: list[Write] = field(default_factory=list)
    holds: list[Hold] = field(default_factory=list)
    #: The ids of the groups that had a leader.
    groups: set[str] = field(default_factory=set)
    #: The longest member list that a worker saw.
    most_members: int = 0


def check_writes(writes: Collection[Write], stored: Iterable[str]) -> int:
    """Check that the key of every write is among the `stored` keys. Returns the number of writes."""
    lost = sorted({write.key for write in writes} - set(stored))
    assert not lost, f"{len(lost)} of {len(writes)} acknowledged writes were lost, such as {lost[:5]}"
    return len(writes)


def check_holds(holds: Collection[Hold]) -> int:
    """Check that no two holds overlap, and that tokens rise. Returns the number of holds."""
    for earlier, later in pairwise(sorted(holds, key=lambda hold: hold.first)):
        assert earlier.last <= later.first, f"two holders: {earlier} and {later}"
        assert earlier.token < later.token, f"the token did not rise: {earlier}, then {later}"
    return len(holds)


def check_one_group(groups: Collection[str]) -> None:
    assert len(groups) <= 1, f"{len(groups)} groups were bootstrapped: {sorted(groups)}"


def check_size(most_members: int, voters: int) -> int:
    assert most_members <= voters + 4, f"a group with voters={voters} had {most_members} members"
    return most_members


def check_no_repeated_run(due_times: Collection[int]) -> int:
    """Check that no due time of a schedule ran twice. Returns the number of runs."""
    repeated = sorted(due for due, runs in Counter(due_times).items() if runs > 1)
    assert not repeated, f"these due times ran more than once: {repeated}"
    return len(due_times)


def missed_due_times(due_times: Collection[int], period: int, since: float) -> list[int]:
    """Return the due times between `since` and the last run that did not run. A slow machine can cause these."""
    return sorted(set(range(math.ceil(since / period) * period, max(due_times), period)) - set(due_times))


def longest_gap(writes: Iterable[Write], since: float) -> float:
    """Return the longest time after `since` in which no writer got an acknowledgement, in seconds."""
    times = sorted(write.acknowledged for write in writes if write.acknowledged > since)
    return round(max(later - earlier for earlier, later in pairwise([since, *times])), 2)


def slowest_write(writes: Iterable[Write], since: float) -> float:
    """Return the longest time that a write started after `since` took, retries included, in seconds."""
    return round(max(write.acknowledged - write.started for write in writes if write.started > since), 2)
