"""Runs the scripted scenarios, with ``COORD_STORIES`` seeds each and with every seed that catches a mutant."""

import os
from collections.abc import Callable

import pytest

from simulated.simulation import caught
from simulated.simulation.mutants import MUTANTS
from simulated.simulation.scenarios import SCENARIOS
from simulated.simulation.scenarios_changes import CHANGE_SCENARIOS
from simulated.simulation.scenarios_demotions import DEMOTION_SCENARIOS
from simulated.simulation.scenarios_disks import DISK_SCENARIOS
from simulated.simulation.scenarios_follower_commit import FOLLOWER_COMMIT_SCENARIOS
from simulated.simulation.scenarios_follower_reads import FOLLOWER_READ_SCENARIOS
from simulated.simulation.scenarios_locks import LOCK_SCENARIOS
from simulated.simulation.scenarios_members import MEMBER_SCENARIOS
from simulated.simulation.scenarios_protocol import PROTOCOL_SCENARIOS
from simulated.simulation.scenarios_silence import SILENCE_SCENARIOS

_ALL = [*SCENARIOS, *DISK_SCENARIOS, *MEMBER_SCENARIOS, *CHANGE_SCENARIOS, *LOCK_SCENARIOS, *SILENCE_SCENARIOS]
_ALL += DEMOTION_SCENARIOS + FOLLOWER_COMMIT_SCENARIOS + FOLLOWER_READ_SCENARIOS + PROTOCOL_SCENARIOS
_SEEDS = range(1, 1 + int(os.environ.get("COORD_STORIES", "1")))
_CAUGHT = caught.read()
#: Pairs of a scenario and a seed, without duplicates.
_CASES = dict.fromkeys(
    [(scenario, seed) for scenario in _ALL for seed in _SEEDS]
    + [(mutant.scenario, _CAUGHT[mutant.name].seed) for mutant in MUTANTS if mutant.scenario and mutant.name in _CAUGHT]
)


@pytest.mark.parametrize(("scenario", "seed"), _CASES, ids=lambda what: getattr(what, "__name__", str(what)))
def test_scenario(scenario: Callable[[int], None], seed: int) -> None:
    scenario(seed)


def test_every_scenario_that_catches_a_mutant_also_runs_without_it() -> None:
    assert {mutant.scenario for mutant in MUTANTS if mutant.scenario} <= set(_ALL)
