"""The simulation catches every mutant.

Each mutant runs with the seed that last caught it. A slow test checks that the same simulation passes without the
mutant. If that seed no longer catches the mutant, the test searches from seed 1, which takes longer.
``python tests mutants --record`` records the new seed.

The seeds are in `CAUGHT.txt`. The search fails after `mutant_search.BUDGET` seeds. The other simulations search in the
same way, each with its own limit.
"""

import faulthandler
import math
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from coord._consensus.raft import follower, quorum
from simulated.simulation import caught
from simulated.simulation.caught import Catch
from simulated.simulation.mutant_search import BROKEN, MISSED, SearchResult, checker_of, search, summary
from simulated.simulation.mutants import MUTANTS, applied
from simulated.simulation.mutation import Mutant, as_drawn
from simulated.simulation.simulator import Stuck
from simulated.simulation.truth import Violation
from support.rewrite import Edit, rewritten

#: Guards against dropping a table of mutants by accident.
_MUTANTS_MIN = 225
_CAUGHT = caught.read()
_SEARCH_SECONDS = 900.0


@pytest.mark.slow
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_mutant_is_caught(mutant: Mutant) -> None:
    if catch := _CAUGHT.get(mutant.name):
        result = search(mutant.name, catch.seed, 1, catch.chaos_seconds)
        assert result.checker != BROKEN, result.message
        if result.seeds:
            return
    # A search may take longer than the hang timeout of other tests.
    faulthandler.dump_traceback_later(_SEARCH_SECONDS, exit=True)
    result = search(mutant.name)
    assert result.seeds, f"{mutant.name}: {result.checker} {result.message}"
    mutant.try_seed(result.seeds)


#: The simulations that catch a mutant, without duplicates. `test_scenarios` runs the scenarios.
_SIMULATIONS = {
    f"{mutant.profile.__name__}-{catch.seed}-{catch.chaos_seconds:g}": (mutant, catch)
    for mutant in MUTANTS
    if (catch := _CAUGHT.get(mutant.name)) and mutant.scenario is None
}


@pytest.mark.slow
@pytest.mark.parametrize("name", _SIMULATIONS)
def test_the_simulation_passes_without_the_mutant(name: str) -> None:
    mutant, catch = _SIMULATIONS[name]
    mutant.try_seed(*catch)


def test_every_mutant_has_a_unique_name_and_an_origin() -> None:
    names = [mutant.name for mutant in MUTANTS]
    assert len(set(names)) == len(names) >= _MUTANTS_MIN
    for mutant in MUTANTS:
        assert mutant.origin, f"no origin: {mutant.name}"


def test_every_recorded_catch_belongs_to_a_mutant() -> None:
    assert _CAUGHT.keys() <= {mutant.name for mutant in MUTANTS}


def test_mutants_with_the_same_seed_share_a_simulation(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(caught, "FILE", tmp_path / "caught")
    one, two, other = [mutant for mutant in MUTANTS if mutant.profile is as_drawn and not mutant.scenario][:3]
    catches = {other.name: Catch(4, 2.5), one.name: Catch(3, 1.5), two.name: Catch(3, math.inf)}
    caught.write(caught.together([one, two, other], catches))
    expected = {one.name: Catch(3, math.inf), two.name: Catch(3, math.inf), other.name: Catch(4, 2.5)}
    assert list(caught.read().items()) == list(expected.items())


def test_a_mutant_is_reverted_after_its_context() -> None:
    before = follower.on_append.__code__
    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == "an acknowledgement names the end of the log")
    with applied(mutant):
        assert follower.on_append.__code__ is not before
    assert follower.on_append.__code__ is before


def test_a_codec_mutant_leaves_nothing_in_the_header_cache() -> None:
    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == "frames of another group are accepted")
    assert search(mutant.name, 1, 1).seeds
    mutant.try_seed(1)


def test_a_missed_mutant_is_reported() -> None:
    name = "a conflicting tail is kept"
    missed = search(name, budget=0)
    assert missed[:3] == (name, 0, MISSED)
    text = "\n".join(summary({name: [missed], "another": [SearchResult("another", 3, "R2", "", 0.1)]}, 10))
    assert "1 of 2 caught" in text and f"Not caught: {name}" in text


@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ("core.send_when_durable(", "renamed.send(", "NameError"),
        ("core.send_when_durable(", "core.renamed(", "AttributeError"),
        ("core.send_when_durable(", "core.send(0, 0, 0, ", "TypeError"),
        ("core.renamed(", "core.send(", "0 times"),
    ],
)
def test_an_outdated_mutant_fails_its_test(old: str, new: str, error: str, monkeypatch: pytest.MonkeyPatch) -> None:
    outdated = replace(MUTANTS[0], edits=(Edit(follower, "_acknowledge", old, new),), scenario=None)
    monkeypatch.setattr("simulated.simulation.mutants.MUTANTS", [outdated])
    result = search(outdated.name)
    assert result[:3] == (outdated.name, 0, BROKEN)
    with pytest.raises(AssertionError, match=error):
        test_a_mutant_is_caught(outdated)


def test_an_outdated_edit_fails_even_if_its_exception_is_handled() -> None:
    edit = Edit(quorum, "majority", "count // 2", "renamed // 2")
    with pytest.raises(RuntimeError, match="NameError"), rewritten([edit]), suppress(NameError):
        quorum.majority(3)


@pytest.mark.parametrize(
    ("error", "checker"),
    [
        (Stuck("at 3.1: nobody leads"), "liveness"),
        (Violation("at 3.1: a: R2: commits 3 of term 1"), "R2"),
        (Violation("at 3.1: a: lost durable data (rot): kept this"), "recovery"),
        (Violation("at 3.1: a: elected within the lease of b"), "rules"),
        (AssertionError("entry 3 after 1"), "stated invariant"),
    ],
)
def test_a_failure_is_attributed_to_its_checker(error: AssertionError, checker: str) -> None:
    with pytest.raises(AssertionError) as caught:
        raise error
    assert checker_of(caught.value) == checker
