"""Computes which worker should own each item. The computation is pure and deterministic."""

import hashlib
import heapq
from collections.abc import Iterable, Mapping, Sequence

from coord._records.shard_layout import Item


def plan(
    items: Sequence[Item],
    workers: Iterable[str],
    previous: Mapping[Item, str],
    *,
    rebalance: bool = True,
    name: str = "",
) -> dict[Item, str]:
    """Assign the items evenly to the workers, moving as few items as possible from their `previous` workers.

    The item counts of any two workers differ by at most one. The result is empty if there are no workers.

    rebalance: if false, only items without a live worker are assigned, so the result may be uneven.
    name: the name of the shard set. It breaks ties, so that many small sets do not all prefer the same worker.
    """
    ranked = sorted(workers, key=lambda worker: hashlib.sha256(f"{name}/{worker}".encode()).digest())
    owned: dict[str, list[Item]] = {worker: [] for worker in ranked}
    if not owned:
        return {}
    free: list[Item] = []
    for item in items:
        (owned.get(previous[item], free) if item in previous else free).append(item)
    if rebalance:
        share, remainder = divmod(len(items), len(owned))
        # The remainder stays with the workers that have the most, because each of them then gives up one item less.
        for rank, kept in enumerate(sorted(owned.values(), key=len, reverse=True)):
            limit = share + (rank < remainder)
            free += kept[limit:]
            del kept[limit:]
    loads = sorted((len(owned[worker]), rank) for rank, worker in enumerate(ranked))
    for item in free:
        load, rank = loads[0]
        owned[ranked[rank]].append(item)
        heapq.heapreplace(loads, (load + 1, rank))
    return {item: worker for worker, kept in owned.items() for item in kept}
