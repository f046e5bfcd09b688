"""The simulation catches mistakes that are put back in; one that catches nothing proves nothing.

Each is tried where it was last caught, and the same world is run without it: so whoever makes that very mistake in the
product is caught here, too. Once the code has moved so far that it no longer shows there, it is hunted anew, which
takes longer; ``python tests mutants --record`` writes down where it shows now.
"""

from __future__ import annotations

import faulthandler
import math
from pathlib import Path

import pytest

from coord.raft import follower
from simulation import caught, mutants
from simulation.caught import Catch
from simulation.knobs import draw
from simulation.mutant import MUTANTS, applied
from simulation.mutants import BROKEN, MISSED, Hunt, hunt, oracle_of, summary
from simulation.mutation import Mutant, as_drawn
from simulation.run import PEACE, SEEDS
from simulation.simulator import Stuck
from simulation.truth import Violation

#: How many mistakes there are at least: none may get lost.
_MISTAKES = 225
_CAUGHT = caught.read()
_HUNT_SECONDS = 900.0


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_mistake_is_caught(mutant: Mutant) -> None:
    catch = _CAUGHT.get(mutant.name)
    if catch is not None and hunt(mutant.name, catch.seed, 1, catch.peace).seeds:
        return
    # A hunt takes longer than other tests may, but it does not hang for ever.
    faulthandler.dump_traceback_later(_HUNT_SECONDS, exit=True)
    found = hunt(mutant.name)
    assert found.seeds, f"{mutant.name}: {found.oracle} {found.said}"
    mutant.try_seed(found.seeds)


def _is_run_elsewhere(mutant: Mutant, catch: Catch) -> bool:
    """`test_stories` tells all stories, and `test_simulation` runs the first worlds as they are drawn."""
    if mutant.story is not None:
        return True
    return catch.seed in SEEDS and catch.peace <= PEACE and mutant.knobs_of(catch.seed) == draw(catch.seed)


#: Each world in which a mistake is caught, once.
_WORLDS = {
    f"{mutant.world.__name__}-{catch.seed}-{catch.peace:g}": (mutant, catch)
    for mutant in MUTANTS
    if (catch := _CAUGHT.get(mutant.name)) and not _is_run_elsewhere(mutant, catch)
}


@pytest.mark.parametrize("name", _WORLDS)
def test_nothing_is_wrong_there_without_the_mistake(name: str) -> None:
    """Else it would be caught whatever it does."""
    mutant, catch = _WORLDS[name]
    mutant.try_seed(*catch)


def test_no_mistake_got_lost() -> None:
    names = [mutant.name for mutant in MUTANTS]
    assert len(set(names)) == len(names) >= _MISTAKES
    for mutant in MUTANTS:
        assert mutant.origin, f"where does this come from: {mutant.name}"


def test_mistakes_that_show_in_one_world_share_it(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(caught, "FILE", tmp_path / "caught")
    one, two, other = [mutant for mutant in MUTANTS if mutant.world is as_drawn and not mutant.story][:3]
    catches = {other.name: Catch(4, 2.5), one.name: Catch(3, 1.5), two.name: Catch(3, math.inf)}
    caught.write(caught.together([one, two, other], catches))
    expected = {one.name: Catch(3, math.inf), two.name: Catch(3, math.inf), other.name: Catch(4, 2.5)}
    assert list(caught.read().items()) == list(expected.items())


def test_a_mistake_is_gone_when_it_was_looked_at() -> None:
    before = follower.on_append.__code__
    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == "an acknowledgement names the end of the log")
    with applied(mutant):
        assert follower.on_append.__code__ is not before
    assert follower.on_append.__code__ is before


def test_a_mistake_in_the_codec_leaves_nothing_in_its_cache() -> None:
    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == "frames of another group are taken in")
    assert hunt(mutant.name, 1, 1).seeds
    mutant.try_seed(1)


def test_what_is_not_caught_is_missed_and_what_breaks_the_harness_is_not_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    name = "a conflicting tail is kept"
    assert hunt(name, budget=0)[:3] == (name, 0, MISSED)

    def breaks(self: object, seed: int, peace: float) -> None:
        raise KeyError("whoever looks stumbles")

    monkeypatch.setattr("simulation.mutation.Mutant.try_seed", breaks)
    found = hunt(name, start=7)
    assert found[:3] == (name, 0, BROKEN)
    assert "seed 7" in found.said and "whoever looks stumbles" in found.said
    told = "\n".join(summary({name: [found], "another": [Hunt("another", 3, "R2", "", 0.1)]}, 10))
    assert "1 of 2 caught" in told and f"Not caught: {name}" in told


def test_a_hunt_for_all_is_written_down(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(mutants, "TABLE", tmp_path / "table")
    hunts = {mutant.name: [Hunt(mutant.name, 3, "R2", "", 0.1)] for mutant in MUTANTS}
    mutants.write_table(MUTANTS, hunts, 1, 10)
    text = mutants.TABLE.read_text(encoding="utf-8")
    assert f"{len(MUTANTS)} of {len(MUTANTS)} caught" in text
    assert f"| {MUTANTS[0].name} | {MUTANTS[0].origin} | 3 | R2 | 0.1 |\n" in text


@pytest.mark.parametrize(
    ("error", "oracle"),
    [
        (Stuck("at 3.1: nobody leads"), "liveness"),
        (Violation("at 3.1: a: R2: commits 3 of term 1"), "R2"),
        (Violation("at 3.1: a: lost what its disk had kept (rot): kept this"), "recovery"),
        (Violation("at 3.1: a: elected within the lease of b"), "rules"),
        (AssertionError("entry 3 after 1"), "stated invariant"),
    ],
)
def test_what_caught_it_is_named_by_its_kind(error: AssertionError, oracle: str) -> None:
    with pytest.raises(AssertionError) as caught:
        raise error
    assert oracle_of(caught.value) == oracle
