"""Selects a bounded part of the job records without decoding any, because one job can have 100,000 of them."""

import math
from collections import defaultdict
from collections.abc import Callable

from coord._consensus.machine.config_store import ConfigStore, revision_in

RECENT = "recent"
SAMPLE = "sample"
RECENT_MAX = 1000
SAMPLE_MAX = 200


def _recent(store: ConfigStore, prefix: str) -> list[str]:
    """Select the last `RECENT_MAX` records that were written for each job."""
    by_job: dict[str, dict[str, int]] = defaultdict(dict)
    for keys in store.key_blocks(prefix):
        for key, row in zip(keys, store.packed_rows(keys), strict=True):
            if row is not None:
                by_job[key.rpartition("/")[0]][key] = revision_in(row)
    return sorted(key for job in by_job.values() for key in sorted(job, key=job.__getitem__)[-RECENT_MAX:])


def _sample(store: ConfigStore, prefix: str) -> list[str]:
    """Select all records, or between half of `SAMPLE_MAX` and that many. The selection changes with each write."""
    blocks = list(store.key_blocks(prefix))
    step = max(1, math.ceil(sum(map(len, blocks)) / SAMPLE_MAX))
    start = store.revision % step
    keys: list[str] = []
    for block in blocks:  # joining the blocks would touch every key
        keys += block[start::step]
        start = (start - len(block)) % step
    return keys


#: Each function returns sorted config keys that start with the prefix. Any thread may call them.
SELECTIONS: dict[str, Callable[[ConfigStore, str], list[str]]] = {RECENT: _recent, SAMPLE: _sample}
