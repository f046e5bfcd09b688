"""Runs a scenario, a seed or a mutant as a test."""

import pytest

from simulated.postgres.backend_mutants import MUTANTS
from simulated.postgres.invariants import Violation
from simulated.postgres.random_faults import RandomRun
from simulated.postgres.scripted_recoveries import SCENARIOS
from simulated.postgres.virtual_group import Group
from support.rewrite import rewritten

SEEDS = range(60)


def run_scenario(name: str, listens: bool) -> None:
    for seed in range(3):  # the seed chooses the drift of the clocks
        with Group(seed, listens=listens) as group:
            SCENARIOS[name](group)


def run_seed(seed: int) -> None:
    try:
        RandomRun(seed).run()
    except Violation as violation:
        pytest.fail(f"{violation}\npython tests postgres-simulation --seed {seed} --count 1 --trace")


def catch_mutant(name: str) -> None:
    mutant = MUTANTS[name]
    violations = []
    with rewritten([mutant.edit]):
        for seed in SEEDS:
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
