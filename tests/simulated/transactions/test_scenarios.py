"""The guarantees of transactions, with one scenario for each."""

import gc
import pickle
from contextlib import suppress
from unittest.mock import Mock

import pytest

import coord
from coord._extensions.transactions.participants.base import FORMAT_ID
from coord._features.calls.caller import caller_of
from coord._logs import logs
from coord.testing import Group
from coord.testing.participants import HookedParticipant
from support.simulated_databases import Database
from support.whole_map import all_items


@pytest.fixture
def group():
    with Group(virtual=True) as group:
        group.leader()
        group.run(1)
        yield group


def table(node):
    return caller_of(node).loop.engine.machine.transactions


def lose():
    raise ConnectionError


def begin(node, markable, step="", act=lose):
    """Return a transaction with one row in a new database, and the database. `act` is called at `step`."""
    database, tx = Database("db", "1", markable), node.transaction()
    connection = database.connect()
    tx.enlist(HookedParticipant(connection, lambda now: now == step and act()), name="db")
    connection.rows.add("row")
    return tx, database


def recover(group, database):
    group["b"].transactions.register("db", connect=database.connect)
    group.run(40)


def test_a_transaction_without_a_database_is_a_config_transaction(group):
    with group["a"].transaction() as tx:
        tx.put("k", 1)
    assert (tx.id, tx.revision) == ("", group["a"].config.entry("k").revision)
    with pytest.raises(coord.Conflict), group["a"].transaction() as tx:
        tx.require_empty("k")
    assert not table(group["a"])


@pytest.mark.parametrize("markable", [False, True])
def test_a_lost_lock_fences_the_database(group, markable):
    tx, database = begin(group["a"], markable)
    with group["a"].lock("job") as hold:
        tx.require(hold)
    with pytest.raises(coord.TransactionAborted) as caught:
        tx.commit()
    assert (type(caught.value.__cause__), caught.value.retryable) == (coord.LockLost, False)
    assert (database.rows, database.prepared) == (set(), {})


@pytest.mark.parametrize("kind", [{}, {"shared": True}, {"reclaim": True}])
def test_a_lock_passes_on_after_the_last_branch(group, kind):
    tx, database = begin(group["a"], False, "before tpc_commit")
    tx.require(hold := group["a"].lock("job", lock_delay=60).acquire())
    tx.commit()
    group.lose_lock_now("a") if "reclaim" in kind else hold.release()
    lock = group["a"].lock("job", **kind)
    assert lock.acquire(timeout=5) is None
    assert (lock.describe().transactions, tx.id in lock.describe().why) == ((tx.id,), True)
    recover(group, database)
    assert database.rows
    assert lock.acquire(blocking=False)


def test_a_call_skips_a_lock_that_waits_for_the_last_branch(group):
    tx, _ = begin(group["a"], False, "before tpc_commit")
    with group["a"].lock("job") as hold:
        tx.require(hold)
        tx.commit()
    assert group["b"].locked("job", on_busy="skip")(lambda: "ran")() is None


def test_an_intent_holds_what_it_writes_and_compares(group):
    config = group["c"].config
    config["read"] = 0
    tx, database = begin(group["a"], True, "after tpc_commit")
    tx.put("written", 1)
    tx.require_exists("read")
    tx.require_empty("empty/")
    with pytest.raises(coord.TransactionInDoubt):
        tx.commit()
    for key in ("written", "read", "empty/one"):
        started_at = group.now
        with pytest.raises(coord.Unavailable, match=tx.id):
            config.put(key, 2, timeout=1)
        assert group.now - started_at == pytest.approx(1, abs=0.01)
        assert isinstance(config.delete_async(key).exception(), coord.Unavailable)
    with pytest.raises(coord.Unavailable), config.transaction(timeout=1) as other:
        other.require_empty("writ")
    with config.transaction() as other:
        other.require_exists("read")
        other.put("free", 1)
    group["b"].transactions.register("db", connect=database.connect)
    config.put("written", 2, timeout=60)
    assert config.entry("written").version == 2


def test_ephemeral_keys_of_an_intent_end_with_its_session(group):
    group["a"].config.put("old", 0, ephemeral=True)
    tx, database = begin(group["a"], True, "after tpc_commit", lambda: group.kill("a"))
    tx.put("old", 1)
    tx.put("new", 1, ephemeral=True)
    tx.put("plain", 1)
    assert tx.commit() == 0
    recover(group, database)
    assert all_items(group["b"].config) == {"plain": 1}


def test_a_blocked_transaction_resolves_an_abandoned_intent_on_its_database(group):
    tx, database = begin(group["a"], True, "before mark", lambda: (group.kill("a"), lose()))
    tx.put("k", 1)
    with suppress(coord.TransactionAborted):
        tx.commit()
    group.run(30)
    with pytest.raises(coord.TransactionAborted, match="is held by") as caught, group["b"].transaction() as second:
        second.enlist(database.connect(), name="db"), second.put("k", 2)
    assert caught.value.retryable
    assert group["b"].transactions.in_doubt() == []


def test_manual_resolution(group):
    transactions = group["b"].transactions
    tx, _ = begin(group["a"], False, "before tpc_commit")
    tx.put("k", 1)
    tx.commit()
    for wrong in ({"outcome": "aborted"}, {"finished": ["other"]}):
        with pytest.raises(coord.Conflict):
            transactions.resolve(tx.id, **wrong)
    assert transactions.resolve(tx.id).pending == ("db@1",)
    assert transactions.resolve(tx.id, finished=["db"]).pending == ()
    tx, _ = begin(group["a"], True, "after mark", lambda: transactions.resolve(tx.id, outcome="aborted"))
    tx.put("k", 2)
    with pytest.raises(coord.HeuristicMixed, match="aborted manually"):
        tx.commit()


def test_best_effort_must_be_requested_explicitly(group):
    mail = Mock(["commit", "rollback"], **{"commit.side_effect": OSError})
    tx, database = begin(group["a"], True)
    with pytest.raises(coord.ConfigurationError, match="best effort"):
        tx.enlist(mail, name="mail")
    with pytest.raises(coord.ConfigurationError, match="by its marker"):
        tx.enlist(database.connect(), name="second")
    tx.enlist(mail, name="mail", mode="best effort")
    assert "db (markable), mail (best effort)" in repr(tx)
    with pytest.raises(coord.HeuristicMixed) as caught:
        tx.commit()
    assert (caught.value.id, caught.value.participants, database.rows) == (tx.id, ("mail",), {"row"})
    mail.rollback.assert_called_once()


@pytest.mark.parametrize("markable", [False, True])
@pytest.mark.parametrize("step", ["after tpc_prepare", "before tpc_commit", "after tpc_commit"])
def test_ctrl_c(group, markable, step):
    tx, database = begin(group["a"], markable, step, Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt), tx:
        tx.put("k", 1)
    recover(group, database)
    assert bool(database.rows) == ("k" in group["b"].config)
    assert (database.prepared, group["b"].transactions.in_doubt()) == ({}, [])


@pytest.mark.parametrize("markable", [False, True])
@pytest.mark.parametrize("step", ["after tpc_begin", "after tpc_prepare", "before tpc_commit", "after tpc_commit"])
def test_a_stop_of_the_coordinator(group, markable, step):
    tx, database = begin(group["a"], markable, step, group["a"].stop)
    tx.put("k", 1)
    committed = False
    with suppress(coord.TransactionAborted):
        tx.commit()
        committed = True
    recover(group, database)
    assert bool(database.rows) == ("k" in group["b"].config) == committed == ("commit" in step)
    assert (database.prepared, group["b"].transactions.in_doubt()) == ({}, [])


@pytest.mark.parametrize("step", ["before tpc_commit", "before release"])
def test_after_ctrl_c_every_connection_is_given_back(group, step):
    tx, _ = begin(group["a"], False, step, Mock(side_effect=KeyboardInterrupt))
    mail, steps = Mock(["commit", "rollback"]), []
    tx.enlist(mail, name="mail", mode="best effort")
    tx.enlist(HookedParticipant(Database("last", "2", False).connect(), steps.append), name="last")
    with pytest.raises(KeyboardInterrupt):
        tx.commit()
    assert (len(mail.method_calls), steps[-1]) == (1, "after release")


@pytest.mark.parametrize(("error", "retryable"), [(ConnectionError, True), (TypeError, False)])
def test_only_transient_errors_are_retryable(group, error, retryable):
    tx, _ = begin(group["a"], False, "before tpc_prepare", Mock(side_effect=error))
    tx.put("k", 1)
    with pytest.raises(coord.TransactionAborted) as caught:
        tx.commit()
    assert caught.value.retryable == retryable


def test_an_intent_without_an_answer_is_retryable(group):
    tx, _ = begin(group.leader(), True, "after tpc_prepare", lambda: group.partition([group.leader().name]))
    tx.put("k", 1)
    with pytest.raises(coord.TransactionAborted) as caught:
        tx.commit()
    assert (type(caught.value.__cause__), caught.value.retryable) == (coord.OutcomeUnknown, True)


@pytest.mark.parametrize("markable", [False, True])
@pytest.mark.parametrize("slow", ["connect", "statement"])
def test_the_timeout_of_resolve_does_not_count_the_database(group, markable, slow):
    tx, database = begin(group["a"], markable, "before tpc_commit")
    tx.put("k", 1)
    with suppress(coord.TransactionInDoubt):
        tx.commit()
    mine = []

    def connect():
        if not mine:  # the recovery thread gets no connection
            lose()
        mine.clear()
        if slow == "connect":
            group.run(2)
        return database.connect(lambda connection: slow == "statement" and group.run(2))

    group["b"].transactions.register("db", connect=connect)
    group.run(0.1)
    mine.append(True)
    status = group["b"].transactions.resolve(tx.id, timeout=1)
    assert (status.state, status.pending) == ("aborted" if markable else "committed", ())


def test_a_repair_with_a_wrong_name_changes_nothing(group):
    transactions = group["b"].transactions
    tx, _ = begin(group["a"], False, "before tpc_commit")
    tx.put("k", 1)
    tx.commit()
    with pytest.raises(coord.Conflict):
        transactions.resolve(tx.id, finished=["db", "other"])
    with pytest.raises(TypeError, match="list"):
        transactions.resolve(tx.id, finished="db")
    assert transactions.status(tx.id).pending == ("db@1",)


def test_neither_long_nor_dropped_transactions_keep_records(group):
    long, _ = begin(group["a"], False)
    many = [begin(group["a"], False)[0] for _ in range(400)]
    for tx in many[::2]:
        tx.put("k", 1)
        tx.commit()
    many.clear()
    gc.collect()
    with begin(group["a"], False)[0] as tx:
        tx.put("k", 2)
    group.run(1)
    assert not table(group["a"]).records
    long.put("k", 3)
    long.commit()
    group["a"].stop()
    assert group["b"].transactions.in_doubt() == []
    assert (table(group["b"]).records, table(group["b"]).closed) == ({}, {})


def test_enlist_warns_if_no_worker_runs_recovery(group, caplog):
    recover(group, begin(group["a"], False)[1])
    begin(group["a"], False), begin(group["c"], False)
    logs.flush(60)
    assert caplog.text.count("No worker recovers transactions on 'db'") == 1


def test_recovery_logs_a_branch_of_another_group_once(group, caplog):
    database, xid = Database("db", "1", False), coord.Xid(FORMAT_ID, "0123456789abcdef-1-1", "db")
    database.prepared[xid] = {"row"}
    recover(group, database)
    group.run(60)
    logs.flush(60)
    assert (caplog.text.count(xid.gtrid), list(database.prepared)) == (1, [xid])


@pytest.mark.parametrize(
    "error",
    [
        coord.TransactionAborted("r", True),
        coord.TransactionInDoubt("i", why="w"),
        coord.HeuristicMixed("i", ("p",), "w"),
    ],
)
def test_errors_cross_processes(error):
    copy = pickle.loads(pickle.dumps(error))
    assert (vars(copy), str(copy)) == (vars(error), str(error))
