"""The checker of the campaign excuses an overlap only if a pause explains it."""

import pytest

from real.campaigns.terms.checker import CLEANED_UP, KILLED, KIND, PAUSED, RESUMED, STEP, terms_in, violations
from support.journal import Event


def step(pid, work="leader", term=0):
    return Event(KIND, [STEP, work, term], pid)


def fault(what, pid):
    return Event(KIND, [what, pid], 0)


HISTORIES = {
    "a handover": (0, [step(1), step(1), step(2), step(2)]),
    "two works": (0, [step(1), step(2, "shard"), step(1)]),
    "an overlap": (1, [step(1), step(2), step(1)]),
    "an overlap in one process": (1, [step(1), step(1, term=1), step(1)]),
    "a takeover during a pause": (0, [step(1), fault(PAUSED, 1), step(2), fault(RESUMED, 1), step(1)]),
    "a pause before the first step": (0, [fault(PAUSED, 1), step(2), fault(RESUMED, 1), step(1), step(2)]),
    "an earlier pause": (1, [step(1), fault(PAUSED, 1), fault(RESUMED, 1), step(2), step(1)]),
    "a later pause": (1, [step(1), step(2), fault(PAUSED, 1), fault(RESUMED, 1), step(1)]),
    "a pause of a third process": (1, [step(1), fault(PAUSED, 3), step(2), step(1)]),
}


@pytest.mark.parametrize(("count", "events"), HISTORIES.values(), ids=HISTORIES)
def test_violations(count, events):
    assert len(violations(terms_in(events))) == count


def test_a_term_is_open_until_its_cleanup_or_a_kill():
    events = [step(1), Event(KIND, [CLEANED_UP, "leader", 0], 1), step(2), fault(KILLED, 2), step(3)]
    assert [term.is_open for term in terms_in(events)] == [False, False, True]
