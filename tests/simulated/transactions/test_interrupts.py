"""An interrupted commit finishes its branches according to the group's decision, without the help of recovery."""

import sys
from unittest.mock import Mock

import pytest

import coord
from coord._extensions.transactions.ending import HANG_SECONDS
from coord._extensions.transactions.interruption import RESOLVE_SECONDS
from coord._extensions.transactions.ledger import TransactionLedger
from coord._logs import logs
from coord.testing import Group
from coord.testing.participants import HookedParticipant
from support.simulated_databases import Database
from support.waiting import MAX_WAIT

pytestmark = pytest.mark.quick

protocols = pytest.mark.parametrize("protocol", ["2pc", "3pc"])
#: This step is the wait for the group's decision.
WAIT = "wait"


@pytest.fixture
def group(monkeypatch):
    monkeypatch.setattr(logs, "REPEAT_SECONDS", 0)
    with Group(virtual=True) as group:
        group["a"].register("seats").get(timeout=60)
        yield group


def ctrl_c():
    raise KeyboardInterrupt


def hang(group):
    group.run(2 * HANG_SECONDS)
    ctrl_c()


def begin(group, protocol, step, act=ctrl_c, afterwards=lambda now: None):
    """Return a transaction and its two databases.

    `act` is called once, at `step` of the first database. `afterwards` is called with each of its later steps.
    """
    node = group["a"]
    databases = [Database("one", "1", protocol == "marker"), Database("two", "2", False)]
    acts = [act]
    tx = node.transaction(protocol="3pc", participants=["b", "c"]) if protocol == "3pc" else node.transaction()

    def hook(now):
        if not acts:
            afterwards(now)
        elif now == step:
            acts.pop()()
        elif now == "after tpc_prepare" and step == WAIT:
            group.after(1e-6, act)

    for database in databases:
        if protocol == "3pc":
            node.transactions.register(database.name, connect=Mock(["__call__"], side_effect=ConnectionError))
        connection = database.connect()
        tx.enlist(HookedParticipant(connection, hook) if database.name == "one" else connection, name=database.name)
        connection.rows.add("row")
    if protocol != "3pc":
        tx.put("k", 1)
    return tx, databases


def has_logged(caplog, tx):
    logs.flush(MAX_WAIT)
    return f"Transaction {tx.id} was interrupted" in caplog.text


@pytest.mark.parametrize("protocol", ["2pc", "marker", "3pc"])
@pytest.mark.parametrize("step", ["after tpc_prepare", WAIT, "before tpc_commit", "after tpc_commit", "before release"])
def test_an_interrupt_leaves_nothing_behind(group, protocol, step, caplog):
    tx, (one, two) = begin(group, protocol, step)
    with pytest.raises(KeyboardInterrupt):
        tx.commit()
    assert (one.prepared, two.prepared, one.rows, has_logged(caplog, tx)) == ({}, {}, two.rows, False)
    if protocol != "3pc":
        group.kill("a")
        assert group["b"].transactions.in_doubt(timeout=60) == []
        assert bool(group["b"].config.get("k", linearizable=True)) == bool(one.rows)


@protocols
def test_a_hanging_commit_is_left_to_recovery(group, protocol, caplog):
    steps = []
    tx, databases = begin(group, protocol, "before tpc_commit", lambda: hang(group), steps.append)
    with pytest.raises(KeyboardInterrupt):
        tx.commit()
    assert steps == ["before release", "after release"]
    assert all(database.prepared for database in databases)
    assert has_logged(caplog, tx)
    assert group["a"].transactions.status(tx.id).state == "committed"


def test_a_hanging_marker_database_is_not_asked_for_the_outcome(group, caplog):
    steps = []
    tx, (_, two) = begin(group, "marker", "before tpc_commit", lambda: hang(group), steps.append)
    with pytest.raises(KeyboardInterrupt):
        tx.commit()
    assert "before decide" not in steps
    assert two.prepared
    assert has_logged(caplog, tx)
    assert "unfinished at 'one', 'two'" in caplog.text


@protocols
def test_after_a_hanging_prepare_the_open_branches_are_rolled_back(group, protocol):
    steps = []
    tx, _ = begin(group, protocol, "before tpc_prepare", lambda: hang(group), steps.append)
    with pytest.raises(KeyboardInterrupt):
        tx.commit()
    assert "after tpc_rollback" in steps


def test_after_a_hanging_commit_a_best_effort_branch_still_commits(group):
    tx, _ = begin(group, "2pc", "before tpc_commit", lambda: hang(group))
    mail = Mock(["commit", "rollback"])
    tx.enlist(mail, name="mail", mode="best effort")
    with pytest.raises(KeyboardInterrupt):
        tx.commit()
    assert [call[0] for call in mail.method_calls] == ["commit"]


@pytest.mark.parametrize("protocol", ["2pc", "marker", "3pc"])
def test_the_id_is_logged_before_the_next_database_call(group, protocol, caplog):
    logged = []

    def read_log(now):
        logs.flush(MAX_WAIT)
        logged.append(tx.id in caplog.text)

    tx, _ = begin(group, protocol, "before tpc_commit", afterwards=read_log)
    with pytest.raises(KeyboardInterrupt):
        tx.commit()
    assert logged[0]


def test_an_interrupted_acknowledgement_is_repeated(group, monkeypatch):
    tx, _ = begin(group, "2pc", None)
    with monkeypatch.context() as patch:
        patch.setattr(TransactionLedger, "close", lambda *arguments, **keywords: (patch.undo(), ctrl_c()))
        with pytest.raises(KeyboardInterrupt):
            tx.commit()
    assert group["a"].transactions.in_doubt() == []


@protocols
def test_a_call_that_the_event_loop_has_cancelled_is_repeated(group, protocol):
    tx, (one, _) = begin(group, protocol, "before tpc_commit", Mock(side_effect=coord.ClosedError("cancelled")))
    tx.commit()
    assert one.rows


@protocols
@pytest.mark.parametrize("is_repeated", [False, True])
def test_without_a_decision_the_branches_stay_and_the_id_is_logged(group, protocol, is_repeated, caplog):
    def act():
        group.partition(["a"])
        if is_repeated:
            group.after(0.1, sys.exit)
        ctrl_c()

    tx, databases = begin(group, protocol, WAIT, act)
    started_at = group.now
    with pytest.raises((SystemExit, KeyboardInterrupt)) as caught:
        tx.commit()
    assert caught.type is (SystemExit if is_repeated else KeyboardInterrupt)
    assert group.now - started_at == pytest.approx(0.1 if is_repeated else RESOLVE_SECONDS, abs=0.05)
    assert all(database.prepared for database in databases)
    assert has_logged(caplog, tx)


def test_an_interrupted_best_effort_commit_is_not_repeated_and_does_not_replace_the_interrupt(group):
    tx, _ = begin(group, "2pc", None)
    mail = Mock(["commit", "rollback"], **{"commit.side_effect": KeyboardInterrupt})
    tx.enlist(mail, name="mail", mode="best effort")
    with pytest.raises(KeyboardInterrupt):
        tx.commit()
    assert [call[0] for call in mail.method_calls] == ["commit", "rollback"]


def test_after_a_hanging_prepare_the_other_prepared_branches_are_rolled_back(group):
    def hook(now):
        if now == "before tpc_prepare":
            assert all(database.prepared for database in databases)
            hang(group)

    tx, databases = begin(group, "2pc", "never")
    tx.enlist(HookedParticipant(Database("slow", "3", False).connect(), hook), name="slow")
    with pytest.raises(KeyboardInterrupt):
        tx.commit()
    assert not any(database.prepared for database in databases)
