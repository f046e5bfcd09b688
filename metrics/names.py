"""Decides which locks, jobs and elections get series of their own, so that the number of series is bounded.

All processes of a node share one table. Counts refer to an entry by its id, so a name that is evicted and admitted
again starts from zero in all of them.
"""

import fnmatch
import math
import random
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Protocol

from coord.metrics.families import ELECTION, JOB, LOCK

#: A kind, and the value of the label `name`.
type Subject = tuple[str, str]
#: For each subject that has series: its id, and when it was last used, by `coord._platform.clock`.
type Table = Mapping[Subject, tuple[int, float]]

#: The label of all names that do not fit.
OTHER = "other"
#: Names per node, without `OTHER`. A lock has 8 series, a job 7 (10 with a schedule), and an election 4.
CAPS = {LOCK: 50, JOB: 100, ELECTION: 50}
#: Seconds without use after which a name may be evicted. The limit is long enough for a daily job to keep its series.
EVICTION_SECONDS = 25 * 3600.0
#: The time of the last use is only updated this often, so that the table rarely changes.
REFRESH_SECONDS = 600.0


class Store(Protocol):
    """Stores a node's name table."""

    def update(self, change: Callable[[Table], Table]) -> Table:
        """Replace the table with `change(table)` atomically, and return the result. Raises OSError."""
        ...


class MemoryNameStore:
    """Stores the name table of a single-process node."""

    def __init__(self) -> None:
        self._table: Table = {}

    def update(self, change: Callable[[Table], Table]) -> Table:
        self._table = change(self._table)
        return self._table


def labeler(patterns: Sequence[str]) -> Callable[[str], str]:
    """Return a function that maps a name to the first matching pattern, or to the name itself if none matches."""
    # Only `*` is special.
    matchers = [(re.compile(fnmatch.translate(re.sub(r"[\[?]", r"[\g<0>]", one))).match, one) for one in patterns]

    def label(name: str) -> str:
        for matches, pattern in matchers:
            if matches(name):
                return pattern
        return name

    return label


def admit(table: Table, used: Iterable[Subject], known: Iterable[Subject], now: float) -> Table:
    """Add the given names to a copy of `table`, and return the copy.

    If the table is full, a name is represented by the `OTHER` entry of its kind.

    used: subjects that are currently in use.
    known: subjects that exist but are idle, such as a job with an old record. They take only free slots, and are
        evicted in favor of any subject in use.
    """
    updated, new = dict(table), []
    for subject in used:
        if subject not in table:
            new.append((subject, now))
        elif now - table[subject][1] >= REFRESH_SECONDS:
            updated[subject] = table[subject][0], now
    new += [(subject, -math.inf) for subject in known if subject not in table]
    for kind in {subject[0] for subject, _ in new}:
        _admit_kind(updated, kind, (one for one in new if one[0][0] == kind), now)
    return updated


def pin_locks(table: Table, is_pinned: bool, now: float) -> Table:
    """Return a copy of `table` in which the eviction of lock names is disabled, or enabled again.

    A pinned name has an infinite time of last use, so no process evicts it, whatever its settings and its release.
    """
    updated = dict(table)
    for subject, (id, used) in table.items():
        if subject[0] == LOCK and (used == math.inf) != is_pinned:
            updated[subject] = id, math.inf if is_pinned else now
    return updated


def id_of(table: Table, subject: Subject) -> int | None:
    """Return the ID under which `subject` is counted, or None if it is not in the name table yet."""
    entry = table.get(subject) or table.get((subject[0], OTHER))
    return None if entry is None else entry[0]


def _admit_kind(
    table: dict[Subject, tuple[int, float]], kind: str, new: Iterable[tuple[Subject, float]], now: float
) -> None:
    other = kind, OTHER
    present = sorted((used, one) for one, (_, used) in table.items() if one[0] == kind and one != other)
    idle = [one for used, one in present if now - used >= EVICTION_SECONDS]
    free = CAPS[kind] - len(present)
    for subject, used in new:
        if subject in table:
            continue
        if subject != other and free > 0:
            free -= 1
        elif subject != other and idle and used == now:
            del table[idle.pop(0)]
        else:
            id, last = table.get(other) or (_new_id(), used)
            table[other] = id, used if used - last >= REFRESH_SECONDS else last
            if free <= 0 and not (idle and used == now):
                return  # all further ones would end here too
            continue
        table[subject] = _new_id(), used


def _new_id() -> int:
    # Random, so that old counts are not attributed to new names if the table is lost.
    return random.SystemRandom().getrandbits(63)
