"""Compares the plan of a shard set with its locks, for the metrics, the dashboard and `coord shards ls`."""

from collections.abc import Callable, Mapping
from typing import NamedTuple

from coord._consensus.names import shard_lock
from coord._consensus.wire.owner_names import shown
from coord._records import shard_layout
from coord._records.shard_layout import Layout, Rows


class StoredSet(NamedTuple):
    """The stored state of a shard set. Workers are identified by their user-visible names."""

    name: str
    layout: Layout
    workers: list[str]
    #: The worker that should hold each lock. Empty while there is no plan.
    assigned: dict[str, str]


class ShardSummary(NamedTuple):
    name: str
    #: None if the set has a count.
    prefix: str | None
    items: int
    #: Items that have no owner, including keys beyond the limit.
    unowned: int
    #: Items whose owner is not the worker that the plan names.
    moving: int
    #: The number of items that each worker owns, ordered by name.
    owners: dict[str, int]


def read_set(name: str, rows: Rows) -> StoredSet | None:
    """Return the shard set `name` in `rows`, or None if it has neither a plan nor a worker."""
    rows = list(rows)
    plan, workers = shard_layout.read_plan(name, rows), shard_layout.read_workers(name, rows)
    names = [shown(worker.id) for worker in workers]
    if plan is None:
        # The first plan waits for the locks of an earlier layout, so a function that hangs can block all items.
        return StoredSet(name, workers[-1].layout, names, {}) if workers else None
    assigned = {shard_lock(name, item): shown(worker) for item, worker in plan.assigned.items()}
    return StoredSet(name, plan.layout, names, assigned)


def summarize_set(stored: StoredSet, holders: Mapping[str, str], count_keys: Callable[[str], int]) -> ShardSummary:
    """Summarize a shard set. `holders` maps held locks to their holders; `count_keys` counts the keys with a prefix."""
    owners, moving = dict.fromkeys(stored.workers, 0), 0
    for lock, worker in stored.assigned.items():
        if (holder := holders.get(lock)) is not None:
            owners[holder] = owners.get(holder, 0) + 1
            moving += holder != worker
    layout = stored.layout
    prefix, items = (layout, count_keys(layout)) if isinstance(layout, str) else (None, layout)
    # The plan still has a deleted key for a moment.
    unowned = max(0, items - sum(owners.values()))
    return ShardSummary(stored.name, prefix, items, unowned, moving, dict(sorted(owners.items())))
