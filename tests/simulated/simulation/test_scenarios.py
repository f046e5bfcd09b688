"""Stories: what was found once, or what chance would find too seldom.

``COORD_STORIES`` is how many seeds each is told for. One is enough to catch the mistakes that are known, but for those
stories of which `caught` knows better.
"""

from __future__ import annotations

import os
from collections.abc import Callable

import pytest

from simulation import caught
from simulation.mutant import MUTANTS
from simulation.scenarios import STORIES
from simulation.scenarios_changes import CHANGE_STORIES
from simulation.scenarios_demotions import DEMOTION_STORIES
from simulation.scenarios_disks import DISK_STORIES
from simulation.scenarios_follower_commit import FOLLOWER_COMMIT_STORIES
from simulation.scenarios_locks import LOCK_STORIES
from simulation.scenarios_members import MEMBER_STORIES
from simulation.scenarios_silence import SILENCE_STORIES

_ALL = [*STORIES, *DISK_STORIES, *MEMBER_STORIES, *CHANGE_STORIES, *LOCK_STORIES, *SILENCE_STORIES]
_ALL += DEMOTION_STORIES + FOLLOWER_COMMIT_STORIES
_SEEDS = range(1, 1 + int(os.environ.get("COORD_STORIES", "1")))
_CAUGHT = caught.read()
#: Each story and seed, once; among them all by which a mistake is caught.
_TOLD = dict.fromkeys(
    [(story, seed) for story in _ALL for seed in _SEEDS]
    + [(mutant.story, _CAUGHT[mutant.name].seed) for mutant in MUTANTS if mutant.story and mutant.name in _CAUGHT]
)


@pytest.mark.parametrize(("story", "seed"), _TOLD, ids=lambda what: getattr(what, "__name__", str(what)))
def test_story(story: Callable[[int], None], seed: int) -> None:
    story(seed)


def test_every_story_that_catches_a_mistake_is_told() -> None:
    assert {mutant.story for mutant in MUTANTS if mutant.story} <= set(_ALL)
