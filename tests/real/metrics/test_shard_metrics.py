"""The metrics of shards cover the forked workers of a machine, and remain after the workers are killed."""

import os
import signal

from real.metrics.host import new_host
from support.exposition import await_values

ITEMS, UNOWNED, OWNED, WAITING = (f"coord_shards_{what}" for what in ("items", "unowned", "owned", "waiting"))
MOVES = "coord_shards_moves_total"


def test_forked_workers_are_added_up_until_all_are_killed():
    with new_host({"session_ttl": 120.0}, on_fork="attach") as host:
        (observer,) = host.start()
        (parent,) = host.start()
        parent.call("own_items", count=60)
        page = await_values(observer.scrape, {ITEMS: 60, UNOWNED: 0, OWNED: 60, WAITING: 0, MOVES: 60})
        assert [series for series in page if "name=" in series] == []

        # The child takes over half of the items, and must not report the counts of its parent again.
        child = parent.call("fork_worker")
        try:
            await_values(observer.scrape, {ITEMS: 60, UNOWNED: 0, OWNED: 60, WAITING: 0, MOVES: 90})
        finally:
            os.kill(child, signal.SIGKILL)
        parent.kill()
        await_values(observer.scrape, {ITEMS: 60, UNOWNED: 60, OWNED: 0, WAITING: 0, MOVES: 90})

        observer.call("remove_plan")
        await_values(observer.scrape, {ITEMS: 0, UNOWNED: 0})
