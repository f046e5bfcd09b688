"""What the metrics, the status page and `coord shards ls` derive from the plan and the locks of shards."""

from types import SimpleNamespace

import pytest

from coord._client.counters import Counters
from coord._consensus.machine.records import KeyRecord
from coord._consensus.machine.values import encode_value
from coord._consensus.names import shard_lock
from coord._records import shard_layout
from coord._records.shard_layout import StoredPlan
from coord._records.shard_summary import ShardSummary, read_set, summarize_set
from coord.metrics import names
from coord.metrics.by_name import MetricsReading, PerNameTotals, with_labels
from coord.metrics.families import Sample


def rows(layout, assigned=None, workers=()):
    plan = {} if assigned is None else shard_layout.encode_plan("mail", StoredPlan(layout, assigned, 0))
    found = [(key, KeyRecord(value, 1, 1, 1, 0, 0, 0)) for key, value in plan.items()]
    worker = KeyRecord(shard_layout.encode_worker(layout), 1, 1, 1, 7, 0, 0)
    return found + [(shard_layout.worker_prefix("mail", layout) + id, worker) for id in workers]


def summary(stored, holders, keys=0):
    locks = {shard_lock("mail", item): owner for item, owner in holders.items()}
    return summarize_set(read_set("mail", stored), locks, lambda prefix: keys)


def test_the_locks_decide_who_owns_an_item():
    stored = rows(4, {0: "a~1", 1: "c~3", 2: "b~2", 3: "b~2"}, ["c~3", "b~2", "a~1"])
    assert summary(stored, {0: "a", 1: "a", 2: "b"}) == ShardSummary("mail", None, 4, 1, 1, {"a": 2, "b": 1, "c": 0})


def test_all_items_are_unowned_after_the_last_worker():
    assert summary(rows(2, {0: "a", 1: "a"}), {}) == ShardSummary("mail", None, 2, 2, 0, {})


def test_a_lock_of_the_previous_layout_is_not_an_owned_item():
    assert summary(rows(32, workers=["new"]), {3: "old"}) == ShardSummary("mail", None, 32, 32, 0, {"new": 0})


@pytest.mark.parametrize(("keys", "unowned"), [(2, 0), (1030, 1028), (1, 0)])
def test_a_prefix_counts_its_current_keys(keys, unowned):
    owners = {"t/1": "a", "t/" + "long" * 100: "a"}
    assert summary(rows("t/", owners), owners, keys) == ShardSummary("mail", "t/", keys, unowned, 0, {"a": 2})


@pytest.mark.parametrize("value", ["text", {}, {"layout": 10**9}, {"layout": True}, {"layout": ""}])
def test_a_foreign_value_is_not_a_set(value):
    assert read_set("mail", [(shard_layout.plan_key("mail"), KeyRecord(encode_value(value), 1, 1, 1, 0, 0, 0))]) is None


def test_items_are_added_up_and_take_no_names():
    counters = Counters()
    ledger = PerNameTotals(SimpleNamespace(counters=counters, patterns=()), names.MemoryNameStore())
    planner, items = "election:shards:mail", [shard_lock("mail", item) for item in range(1024)]
    held = [*items[:1000], planner, "shard:3"]
    for lock in held:
        counters.lock_granted(lock, 0.1)
    counters.hold_ended(items[0], 1.0)
    counters.lock_granted(items[0], 0.1)
    holds = [(lock, 1.0, lock != items[1]) for lock in held]  # one lease has lapsed
    reading = MetricsReading(Sample({}, {}), holds, items[1000:], [planner], led=[planner])
    for _ in range(2):
        ledger.update(reading)
        numbers = with_labels(ledger.sample(reading), ledger.table, 2.0)
        assert [numbers[f"coord_shards_{what}",] for what in ("owned", "waiting", "moves")] == [999, 24, 1001]
        assert {key[1] for key in numbers if len(key) > 1} == {"shard:3"}


def test_items_do_not_count_as_other_locks():
    ledger = PerNameTotals(SimpleNamespace(counters=Counters(), patterns=()), names.MemoryNameStore())
    reading = MetricsReading(Sample({}, {}), [("shard:mail/1", 1.0, True), ("other", 1.0, True)], ["shard:mail/2"], [])
    ledger.update(reading)
    numbers = with_labels(ledger.sample(reading), ledger.table, 2.0)
    assert (numbers["coord_named_lock_holders", "other"], numbers["coord_named_lock_waiters", "other"]) == (1, 0)
