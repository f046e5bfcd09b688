"""Registers and three-phase commits among processes that are killed, paused and partitioned."""

import subprocess
import sys
from contextlib import closing

import pytest

import coord
from coord._consensus.paxos import commit_protocol
from real.paxos.harness import group_in
from support.checkout import ROOT
from support.databases import INITDB, MISSING, Postgres, connect, dsn, read, template
from support.waiting import MAX_WAIT, until


@pytest.mark.parametrize("rounds", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_each_increment_happens_once_while_members_fail(tmp_path, rounds):
    with group_in(tmp_path, forked=True, wal_segment_bytes=64 << 10) as group:

        def progress():
            wanted = group["a"].call("register", name="count", method="get", arguments=[0]) + 300
            until(lambda: group["a"].call("register", name="count", method="get", arguments=[0]) > wanted, "increments")

        counting = [group[name].ask("count") for name in "aabb"]
        for step in (group["b"].pause, group["b"].resume, group["c"].kill, group["c"].start) * rounds:
            progress()
            step()
        group["a"].call("enough"), group["b"].call("enough")
        sums = sorted(total for future in counting for total in future.result(MAX_WAIT))
        assert sums == list(range(1, len(sums) + 1)), "an increment was lost or duplicated"
        for member in group.alive:
            member.kill()
        group.start("b", "c")
        assert group["c"].call("register", name="count", method="get") == len(sums), "increments are gone"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    if INITDB is None:
        pytest.skip(MISSING)
    with Postgres(template=template()) as postgres, group_in(tmp_path_factory.mktemp("3pc"), forked=True) as group:
        for name, database in zip("abc", ("one", "two", "two"), strict=True):
            group[name].call("offer", port=postgres.port, database=database)
        group["a"].call("transact", key="first")
        until(lambda: not postgres.prepared(), "the first commit")
        yield group, postgres


def outcome(postgres, key):
    until(lambda: not postgres.prepared(), "all branches")
    with closing(connect("psycopg", postgres.port)) as one, closing(connect("psycopg", postgres.port, "two")) as two:
        found = {read(one, f"{key}-a"), read(two, f"{key}-b"), read(two, f"{key}-c")}
    assert len(found) <= 1, "a mixed outcome"
    return found.pop()


@pytest.mark.parametrize(
    ("step", "cut", "commits"),
    [(commit_protocol.ACCEPT, "b", True), (commit_protocol.OUTCOME, "bc", True), (commit_protocol.ASK, "c", False)],
)
def test_three_phases_with_cut_links(cluster, step, cut, commits):
    group, postgres = cluster
    error = (
        group["a"]
        .ask("transact", key=f"cut{step}", cut_at=step, names=cut, timeout=50 if commits else 3)
        .exception(MAX_WAIT)
    )
    assert outcome(postgres, f"cut{step}") == (error is None), "the caller got the wrong outcome"
    group["a"].call("cut", names="")
    assert (error is None) if commits else isinstance(error, coord.TransactionAborted)


def test_the_majority_finishes_and_the_minority_reports_that_it_is_blocked(cluster):
    group, postgres = cluster
    group["a"].ask("transact", key="minority", cut_at=commit_protocol.ACCEPT, names="bc", deaf=True)
    until(lambda: group["a"].call("blocked"), "a to be blocked")
    until(lambda: [gid.rpartition(":")[2] for gid in postgres.prepared()] == ["one"], "b and c to finish")
    group["a"].kill()
    group["a"].start()
    group["a"].call("offer", port=postgres.port, database="one")
    assert not outcome(postgres, "minority")


def test_the_example(cluster):
    command = [sys.executable, ROOT / "examples" / "three_phase.py", dsn(cluster[1].port)]
    assert subprocess.check_output(command, text=True, timeout=MAX_WAIT) == "member 'c' voted no\nbooked: [1, 2, 3]\n"
