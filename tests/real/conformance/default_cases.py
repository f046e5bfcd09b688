"""Chooses the entry points on which a conformance test runs by default.

A test runs on three kinds of entry point. Those of the README's command come first, and include `from_env`. The test's
name determines the others, so the choice does not change when other tests are added. If no test of a file would meet a
kind, one of them runs on that kind too.
"""

import hashlib
from collections import defaultdict

from real.conformance.entry_points import ENTRY_POINTS
from support.depth import QUICK_ENTRY_POINTS

#: The kinds of coordinator that have an implementation of their own. A test represents a kind by the first entry point
#: in its row that the test's markers allow. A test with the fixture `fork` uses the next one, which forks.
KINDS = (
    ("from_env",),
    ("single", "node"),
    ("worker", "fork", "open", "connect", "cache", "helper", "process"),
    ("etcd",),
    ("postgres", "postgres-fork", "pgbouncer"),
    ("aio-open", "aio-node", "aio-etcd", "aio-postgres"),
)
_KIND_OF = {name: kind[0] for kind in KINDS for name in kind}
assert sorted(_KIND_OF) == sorted(entry.name for entry in ENTRY_POINTS)
_KINDS_PER_TEST = 3

#: A file, a test function and an entry point.
type Case = tuple[str, str, str]


def surplus(cases: set[Case]) -> set[Case]:
    """Return the cases that do not run by default. `cases` has at most one entry point of each kind for a test."""
    by_test, by_kind = defaultdict(list), defaultdict(list)
    for case in sorted(cases, key=_rank):
        file, test, entry = case
        by_test[file, test].append(case)
        by_kind[file, _KIND_OF[entry]].append(case)
    kept = {case for case in cases if case[2] in QUICK_ENTRY_POINTS}
    kept.update(case for ranked in by_test.values() for case in ranked[:_KINDS_PER_TEST])
    kept.update([ranked[0] for ranked in by_kind.values() if kept.isdisjoint(ranked)])
    return cases - kept


def _rank(case: Case) -> tuple[bool, bytes]:
    _, test, entry = case
    return entry not in QUICK_ENTRY_POINTS, hashlib.sha256(f"{entry} {test}".encode()).digest()
