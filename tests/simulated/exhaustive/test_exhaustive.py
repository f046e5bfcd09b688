"""Complete searches of small scopes, which must find no violation, and searches that must find each mutant.

``python tests exhaustive --known`` also searches the larger scopes.
"""

from dataclasses import replace

import pytest

from simulated.exhaustive.frozen import rename, swap_names
from simulated.exhaustive.known import QUICK, SMALL, problem_of
from simulated.exhaustive.mutants import MUTANTS, TWO_LEAD, Mutant, applied
from simulated.exhaustive.rules import differ_at
from simulated.exhaustive.scope import Scope
from simulated.exhaustive.search import ORDERS, Outcome, Search
from simulated.exhaustive.trace import Trace
from support.slow import slow


@pytest.mark.parametrize("name", ["slow disks", *slow(*(name for name in SMALL if name != "slow disks"))])
def test_a_small_scope_has_no_violation(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    scope, states = SMALL[name]
    outcome = Search(scope).run()
    with capsys.disabled():
        print(f"\n{name}: {outcome.describe()}")
    problem = problem_of(outcome, states)
    assert not problem, f"{problem}\n{_trace_text(scope, outcome)}"


@pytest.mark.slow
def test_an_old_leader_and_a_new_one_answer_no_stale_read() -> None:
    """A complete search takes too long. Bugs in read confirmation show within the first hundred states."""
    outcome = Search(TWO_LEAD).run(max_states=5_000)
    assert not outcome.violation, _trace_text(TWO_LEAD, outcome)


def test_a_violation_an_incomplete_search_or_a_changed_state_count_is_reported() -> None:
    scope, states = SMALL["slow disks"]
    assert "expected 1:" in problem_of(Search(scope).run(), 1)
    assert "not explored" in problem_of(Search(scope).run(max_states=100), states)
    mutant = MUTANTS[0]
    with applied(mutant):
        outcome = Search(mutant.scope).run()
    assert problem_of(outcome, outcome.states) == outcome.violation != ""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mutant", "harm_only"),
    [pytest.param(each, False, id=f"{each.name}-invariant") for each in MUTANTS]
    + [pytest.param(mutant, True, id=f"{mutant.name}-harm") for mutant in MUTANTS if mutant.harm],
)
def test_a_mutant_is_caught(mutant: Mutant, harm_only: bool, capsys: pytest.CaptureFixture[str]) -> None:
    """Each mutant breaks an invariant. With `harm_only`, the search must also find the harm that users would see."""
    scope = mutant.scope
    if harm_only:
        scope = replace(mutant.harm_scope or scope, harm_only=True)
    with applied(mutant):
        outcome = Search(scope).run(max_states=300_000)
        assert outcome.violation, f"not found in {outcome.states} states"
        trace = Trace(scope)
        # Replaying on live cores rules out a bug in the search.
        assert trace.replay(outcome.steps), "the replay does not reproduce the violation"
    with capsys.disabled():
        print(f"\n{mutant.name}: {len(outcome.steps)} steps, {outcome.states} states: {trace.violation}")
    # The same steps must pass without the mutant.
    assert not _violation_in_replay(scope, outcome), "the steps also fail without the mutant"


def _violation_in_replay(scope: Scope, outcome: Outcome) -> str:
    """Replay the steps without the mutant, as far as they are possible, and return the violation or ""."""
    trace = Trace(scope)
    try:
        return trace.replay(outcome.steps)
    except AssertionError as error:
        return "" if "nobody said that" in str(error) else str(error)


def test_a_trace_is_readable() -> None:
    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == "two votes in one term")
    scope = replace(mutant.scope, harm_only=True)
    with applied(mutant):
        text = _trace_text(scope, Search(scope).run())
    assert "times out" in text
    assert "VoteRequest(term=1" in text
    assert "led term 1, now" in text.splitlines()[-1]


@pytest.mark.slow
def test_dropping_dead_letters_loses_no_group() -> None:
    scope = replace(QUICK, terms=2, entries=0, opening=("a stands", "a > b", "b > a", "a > c", "c > a"))
    kept = replace(scope, dead_letters=True)
    dropped_groups, kept_groups = _groups(scope), _groups(kept)
    assert len(kept_groups) > 100, "too few to prove anything"
    assert dropped_groups == kept_groups, (
        f"{len(dropped_groups)} groups of members, but {len(kept_groups)} with dead letters"
    )


def _groups(scope: Scope) -> set[int]:
    """Return a hash of every reachable group of three members, regardless of their names."""
    search = Search(scope)
    assert search.run().complete
    names = [swap_names(order) for order in ORDERS]
    return {min(hash(frozenset(rename(group, called))) for called in names) for group in search.groups()}


def test_limits_end_a_search() -> None:
    outcome = Search(Scope(terms=2)).run(max_states=1000)
    assert not outcome.complete
    assert outcome.frontier > 0
    assert outcome.states >= 1000


def test_logs_that_share_an_entry_share_all_before_it() -> None:
    assert differ_at(((0, 1, 1, 1), (0, 2, 2, 1)), ((0, 1, 1, 1), (0, 3, 2, 1))) == 0
    assert differ_at(((0, 1, 1, 1), (0, 2, 2, 1)), ((0, 2, 1, 1), (0, 2, 2, 1))) == 2
    assert differ_at(((0, 1, 1, 2),), ((0, 1, 1, 1), (0, 1, 2, 1))) == 2
    assert differ_at((), ((0, 1, 1, 1),)) == 0
    assert len(ORDERS) == 6


def _trace_text(scope: Scope, outcome: Outcome) -> str:
    trace = Trace(scope)
    trace.replay(outcome.steps)
    return trace.text()
