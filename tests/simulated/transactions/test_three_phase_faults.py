"""Three-phase commits on members that are killed and partitioned at random moments."""

import random
from collections import Counter
from contextlib import suppress

import pytest

import coord
from coord.testing import Group
from support.simulated_databases import Database
from support.slow import slow

pytestmark = pytest.mark.quick


def commits(seed):
    """Run some commits under faults, and count the outcomes that their callers saw."""
    rng, reported = random.Random(seed), {}
    databases = {name: Database("db", name, False) for name in "abc"}

    def offer(node):
        node.transactions.register("db", connect=databases[node.name].connect, work=lambda at, row: at.rows.add(row))

    def heal():
        group.heal()
        for name in sorted(databases.keys() - {node.name for node in group.running}):
            offer(group.restart(name))

    def inject(kind, name, other):
        with suppress(RuntimeError, ValueError):  # the member is already dead
            (lambda: group.kill(name), lambda: group.partition([name]), lambda: group.cut(name, other))[kind]()

    with Group(virtual=True, seed=seed, loss=rng.choice((0.0, 0.05))) as group:
        for node in group.running:
            offer(node)
        group["a"].register("seats").get(timeout=60)
        for row in range(4):
            first, *others = rng.sample("abc", 3)
            tx = group[first].transaction(protocol="3pc", participants=others, timeout=3)
            tx.enlist(databases[first].connect(), name="db").rows.add(row)
            for name in others:
                tx.call(name, "db", row)
            for _ in range(rng.randrange(3)):
                group.after(rng.uniform(0, 0.015), inject, rng.randrange(3), *rng.sample("abc", 2))
            try:
                tx.commit()
                reported[row] = "committed"
            except coord.TransactionAborted:
                reported[row] = "aborted"
            except coord.TransactionInDoubt:
                reported[row] = "in doubt"
            group.run(rng.choice((0.02, 3)))
            heal()
        commits = [node._caller.loop.engine.registers.paxos.commits for node in group.running]
        group.wait_until(
            lambda: not any([*(one.prepared for one in databases.values()), *(one.records for one in commits)]), 200
        )
    rows = databases["a"].rows
    assert [one.rows for one in databases.values()] == [rows] * 3, seed
    assert all(
        outcome in ("in doubt", "committed" if row in rows else "aborted") for row, outcome in reported.items()
    ), seed
    return Counter(reported.values())


@pytest.mark.parametrize("seeds", [range(17, 25), *slow(range(17))], ids=["first", "more"])
def test_all_databases_agree_and_no_branch_stays_prepared(seeds):
    assert sum(map(commits, seeds), Counter()).keys() == {"committed", "aborted", "in doubt"}


def test_a_commit_with_a_zero_timeout_is_aborted_before_it_starts():
    with Group(virtual=True) as group:
        group["a"].register("seats").get(timeout=60)
        transaction = group["a"].transaction(protocol="3pc", participants=["b", "c"], timeout=0)
        with pytest.raises(coord.TransactionAborted, match="No time is left"):
            transaction.commit()
