"""`plan` is even and moves the fewest items: in random histories, and compared with an exhaustive search."""

import itertools
import random
from collections import Counter

import pytest

from coord._extensions.recipes.shards.plan import plan
from support.sample_sizes import histories


def loads(owners, workers):
    counts = Counter(owners.values())
    return sorted(counts[worker] for worker in workers)


def moves(before, after):
    return sum(before.get(item) != worker for item, worker in after.items())


def fewest_moves(items, workers, previous):
    """Return a lower bound. A worker keeps at most its share, and only `extra` workers may have one item more."""
    share, extra = divmod(len(items), len(workers))
    had = loads({item: previous[item] for item in items if item in previous}, workers)
    return len(items) - sum(min(count, share) for count in had) - min(extra, sum(count > share for count in had))


def checked_plan(items, workers, previous):
    unchanged = dict(previous)
    owners = plan(items, workers, previous)
    assert previous == unchanged
    counts = loads(owners, workers)
    assert owners.keys() == set(items)
    assert sum(counts) == len(items)
    assert counts[-1] - counts[0] <= 1
    assert moves(previous, owners) == fewest_moves(items, workers, previous)
    return owners


def changed(rng, present, universe):
    """Return `present` with one or many elements added and removed. The result is shuffled and never empty."""
    toggled = rng.sample(universe, min(len(universe), rng.choice((0, 1, 1, 2, rng.randint(0, len(universe))))))
    result = sorted(set(present) ^ set(toggled)) or universe[:1]
    rng.shuffle(result)
    return result


def history(seed):
    """Yield the items, the workers and the checked plan after each of five changes."""
    rng = random.Random(seed)
    all_items = list(range(rng.choice((rng.randint(1, 20), rng.randint(1, 1024), 1024))))
    all_workers = [f"w{number}" for number in range(rng.choice((rng.randint(1, 8), rng.randint(1, 100), 100)))]
    has_keys = rng.random() < 0.3
    items = all_items = [f"tenants/{item}" for item in all_items] if has_keys else all_items
    workers, owners = all_workers, {}
    for _ in range(5):
        workers = changed(rng, workers, all_workers)
        items = changed(rng, items, all_items) if has_keys else items
        owners = checked_plan(items, workers, owners)
        yield items, workers, owners


def test_random_histories():
    """`COORD_EXAMPLES=1500` runs 10,000 histories."""
    for seed in range(histories(200)):
        *_, (items, workers, owners) = history(seed)
        assert plan(items, workers, owners) == owners, f"seed {seed}"


@pytest.mark.parametrize("workers", ["a", "ab", "abc"])
def test_no_even_assignment_of_five_items_moves_fewer(workers):
    items = list(range(5))
    candidates = [dict(enumerate(choice)) for choice in itertools.product(workers, repeat=5)]
    even = [owners for owners in candidates if loads(owners, workers)[-1] - loads(owners, workers)[0] <= 1]
    for choice in itertools.product([*workers, "departed"], repeat=5):
        previous = dict(enumerate(choice))
        owners = checked_plan(items, list(workers), previous)
        assert moves(previous, owners) == min(moves(previous, other) for other in even)


@pytest.mark.parametrize(
    ("count", "steps"),
    [
        # Each step: the workers, their sorted loads, and the number of items that get a new owner.
        (0, [("a", [0], 0)]),
        (1, [("ab", [0, 1], 1), ("abc", [0, 0, 1], 0)]),
        (2, [("ab", [1, 1], 2), ("abc", [0, 1, 1], 0)]),
        (3, [("a", [3], 3), ("ab", [1, 2], 1), ("b", [3], 2)]),
        (6, [("abc", [2, 2, 2], 6), ("ab", [3, 3], 2), ("bc", [3, 3], 3)]),
        (6, [("abc", [2, 2, 2], 6), ("b", [6], 4), ("abc", [2, 2, 2], 4)]),
        (20, [("abcdefghi", [2] * 7 + [3] * 2, 20), ("abcdefghij", [2] * 10, 2)]),
    ],
)
def test_workers_join_and_leave(count, steps):
    previous = {}
    for workers, expected_loads, expected_moves in steps:
        owners = checked_plan(list(range(count)), list(workers), previous)
        assert (loads(owners, workers), moves(previous, owners)) == (expected_loads, expected_moves)
        previous = owners


def test_deleting_all_items_empties_the_plan():
    assert plan([], ["a"], {0: "a", 1: "a"}) == {}


def test_sets_of_one_item_spread_over_the_workers():
    owners = Counter(plan([0], ["a", "b", "c"], {}, name=f"topic-{number}")[0] for number in range(300))
    assert min(owners[worker] for worker in "abc") > 70
