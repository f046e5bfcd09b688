"""Random schedules with fixed seeds, scripted scenarios, and the mutants that they catch."""

from __future__ import annotations

from collections import Counter

import pytest

from paxos.mutants import MUTANTS, first_catch
from paxos.scenarios import SCENARIOS
from paxos.schedules import registers, three_phase
from support.slow import slow


@pytest.mark.parametrize("first", [0, *slow(*range(500, 5000, 500))])
def test_registers(first):
    assert sum(map(registers, range(first, first + 500)), Counter()).keys() >= {"epochs", "forwards", "dropping"}


@pytest.mark.parametrize("first", [0, *slow(250)])
def test_three_phase(first):
    assert sum(map(three_phase, range(first, first + 250)), Counter()).keys() == {"committed", "aborted", "blocked"}


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_scenario(scenario):
    scenario()


@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_caught(name):
    assert first_catch(name)
