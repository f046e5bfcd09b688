"""Transactions over the config map and databases. Crashes and real database servers: `tests/real/transactions`."""

import sqlite3
from contextlib import closing
from functools import partial

import pytest

import coord
from real.conformance.deployment import OPTIONS
from real.conformance.memory_database import Connection, Store
from support.waiting import MAX_WAIT, until

COVERS = (coord.DistributedTransaction, coord.ThreePhaseTransaction, coord.Transactions)


def test_without_participants_it_is_a_transaction_of_the_map(here, cfg, prefix):
    revision = cfg.put("old", 1)
    with here.lock(prefix) as hold, here.transaction() as tx:
        tx.require(hold)
        tx.require_revision("old", revision)
        tx.require_exists("old")
        tx.require_value("old", 1)
        tx.require_empty("new")
        tx.delete("old")
        tx.put("new", 2)
    assert (cfg.items(), cfg.entry("new").revision, tx.id) == ([("new", 2)], tx.revision, "")
    with here.transaction() as tx:
        tx.put("new", 3)
        tx.rollback()
    assert cfg["new"] == 2


@pytest.mark.needs("two-phase commit")
@pytest.mark.parametrize("outcome", ["commit", "conflict", "error"])
def test_a_database_and_the_map_change_together(here, cfg, tmp_path, outcome):
    with closing(sqlite3.connect(tmp_path / "db", check_same_thread=False)) as database:
        database.executescript("PRAGMA synchronous=FULL; CREATE TABLE orders (id)")

        def order():
            with here.transaction() as tx:
                assert tx.enlist(database, name="orders") is database
                database.execute("INSERT INTO orders VALUES (1)")
                tx.put("k", 1)
                if outcome == "conflict":
                    tx.require_exists("absent")
                if outcome == "error":
                    raise ZeroDivisionError

        if outcome == "commit":
            order()
        else:
            with pytest.raises(coord.TransactionAborted if outcome == "conflict" else ZeroDivisionError):
                order()
        rows = database.execute("SELECT id FROM orders").fetchall()
    assert (rows, cfg.get("k", linearizable=True)) == (([(1,)], 1) if outcome == "commit" else ([], None))


def test_run_transaction_retries_a_conflict_of_the_map(here, cfg):
    cfg.put("k", 0)
    seen = []

    def add(tx):
        entry = cfg.entry("k", linearizable=True)
        seen.append(entry.value)
        if len(seen) == 1:
            cfg.put("k", 10)
        tx.require_revision("k", entry.revision)
        tx.put("k", entry.value + 1)
        return "result"

    assert (here.run_transaction(add), seen, cfg["k"]) == ("result", [0, 10], 11)
    with pytest.raises(coord.Conflict):
        here.run_transaction(lambda tx: (seen.append("failed"), tx.require_exists("absent")), attempts=2)
    assert seen[2:] == ["failed", "failed"]


@pytest.mark.needs("two-phase commit")
def test_run_transaction_retries_only_an_error_of_the_database(here, cfg, tmp_path):
    connect = partial(sqlite3.connect, tmp_path / "db", timeout=0, check_same_thread=False)
    with closing(connect()) as database, closing(connect()) as rival:
        database.executescript("PRAGMA synchronous=FULL; CREATE TABLE orders (id)")
        calls = []

        def order(tx):
            calls.append(tx)
            if len(calls) == 1:
                rival.execute("BEGIN IMMEDIATE")
            try:
                tx.enlist(database, name="orders")
            finally:
                rival.rollback()
            database.execute("INSERT INTO orders VALUES (?)", (len(calls),))
            tx.put("k", len(calls))
            if len(calls) == 3:
                raise ConnectionResetError("an HTTP call")

        here.run_transaction(order)
        with pytest.raises(ConnectionResetError):
            here.run_transaction(order)
        assert (len(calls), database.execute("SELECT id FROM orders").fetchall(), cfg["k"]) == (3, [(2,)], 2)


@pytest.mark.needs("two-phase commit")
def test_a_branch_that_fails_after_the_decision_is_recovered(create, fork):
    here, store = create(), Store()
    here.transactions.register("store", connect=partial(Connection, store))
    here.start()
    fork()
    store.fails_to_commit = True
    tx = here.transaction()
    tx.enlist(Connection(store), name="store").written.append("row")
    tx.put("k", 1)
    assert tx.commit() == here.config.entry("k").revision
    assert [(status.id, status.pending) for status in here.transactions.in_doubt()] == [(tx.id, ("store@memory",))]
    assert (here.transactions.status(tx.id).state, here.transactions.blocked(), store.rows) == ("committed", [], [])
    with pytest.raises(coord.Conflict):
        here.transactions.resolve(tx.id, outcome="aborted")
    store.fails_to_commit = False
    assert here.transactions.resolve(tx.id).state == "committed"
    assert store.rows == ["row"]
    until(lambda: here.transactions.in_doubt() == [], "the acknowledgement")


@pytest.mark.needs("two-phase commit")
def test_invalid_arguments(here):
    for call, error in (
        (lambda: here.transactions.status("x"), ValueError),
        (lambda: here.transactions.register("store", connect=5), TypeError),
        (lambda: here.transaction(protocol="4pc"), coord.ConfigurationError),
        (lambda: here.transaction(participants=["a"]), coord.ConfigurationError),
        (lambda: here.transaction().enlist(object(), name="store"), coord.ConfigurationError),
    ):
        with pytest.raises(error):
            call()


@pytest.mark.needs("three-phase commit")
@pytest.mark.smoke
def test_a_three_phase_commit_needs_three_members(here):
    here.transaction(protocol="3pc", participants=["a", "b"]).rollback()
    with pytest.raises(coord.ConfigurationError, match="At least three participants"):
        here.transaction(protocol="3pc", participants=["a"])


@pytest.mark.not_on("node", "etcd", "postgres", "pgbouncer")
def test_the_refusal_of_a_three_phase_commit_is_also_a_configuration_error(here):
    with pytest.raises(coord.ConfigurationError, match="on disk"):
        here.transaction(protocol="3pc", participants=["a", "b"])


@pytest.mark.only_on("node")
def test_three_members_commit_in_three_phases(create, started, tmp_path):
    here, stores = create().start(), {name: Store() for name in "cde"}
    here.transactions.register("store", connect=partial(Connection, stores["c"]))
    peers = {"c": here.cluster.members()[0].address}
    for name in "de":
        peers[name] = f"{peers['c']}-{name}"
        here.cluster.add(name, peers[name])
        place = {"bind": peers[name], "peers": peers, "data_dir": tmp_path / name}
        member = started.enter_context(coord.Node(name, **place, join=True, options=OPTIONS, registry=None))
        member.transactions.register(
            "store", connect=partial(Connection, stores[name]), work=lambda to, row: to.written.append(row)
        )
        assert member.wait_ready(MAX_WAIT)
    with here.transaction(protocol="3pc", participants=["d", "e"]) as tx:
        tx.enlist(Connection(stores["c"]), name="store").written.append("ours")
        tx.call("d", "store", "theirs")
        for change in (tx.delete, tx.require, tx.require_exists, tx.require_empty):
            with pytest.raises(coord.ConfigurationError, match="2pc"):
                change("k")
        for change in (tx.put, tx.require_revision, tx.require_value):
            with pytest.raises(coord.ConfigurationError, match="2pc"):
                change("k", 1)
        tx.commit()
    with here.transaction(protocol="3pc", participants=["d", "e"]) as undone:
        undone.enlist(Connection(stores["c"]), name="store").written.append("undone")
        undone.rollback()
    until(lambda: stores["d"].rows, "the commit of the other member")
    assert ([store.rows for store in stores.values()], tx.id[:4]) == ([["ours"], ["theirs"], []], "3pc-")
