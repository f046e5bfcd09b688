"""Searches every order of events in a three-phase commit with three sites and two recoveries, using coord's rules.

Any message that was sent may arrive at any time or never, which covers every partition, pause and crash.
"""

from collections import deque
from functools import cache

import pytest

from coord._consensus.machine import roster
from coord._consensus.paxos import synod
from coord._consensus.paxos import three_phase as rules
from coord._consensus.paxos.three_phase import ABORT, COMMIT, FIRST, NO, YES, ParticipantState
from support.rewrite import Edit, rewritten

SITES = (0, 1, 2)
BALLOTS = (FIRST, synod.ballot_of(1, 1, 1), synod.ballot_of(2, 2, 1))
#: Replaces the coordinator's proposal once it has aborted. Sites may accept it, which only adds states.
GIVEN_UP = b"given up"


def search(first, following, is_mixed):
    """Return the number of states visited, and the first state with mixed outcomes or None."""
    seen, queue = {first}, deque([first])
    while queue:
        state = queue.popleft()
        if is_mixed(state):
            return len(seen), state
        for after in following(*state):
            if after not in seen:
                seen.add(after)
                queue.append(after)
    return len(seen), None


def put(row, place, value):
    return (*row[:place], value, *row[place + 1 :])


def quorum_form(crash=lambda site: site, ballots=BALLOTS, phase=rules.ASKED, precommit=None):
    vote, promise, accept, learn = map(cache, (rules.vote, rules.promise, rules.accept, rules.learn))

    def following(sites, proposals, promises, accepted, decided):
        for number, site in enumerate(sites):
            for after in (vote(site, True), vote(site, False), crash(site), *(learn(site, one) for one in decided)):
                if after not in (None, site):
                    yield put(sites, number, after), proposals, promises, accepted, decided
            for at, ballot in enumerate(ballots):
                if proposals[at] is None:
                    if at and promises[at][number] is None and (after := promise(site, ballot)):
                        reported = put(promises, at, put(promises[at], number, site.cell[1:3]))
                        yield put(sites, number, after), proposals, reported, accepted, decided
                elif number not in accepted[at] and (after := accept(site, ballot, proposals[at])):
                    yield (
                        put(sites, number, after),
                        proposals,
                        promises,
                        put(accepted, at, accepted[at] | {number}),
                        decided,
                    )
        for at, proposal in enumerate(proposals):
            if proposal is not None:
                if proposal != GIVEN_UP and roster.is_majority(accepted[at], SITES):
                    yield sites, proposals, promises, accepted, decided | {proposal}
            elif at:
                if value := rules.choose({number: one for number, one in enumerate(promises[at]) if one}, SITES):
                    yield sites, put(proposals, at, value), promises, accepted, decided
            else:
                if rules.may_precommit({number: site.phase for number, site in enumerate(sites)}, SITES):
                    yield sites, put(proposals, 0, COMMIT), promises, accepted, decided
                if ABORT not in decided:
                    yield sites, put(proposals, 0, GIVEN_UP), promises, accepted, decided | {ABORT}

    def is_mixed(state):
        found = {site.phase for site in state[0]} | state[4]
        return COMMIT in found and (ABORT in found or NO in found)

    return search(
        ((ParticipantState(phase),) * 3, (precommit, None, None), ((None,) * 3,) * 3, (frozenset(),) * 3, frozenset()),
        following,
        is_mixed,
    )


def test_no_order_with_one_recovery_mixes_outcomes():
    assert quorum_form(ballots=BALLOTS[:2])[1] is None


@pytest.mark.slow
def test_no_order_with_two_recoveries_mixes_outcomes():
    assert quorum_form() == (252_313, None)


MUTANTS = {
    "no quorum": Edit(roster, "is_majority", "> len(of)", "> 0"),
    "promises are ignored": Edit(
        synod, "accept", "offered[fields.CELL_ACCEPTED] < cell[fields.CELL_PROMISED]", "False"
    ),
    "any precommit commits": Edit(
        rules, "choose", "promises.values())", "promises.values(), key=lambda one: one[1] == COMMIT)"
    ),
    "one vote is enough": Edit(rules, "may_precommit", "all(", "any("),
}


@pytest.mark.slow
@pytest.mark.parametrize("edit", MUTANTS.values(), ids=MUTANTS)
def test_a_mutant_mixes_outcomes(edit):
    with rewritten([edit]):
        # Two smaller scopes are enough to catch these mutants.
        assert quorum_form(ballots=BALLOTS[:2])[1] or quorum_form(phase=YES, precommit=COMMIT)[1]


@pytest.mark.slow
@pytest.mark.parametrize(
    "left", [lambda cell: (cell[0], *synod.EMPTY[1:]), lambda cell: (cell[1], *cell[1:])], ids=["precommit", "promise"]
)
def test_a_crash_that_loses_durable_state_mixes_outcomes(left):
    assert quorum_form(lambda site: ParticipantState(site.phase, left(site.cell)), BALLOTS[:2], YES)[1]


@pytest.mark.parametrize(("sides", "breaks"), [([SITES], False), ([(0,), (1, 2)], True)], ids=["together", "cut"])
def test_the_textbook_protocol_breaks_in_a_partition(sides, breaks):
    """All sites have voted yes, and the coordinator dies while it sends its precommits.

    Sites that can reach each other commit if one of them has a precommit, and abort otherwise.
    """

    def following(*sites):
        yield from (put(sites, number, "precommit") for number in SITES if sites[number] == YES)
        for side in sides:
            outcome = COMMIT if {sites[number] for number in side} & {"precommit", COMMIT} else ABORT
            yield tuple(outcome if number in side else site for number, site in enumerate(sites))

    assert bool(search((YES,) * 3, following, lambda sites: {COMMIT, ABORT} <= set(sites))[1]) == breaks
