"""Random schedules with fixed seeds, scripted scenarios, and the mutants that they catch."""

from collections import Counter

import pytest

from simulated.paxos.mutants import MUTANTS, first_catch
from simulated.paxos.scenarios import SCENARIOS
from simulated.paxos.schedules import registers, three_phase
from support.slow import slow

#: Where the search for a catching seed starts. `python tests paxos --mutants` prints these seeds.
FIRST_SEEDS = {
    "an acceptance leaves before the sync": 363,
    "a read takes the newest of any majority": 297,
    "an older batch is applied again": 52,
    "no joint quorums": 39,
    "no rescan": 420,
    "a snapshot lacks the cells": 51,
    "a coordinator gives up after its precommit": 73,
}


@pytest.mark.parametrize("first", [0, *slow(*range(250, 5000, 250))])
def test_registers(first):
    assert sum(map(registers, range(first, first + 250)), Counter()).keys() >= {"epochs", "forwards", "dropping"}


@pytest.mark.parametrize("first", [0, *slow(250)])
def test_three_phase(first):
    assert sum(map(three_phase, range(first, first + 250)), Counter()).keys() == {"committed", "aborted", "blocked"}


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_scenario(scenario):
    scenario()


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_caught(name):
    assert first_catch(name, range(FIRST_SEEDS.get(name, 0), 5000))
