"""The remedy of `lock wait` if processes wait for each other's locks."""

import random

import pytest

from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.lock_table import HoldRecord, Waiting
from coord._consensus.names import election_lock, job_lock, slots_job
from coord._reporting.state_report import ROWS_MAX, LockView, lock_facts
from coord._reporting.work_problems import work_problems

pytestmark = pytest.mark.quick


def remedies(locks):
    """Return the remedy for each lock. `locks` maps a name to the sessions that hold it, and those that await it."""
    views = [
        LockView(
            name,
            1,
            [HoldRecord(name, id, 1, f"p{id}~instance", False, 0, 1, 0, b"", 0, 1) for id in holders],
            [Waiting(name, id, 2, f"p{id}~instance", False, 0, 0, b"", 0, 2) for id in waiters],
        )
        for name, (holders, waiters) in locks.items()
    ]
    return {problem.name: problem.remedy for problem in work_problems(lock_facts(views, 100 * NANOSECONDS))}


def in_cycles(locks):
    return {name for name, remedy in remedies(locks).items() if "each other" in remedy}


def test_the_remedy_names_only_the_processes_and_locks_of_the_cycle():
    found = remedies({"x": ([1], [3, 2]), "y": ([2], [1]), "z": ([3], [4])})
    assert found["x"] == found["y"]
    assert found["x"] == (
        "p1 and p2 wait for each other's locks: 'x' and 'y'. If they stay blocked, restart one of these processes. "
        "To prevent this, take the locks in the same order everywhere."
    )
    assert found["z"].startswith("If the holder hangs")


@pytest.mark.parametrize(
    "locks",
    [
        pytest.param({"x": ([1], [1, 2])}, id="threads of the holder"),
        pytest.param({"x": ([1, 2], [1, 2])}, id="a busy semaphore"),
        pytest.param({"x": ([], [1]), "y": ([1], [2])}, id="a lock-delay"),
        pytest.param({election_lock("e"): ([1], [2]), "x": ([2], [1])}, id="a standby"),
        pytest.param({job_lock(slots_job("set")): ([1], [2]), "x": ([2], [1])}, id="a slot"),
    ],
)
def test_ordinary_waits_are_not_a_cycle(locks):
    assert remedies(locks)
    assert not in_cycles(locks)


def test_a_cycle_of_thousands_of_locks_has_a_short_remedy():
    found = remedies({f"x{id}": ([id], [(id + 1) % 5000]) for id in range(5000)})
    assert len(found) == ROWS_MAX
    (remedy,) = set(found.values())
    assert remedy.count("and 4995 more") == 2


def test_the_cycles_match_an_exhaustive_search():
    rng = random.Random(1)
    for _ in range(300):
        locks = {}
        for name in "abcdef":
            first, second, waiter = rng.sample(range(8), 3)
            locks[name] = [first, second][: rng.randint(1, 2)], [waiter]
        reached = {name: {other for other in locks if locks[other][1][0] in locks[name][0]} for name in locks}
        for _ in locks:
            reached = {name: others.union(*map(reached.get, others)) for name, others in reached.items()}
        assert in_cycles(locks) == {name for name in locks if name in reached[name]}
