"""Runs every scenario and every mutant of elastic groups with a few seeds. `python tests elastic` runs more."""

import pytest

from simulated.elastic.mutants import MUTANTS, first_catch
from simulated.elastic.scenarios import SCENARIOS, Run
from support.slow import seed_parameters, slow

#: Where the search for a catching seed starts. `python tests elastic --mutants` prints these seeds.
FIRST_SEEDS = {
    "join=True does not prevent a bootstrap": 4,
    "a spare helps to bootstrap": 1,
    "a majority of the answer is a quorum": 1,
    "a proposer ignores an accepted membership": 3,
    "a needed voter is demoted": 1,
    "a missing voter is demoted without a successor": 1,
    "a recovery does not wait for its clock to reach the known tokens": 2,
    "the wait is shorter than session_ttl": 1,
}


@pytest.mark.parametrize("seed", seed_parameters(1, 2))
@pytest.mark.parametrize("name", [*(name for name in SCENARIOS if name != "chaos"), *slow("chaos")])
def test_scenario(name, seed):
    assert SCENARIOS[name](Run(seed))


def test_the_same_seed_gives_the_same_trace():
    first, second = [], []
    for lines in (first, second):
        SCENARIOS["scaling"](Run(0, trace=lines.append))
    assert first
    assert first == second


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_caught(name):
    assert first_catch(MUTANTS[name], range(FIRST_SEEDS.get(name, 0), 40)) is not None
