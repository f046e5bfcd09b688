"""Random schedules with fixed seeds, scripted scenarios, and the mutants that they catch."""

from __future__ import annotations

from collections import Counter

import pytest

from paxos.mutants import MUTANTS, first_catch
from paxos.scenarios import SCENARIOS
from paxos.schedules import registers, three_phase


@pytest.mark.parametrize("first", range(0, 5000, 1000))
def test_registers(first):
    assert sum(map(registers, range(first, first + 1000)), Counter()).keys() >= {"epochs", "forwards", "dropping"}


def test_three_phase():
    assert sum(map(three_phase, range(500)), Counter()).keys() == {"committed", "aborted", "blocked"}


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_scenario(scenario):
    scenario()


@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_caught(name):
    assert first_catch(name)
