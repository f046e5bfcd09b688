"""The PostgreSQL simulation with workers of 0.4.0. It is deterministic, but runs git to get that release."""

from __future__ import annotations

import pytest

from simulated.postgres.backend_mutants import MUTANTS
from simulated.postgres.runs import MIXED_SEEDS, catch_mutant, run_scenario, run_seed
from simulated.postgres.scripted_recoveries import MIXED_SCENARIOS
from support.slow import seed_parameters


@pytest.mark.parametrize("listens", [True, False], ids=["notified", "polling"])
@pytest.mark.parametrize("name", MIXED_SCENARIOS)
def test_scenario(name, listens):
    run_scenario(name, listens)


@pytest.mark.parametrize("number", seed_parameters(4, 20))
def test_random_faults(number):
    run_seed(MIXED_SEEDS[number])


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in MUTANTS if MUTANTS[name].scenario in MIXED_SCENARIOS])
def test_a_mutant_is_caught(name):
    catch_mutant(name)
