"""Fixed seeds of the simulation of two-phase commit, and for each known mistake one that catches it."""

from __future__ import annotations

from collections import Counter

import pytest

from commits.mistakes import MISTAKES, hunt
from commits.world import FAULTS, World

#: Where the hunt begins: `python tests commits --mutants` tells.
FIRST = {
    "an intent does not keep the lock": 27,
    "a resolver rolls back the branch of an intent": 10,
    "databases of one name are taken for the same": 9,
    '"abort" is forgotten': 5,
    '"abort" is not written': 8,
    "after a commit that fails the others are rolled back": 3,
}


def test_seeds():
    seen = sum((World(seed).run() for seed in range(12)), Counter())
    assert seen.keys() >= {*FAULTS, "committed", "aborted", "in doubt"}


def test_a_seed_repeats():
    assert World(1).run() == World(1).run()


@pytest.mark.parametrize("name", MISTAKES)
def test_a_mistake_is_caught(name):
    assert hunt(name, range(FIRST.get(name, 0), 150))
