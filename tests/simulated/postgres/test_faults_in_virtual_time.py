"""The scripted scenarios, a few random runs, and the mutants. `python tests postgres-simulation` runs more seeds."""

from __future__ import annotations

import pytest

from postgres.backend_mutants import MUTANTS
from postgres.invariants import Violation
from postgres.random_faults import RandomRun
from postgres.scripted_faults import SCENARIOS
from postgres.virtual_group import Group
from simulation.rewrite import rewritten
from support.slow import seed_parameters


@pytest.mark.parametrize("listens", [True, False], ids=["notified", "polling"])
@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario(name, listens):
    for seed in range(3):  # the seed chooses the drift of the clocks
        with Group(seed, listens=listens) as group:
            SCENARIOS[name](group)


@pytest.mark.parametrize("seed", seed_parameters(16, 40))
def test_random_faults(seed):
    try:
        RandomRun(seed).run()
    except Violation as violation:
        pytest.fail(f"{violation}\npython tests postgres-simulation --seed {seed} --count 1 --trace")


def test_a_seed_repeats():
    first, second = [], []
    for lines in (first, second):
        RandomRun(0, lines.append).run()
    assert first
    assert first == second


@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_caught(name):
    mutant, violations = MUTANTS[name], []
    with rewritten([mutant.edit]):
        for seed in range(40):
            try:
                if mutant.scenario:
                    with Group(seed, listens=seed % 2 == 0) as group:
                        SCENARIOS[mutant.scenario](group)
                else:
                    RandomRun(seed).run()
            except Violation as violation:
                if str(violation).startswith(mutant.violation):
                    return
                violations.append(violation)
    pytest.fail(f"No run violated the rule {mutant.violation!r}. Other violations: {violations}")
