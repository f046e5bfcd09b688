"""Every state and event of a term, and the rules for the end of a leader's work."""

import itertools

import pytest

from coord._features.elections import endings
from coord._features.elections.endings import Happened
from coord._features.elections.term import Event, State, Term
from coord.errors import LeadershipLost, LockLost, LockTimeout, OutcomeUnknown, Unavailable

TABLE = """
               GRANTED  WITHDRAWN  STEP_DOWN      EXPIRED  TASKS_ENDED  CALLS_ENDED  RELEASED  FORKED
CAMPAIGNING    LEADING  ENDED      -              -        -            -            -         INHERITED
LEADING        -        -          STEPPING_DOWN  LOST     -            -            -         INHERITED
STEPPING_DOWN  -        -          -              LOST     DRAINING     -            -         INHERITED
DRAINING       -        -          -              LOST     -            RELEASING    -         INHERITED
RELEASING      -        -          -              -        -            -            ENDED     INHERITED
LOST           -        -          -              -        ENDED        -            -         INHERITED
ENDED          -        -          -              -        -            -            -         -
INHERITED      -        -          -              -        -            -            -         -
"""

VERDICTS = """
                             HOOK    SHARD   RUN     ASYNC_RUN  LEAD        LEADER_ONLY
return/NOTHING               ACCEPT  ACCEPT  ACCEPT  ACCEPT     ACCEPT      ACCEPT
return/STOPPING              ACCEPT  ACCEPT  ACCEPT  ACCEPT     ACCEPT      ACCEPT
return/LOSS                  ACCEPT  ACCEPT  REPEAT  REPEAT     RAISE_LOSS  ACCEPT
return/DISMISSAL             ACCEPT  ACCEPT  REPEAT  ACCEPT     ACCEPT      ACCEPT
return/DISMISSAL+TRANSFER    ACCEPT  ACCEPT  REPEAT  REPEAT     ACCEPT      ACCEPT
error/NOTHING                FAIL    FAIL    ACCEPT  ACCEPT     ACCEPT      ACCEPT
error/LOSS                   FAIL    FAIL    REPEAT  ACCEPT     ACCEPT      ACCEPT
error/DISMISSAL+TRANSFER     FAIL    FAIL    REPEAT  REPEAT     ACCEPT      ACCEPT
error/CANCELLATION           ACCEPT  ACCEPT  REPEAT  REPEAT     RAISE_LOSS  RAISE_LOSS
lost/NOTHING                 FAIL    FAIL    REPEAT  REPEAT     ACCEPT      ACCEPT
lost/LOSS                    REPEAT  REPEAT  REPEAT  REPEAT     ACCEPT      ACCEPT
timeout/NOTHING              FAIL    FAIL    ACCEPT  ACCEPT     ACCEPT      ACCEPT
timeout/DISMISSAL+TRANSFER   FAIL    FAIL    REPEAT  REPEAT     ACCEPT      ACCEPT
timeout/LOSS                 REPEAT  REPEAT  REPEAT  ACCEPT     ACCEPT      ACCEPT
exit/NOTHING                 FAIL    FAIL    ACCEPT  ACCEPT     ACCEPT      ACCEPT
exit/STOPPING+LOSS           ACCEPT  ACCEPT  ACCEPT  ACCEPT     ACCEPT      ACCEPT
"""
ERRORS = {
    "return": None,
    "error": ValueError(),
    "lost": LeadershipLost("lost"),
    "timeout": Unavailable("late"),
    "exit": SystemExit(),
}


def cells(table):
    columns, *rows = map(str.split, table.strip().splitlines())
    return {(row[0], column): cell for row in rows for column, cell in zip(columns, row[1:], strict=True)}


def after(state, event):
    term = Term(None, None)
    term.state = state
    return term.state if term.apply(event) else None


def histories(state=State.CAMPAIGNING):
    """Yield the events of each complete path. A cycle would exceed the recursion limit."""
    events = [event for event in Event if after(state, event)]
    if not events:
        assert state in (State.ENDED, State.INHERITED)
        yield []
    for event in events:
        for rest in histories(after(state, event)):
            yield [event, *rest]


def test_every_transition():
    pairs = itertools.product(State, Event)
    found = {(state.name, event.name): getattr(after(state, event), "name", "-") for state, event in pairs}
    assert found == cells(TABLE)


def test_a_term_ends_only_after_its_tasks_and_a_lost_term_is_not_released():
    elected = [events for events in histories() if Event.GRANTED in events and Event.FORKED not in events]
    assert len(elected) == 4
    for events in elected:
        assert Event.TASKS_ENDED in events
        assert (Event.RELEASED in events) is not (Event.EXPIRED in events)


@pytest.mark.parametrize(("ending", "form"), list(cells(VERDICTS)))
def test_the_verdict(ending, form):
    error, events = ending.split("/")
    happened = Happened(sum(Happened[name].value for name in events.split("+")))
    assert endings.decide(getattr(endings, form), ERRORS[error], happened).name == cells(VERDICTS)[ending, form]


@pytest.mark.parametrize("kind", [Unavailable, OutcomeUnknown, LockTimeout, LockLost, LeadershipLost])
def test_a_loss_excuses_the_errors_of_an_outage_except_in_on_revoked(kind):
    forms = endings.HOOK, endings.SHARD, endings.REVOKED_HOOK
    assert [endings.decide(form, kind(""), Happened.LOSS).name for form in forms] == ["REPEAT", "REPEAT", "FAIL"]
