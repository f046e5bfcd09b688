"""Scopes that have been searched completely, with their numbers of states, which are equal on every Python version.

Update the numbers when you change the core's behaviour.
"""

from dataclasses import replace

from simulated.exhaustive.mutants import CHANGING, FOLLOWER_AHEAD, FORWARDED_SLOWLY, ROUND_TRIP, TWO_LEAD, WITH_LEARNER
from simulated.exhaustive.scope import FREE, INSTANT, REAL, SLOW, Scope, disk_of
from simulated.exhaustive.search import Outcome

QUICK = Scope(pre_votes=INSTANT, disk_answers=INSTANT)


def _joint(scope: Scope, change: str, **limits: int) -> Scope:
    """Return a scope that starts once the joint membership of `change` has committed."""
    return replace(scope, changes=(change,), opening=(*scope.opening, f"a starts {change}", *ROUND_TRIP), **limits)


#: One scope of each kind, for pytest.
SMALL: dict[str, tuple[Scope, int]] = {
    "two leaders, one after the other, and no old messages": (
        replace(QUICK, terms=2, entries=0, old_messages=False),
        23066,
    ),
    "a crash in the middle of anything": (replace(QUICK, terms=1, entries=1, crashes=1), 1214),
    "slow disks": (Scope(terms=1, entries=1, pre_votes=FREE, disk_answers=SLOW), 566),
    "slow disks, and a crash": (Scope(terms=1, entries=1, crashes=1, pre_votes=FREE, disk_answers=SLOW), 3805),
    "pre-votes asked and answered": (Scope(terms=1, entries=1, pre_votes=REAL, disk_answers=INSTANT), 1756),
    "heartbeats, and voters that hear a leader": (replace(QUICK, terms=1, entries=1, rounds=2, stickiness=True), 6446),
    "two messages in one iteration": (replace(QUICK, terms=1, entries=2, joined=True), 5949),
    "an entry only its leader has, and a crash": (
        replace(QUICK, terms=2, entries=0, crashes=1, disks=(disk_of(1, "a", 1), disk_of(1, "a"), disk_of(1, ""))),
        3810,
    ),
    "tails that conflict, and a crash": (
        replace(
            QUICK,
            terms=3,
            entries=0,
            crashes=1,
            old_messages=False,
            disks=(disk_of(2, "", 1), disk_of(2, "b", 2), disk_of(2, "b")),
        ),
        7508,
    ),
    "a follower commits, on slow disks": (FORWARDED_SLOWLY, 604),
    "the end of a promotion": (_joint(WITH_LEARNER, "promote c", terms=1), 52),
    "the end of a demotion, and a crash": (_joint(CHANGING, "demote c", terms=1, crashes=1), 2159),
    "the end of a removal, and another leader": (_joint(CHANGING, "remove c"), 5512),
    "the end of the leader's removal, and another leader": (_joint(CHANGING, "remove a"), 15211),
}
#: For ``python tests exhaustive --known``.
LARGE: dict[str, tuple[Scope, int]] = {
    "two leaders, one after the other": (replace(QUICK, terms=2, entries=0), 57280),
    "two leaders, and a crash": (replace(QUICK, terms=2, entries=0, crashes=1, old_messages=False), 248574),
    "two entries, and a crash in the middle of anything": (replace(QUICK, terms=1, entries=2, crashes=1), 80015),
    "two entries, and slow disks": (Scope(terms=1, entries=2, pre_votes=FREE, disk_answers=SLOW), 27232),
    "two entries, and pre-votes": (Scope(terms=1, entries=2, pre_votes=REAL, disk_answers=INSTANT), 48566),
    "reads of an old leader and of a new one": (TWO_LEAD, 64646),
    "a follower commits, and a crash": (replace(FORWARDED_SLOWLY, crashes=1), 15849),
    "a follower has committed first, and another leader": (replace(FOLLOWER_AHEAD, terms=2), 34344),
    "a follower has committed first, and a read": (replace(FOLLOWER_AHEAD, rounds=2, reads=1), 172683),
}


def problem_of(outcome: Outcome, states: int) -> str:
    """Describe what is wrong with the search of a scope that should have `states` states, or return ""."""
    if outcome.violation:
        return outcome.violation
    if not outcome.complete:
        return f"{outcome.frontier} states were not explored"
    if outcome.states != states:
        return f"{outcome.states} states, expected {states}: the core's behaviour has changed"
    return ""
