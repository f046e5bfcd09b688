"""Finds terms that have worked at the same time. It uses only the order of the journal, and no clock.

A worker records `[STEP, work, term]` and `[CLEANED_UP, work, term]`. The campaign records `[event, pid]`.
"""

import itertools
from dataclasses import dataclass, field

#: The kind of all events in the journal.
KIND = "terms"
STEP, CLEANED_UP = "step", "cleaned up"
PAUSED, RESUMED, KILLED = "paused", "resumed", "killed"


@dataclass
class Term:
    work: str
    pid: int
    #: The positions of its first and last steps in the journal.
    first: int
    last: int
    #: The processes that were paused at its first step.
    paused: frozenset[int] = field(repr=False)
    #: Neither has its cleanup finished, nor was its process killed.
    is_open: bool = True


def terms_in(events) -> list[Term]:
    """Return the terms in the order of their first steps."""
    terms, paused, killed = {}, frozenset(), set()
    for position, event in enumerate(events):
        what, *details = event.value
        key = event.pid, *details
        if what == STEP:
            terms.setdefault(key, Term(details[0], event.pid, position, position, paused)).last = position
        elif what == CLEANED_UP:
            terms[key].is_open = False
        elif what == KILLED:
            killed.update(details)
        else:
            paused = paused.union(details) if what == PAUSED else paused.difference(details)
    for term in terms.values():
        term.is_open &= term.pid not in killed
    return list(terms.values())


def overlaps(terms: list[Term]) -> list[tuple[Term, Term]]:
    """Return the pairs of terms of one work in which the later term started before the earlier term's last step."""
    pairs = itertools.combinations(terms, 2)
    return [(early, late) for early, late in pairs if early.work == late.work and late.first < early.last]


def violations(terms: list[Term]) -> list[tuple[Term, Term]]:
    """Return the overlaps, except those in which one term started while the other term's process was paused."""
    return [
        (one, other) for one, other in overlaps(terms) if one.pid not in other.paused and other.pid not in one.paused
    ]
