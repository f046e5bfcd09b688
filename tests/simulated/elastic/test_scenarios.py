"""A few seeds of every scenario of elastic groups, and of every mutant. `python tests elastic` runs more."""

from __future__ import annotations

import pytest

from elastic.mutants import MUTANTS, first_catch
from elastic.scenarios import SCENARIOS, Run
from support.slow import seed_parameters


@pytest.mark.parametrize("seed", seed_parameters(1, 2))
@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario(name, seed):
    assert SCENARIOS[name](Run(seed))


def test_a_seed_repeats():
    first, second = [], []
    for lines in (first, second):
        SCENARIOS["scaling"](Run(0, trace=lines.append))
    assert first
    assert first == second


@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_caught(name):
    assert first_catch(MUTANTS[name], range(40)) is not None
