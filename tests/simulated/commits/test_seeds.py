"""Fixed seeds of the simulation of two-phase commit, and for each known mistake one that catches it."""

from __future__ import annotations

from collections import Counter

import pytest

from commits.failover import FailoverSimulation
from commits.mutants import MUTANTS, first_catch
from commits.simulation import FAULTS, CommitSimulation, protocol_2

#: Where the hunt begins: `python tests commits --mutants` tells.
FIRST = {
    "an intent does not keep the lock": 31,
    "a resolver rolls back the branch of an intent": 10,
    "databases of one name are taken for the same": 16,
    '"abort" is forgotten': 8,
    '"abort" is not written': 8,
    "after a commit that fails the others are rolled back": 12,
    "no answer of the database counts as an abort": 12,
    "a commit that fails is acknowledged": 1,
    "a put ignores intents": 1,
    "a transaction ignores intents": 1,
    "an intent ends with its session": 1,
    "an intent is aborted without its database": 1,
    "a row is deleted before it is mirrored": 4,
    "an evicted commit is presumed to have aborted": 1,
    "a branch of any age is presumed to have aborted": 1,
}


def test_seeds():
    seen = sum((CommitSimulation(seed).run() for seed in range(10)), Counter())
    assert seen.keys() >= {*FAULTS, "committed", "aborted", "in doubt"}


def test_seeds_under_protocol_2():
    with protocol_2():
        assert all(CommitSimulation(seed).run()["committed"] for seed in (10, 11))


def test_seeds_with_failovers():
    seen = sum((FailoverSimulation(seed).run() for seed in range(2)), Counter())
    assert seen["reappeared"] > seen["reported"] > 0


def test_a_seed_repeats():
    assert CommitSimulation(1).run() == CommitSimulation(1).run()


@pytest.mark.parametrize("name", MUTANTS)
def test_a_mistake_is_caught(name):
    assert first_catch(name, range(FIRST.get(name, 0), 150))
