"""Runs the scripted scenarios, a few random runs, and the mutants.

`python tests postgres-simulation` runs more seeds.
"""

import pytest

from simulated.postgres.backend_mutants import MUTANTS
from simulated.postgres.random_faults import RandomRun
from simulated.postgres.runs import SEEDS, catch_mutant, run_scenario, run_seed
from simulated.postgres.scripted_recoveries import SCENARIOS
from support.slow import seed_parameters


@pytest.mark.parametrize("listens", [True, False], ids=["notified", "polling"])
@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario(name, listens):
    run_scenario(name, listens)


@pytest.mark.parametrize("number", seed_parameters(4, 40))
def test_random_faults(number):
    run_seed(SEEDS[number])


@pytest.mark.slow
def test_a_restore_of_a_copy_from_during_an_earlier_restore():
    RandomRun(553851837).run()


def test_the_same_seed_gives_the_same_trace():
    first, second = [], []
    for lines in (first, second):
        RandomRun(0, lines.append).run()
    assert first
    assert first == second


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_caught(name):
    catch_mutant(name)
