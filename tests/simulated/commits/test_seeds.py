"""Fixed seeds of the simulation of two-phase commit, and the recorded seed of each mutant."""

from __future__ import annotations

from collections import Counter

import pytest

from commits.failover import FailoverSimulation
from commits.mutants import MUTANTS, first_catch, recorded_seeds, simulate
from commits.simulation import FAULTS, CommitSimulation, protocol_2


@pytest.mark.parametrize(
    "seeds", [pytest.param((0, 3), id="two"), pytest.param((1, 2, *range(4, 10)), id="eight", marks=pytest.mark.slow)]
)
def test_transactions_stay_atomic_under_faults(seeds):
    seen = sum((CommitSimulation(seed).run() for seed in seeds), Counter())
    assert seen.keys() >= {*FAULTS, "committed", "aborted", "in doubt"}


@pytest.mark.parametrize("seed", [10, pytest.param(11, marks=pytest.mark.slow)])
def test_transactions_stay_atomic_under_protocol_2(seed):
    with protocol_2():
        assert CommitSimulation(seed).run()["committed"]


@pytest.mark.parametrize("short", [True, pytest.param(False, marks=pytest.mark.slow)], ids=["short", "full"])
def test_transactions_stay_atomic_across_database_failovers(short):
    seen = sum((FailoverSimulation(seed, short).run() for seed in range(2)), Counter())
    assert seen["reappeared"] > seen["reported"] > 0


def test_a_seed_repeats():
    assert CommitSimulation(1, short=True).run() == CommitSimulation(1, short=True).run()


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_caught(name):
    seed = recorded_seeds().get(name, 0)
    assert first_catch(name, [seed]), (
        f"Seed {seed} does not catch this mutant. Any change to the timing of messages can cause that. "
        "Run `python tests commits --mutants --record` to find new seeds."
    )


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
def test_the_seed_of_a_mutant_passes_without_the_mutant(name):
    simulate(name, recorded_seeds().get(name, 0))
