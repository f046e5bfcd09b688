"""Decides which problems a known cause explains. They are not listed, because their remedies would mislead."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from coord._reporting.facts import Facts
from coord._reporting.member_problems import cannot_commit
from coord._reporting.problem_kinds import Problem

#: Healthy workers show these kinds if they cannot register their work, record its end or release a lock.
_NEEDS_WRITES = "unserved", "no candidate", "overdue", "lock wait"


class Cause(NamedTuple):
    #: The kinds of problem that this state produces even if the application is healthy.
    symptoms: tuple[str, ...]
    #: The part of the group that it leaves unchecked, or "" if another line of the report already covers that.
    unchecked: str = ""


def known_causes(facts: Facts) -> Iterator[Cause]:
    if facts.why_outdated:
        # The other hosts may be running every schedule and election.
        yield Cause(("unserved", "overdue", "no candidate"))
    if _refuses_writes(facts):
        yield Cause(_NEEDS_WRITES, "work that the refused writes may delay")
    if facts.moved_to:
        yield Cause(_NEEDS_WRITES)
    if is_delaying_grants(facts):
        yield Cause(("overdue", "lock wait"))


def without_symptoms(problems: Iterable[Problem], facts: Facts) -> list[Problem]:
    """Return the problems that no cause in `facts` explains."""
    symptoms = {kind for cause in known_causes(facts) for kind in cause.symptoms}
    return [problem for problem in problems if problem.kind not in symptoms]


def is_delaying_grants(facts: Facts) -> bool:
    # A delay that has run out is reported as one nanosecond until a running process ends it.
    return facts.grant_delay is not None and facts.grant_delay > 0.001


def _refuses_writes(facts: Facts) -> bool:
    # A job without room for its records affects no other work.
    is_full = any(quota["is_full"] and "job" not in quota for quota in facts.quotas or ())
    return bool(facts.write_error) or is_full or (facts.members is not None and cannot_commit(facts.members))
