"""A worker for the tests of shards on real threads."""

import pytest

from coord._extensions.recipes.shards import ownership, planner
from support.waiting import until


@pytest.fixture(autouse=True)
def short_delays(monkeypatch):
    """Shorten the wait before a rebalance and before a retry. Their real lengths are tested in virtual time."""
    monkeypatch.setattr(planner, "_STABLE_SECONDS", 0.02)
    monkeypatch.setattr(ownership, "_RETRY_SECONDS_MIN", 0.02)


class Worker:
    """Works on each item until it is asked to stop, and then calls `on_stop(shard)`."""

    def __init__(self, shards, on_stop=lambda shard: None):
        self.shards = shards
        #: The shard of each function that is running, by item.
        self.running = {}
        #: The token of each item's latest call. `Shard.token` raises once the item is released.
        self.tokens = {}

        @shards.on_assigned
        def work(shard):
            self.tokens[shard.item] = shard.token
            self.running[shard.item] = shard
            shard.stopping.wait()
            on_stop(shard)
            del self.running[shard.item]

    def wait_for(self, count):
        """Wait until exactly `count` functions are running, and return their shards by item."""
        return until(lambda: len(running := self.running.copy()) == count and running, f"{count} items")
