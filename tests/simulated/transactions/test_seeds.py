"""Fixed seeds of the simulation of two-phase commit, and the recorded seed of each mutant."""

from collections import Counter

import pytest

from simulated.transactions.failover import FailoverSimulation
from simulated.transactions.mutants import MUTANTS, first_catch, recorded_seeds, simulate
from simulated.transactions.simulation import FAULTS, CommitSimulation, protocol_2

#: Any change to the timing of messages can outdate a mutant's recorded seed, so its test tries this many more.
FURTHER_SEEDS = 100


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


def catch_mutant(name, first_seed, further_seeds=FURTHER_SEEDS):
    """Return a seed that fails with the mutant and passes without it."""
    seeds = range(first_seed, first_seed + further_seeds + 1)
    catch = first_catch(name, seeds)
    assert catch, f"No seed in {seeds} catches this mutant. `python tests commits --mutants --record` tries more."
    seed, _ = catch
    simulate(name, seed)
    return seed


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_caught(name):
    catch_mutant(name, recorded_seeds().get(name, 0))


@pytest.mark.slow
def test_the_search_continues_after_an_outdated_seed():
    name = "a commit overrules an abort"
    outdated = next(seed for seed in range(FURTHER_SEEDS) if not first_catch(name, [seed]))
    assert catch_mutant(name, outdated) > outdated
    with pytest.raises(AssertionError, match="No seed"):
        catch_mutant(name, outdated, further_seeds=0)
