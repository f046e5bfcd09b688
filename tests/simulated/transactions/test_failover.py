"""Recovery of branches that a database failover makes prepared again, and of one database with two names."""

import pytest

import coord
from coord._consensus.machine import commands, outcomes
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._extensions.transactions.participants.base import FORMAT_ID
from coord._features.calls.caller import caller_of
from coord._logs import logs
from coord.testing import Group
from coord.testing.participants import HookedParticipant
from simulated.transactions.simulation import protocol_2
from support.simulated_databases import Database

RETENTION = 10


@pytest.fixture
def group(monkeypatch):
    monkeypatch.setattr(outcomes, "RETENTION", RETENTION * NANOSECONDS)
    monkeypatch.setattr(outcomes, "BLOCK_NUMBERS", 1)
    with Group(virtual=True, options=coord.Options(transaction_grace=2)) as group:
        group.leader()
        group.run(1)
        yield group


def database_of(group, timed=True):
    database = Database("db", "1", False)
    database.clock = (lambda: group.now) if timed else None
    return database


def commit(node, database, row="row"):
    with node.transaction() as tx:
        tx.enlist(database.connect(), name="db").rows.add(row)
        tx.put(row, 1)
    return tx


def evict(group):
    """Commit two transactions at a, so far apart that the second evicts the first and all earlier ones."""
    for seconds in (RETENTION + 1, 1):
        commit(group["a"], database_of(group), "other")
        group.run(seconds)


def abandon(tx, database):
    """Leave a prepared branch of a transaction that was never decided."""
    xid = tx._commit.branches[0].participant.xid
    tx.rollback()
    database.prepared[xid], database.prepared_at[xid] = {"row"}, database.clock and database.clock()


def recover(group, database, name="db"):
    group["b"].transactions.register(name, connect=database.connect)
    group.run(6)


@pytest.mark.parametrize("timed", [False, True])
def test_a_branch_that_reappears_is_committed(group, timed):
    tx = commit(group["a"], database := database_of(group, timed))
    group.run(1)
    group.kill("a")
    database.fail_over()
    recover(group, database)
    assert (database.rows, database.prepared) == ({"row"}, {})
    assert group["b"].transactions.status(tx.id).state == "committed"


@pytest.mark.parametrize("timed", [False, True])
def test_a_branch_that_reappears_after_the_retention_is_reported_until_it_is_finished(group, timed, caplog):
    tx = commit(group["a"], database := database_of(group, timed))
    evict(group)
    database.fail_over()
    recover(group, database)
    assert group["b"].transactions.resolve(tx.id).state == "in doubt"
    [status] = group["c"].transactions.in_doubt()
    assert (status.id, status.state, status.pending, status.age > 0) == (tx.id, "in doubt", ("db@1",), True)
    assert [row["state"] for row in caller_of(group["c"]).loop.engine.report.build()["transactions"]] == ["in doubt"]
    logs.flush(60)
    assert caplog.text.count(f"outcome of transaction {tx.id} is unknown") == 1
    [xid] = database.prepared
    database.connect().tpc_commit(xid)
    group.run(2)
    assert group["c"].transactions.in_doubt() == []


def test_a_recent_branch_of_a_long_transaction_is_rolled_back(group):
    tx, database = group["a"].transaction(), database_of(group)
    tx.enlist(database.connect(), name="db")
    evict(group)
    abandon(tx, database)
    commit(group["a"], database_of(group), "closes the number of tx")
    group.run(1)
    assert group["b"].transactions.status(tx._commit.id).state == "in doubt"
    recover(group, database)
    assert (database.rows, database.prepared, group["b"].transactions.in_doubt()) == (set(), {}, [])


@pytest.mark.parametrize("timed", [False, True])
def test_an_undecided_branch_is_rolled_back_after_a_long_outage_of_the_group(group, timed):
    evict(group)
    tx, database = group["a"].transaction(), database_of(group, timed)
    tx.enlist(database.connect(), name="db")
    abandon(tx, database)
    for name in group.names:
        group.kill(name)
    group.run(100 * RETENTION)
    for name in group.names:
        group.restart(name)
    group.leader()
    recover(group, database)
    assert (database.rows, database.prepared, group["b"].transactions.in_doubt()) == (set(), {}, [])


def test_protocol_2_presumes_an_abort_and_only_logs_a_foreign_branch(group, caplog):
    with protocol_2():
        tx, database = group["a"].transaction(), database_of(group)
        tx.enlist(database.connect(), name="db")
        abandon(tx, database)
        database.prepared[foreign := coord.Xid(FORMAT_ID, "0123456789abcdef-1-1", "db")] = {"foreign"}
        evict(group)
        recover(group, database)
        assert (list(database.prepared), group["b"].transactions.in_doubt()) == ([foreign], [])
    logs.flush(60)
    assert caplog.text.count(foreign.gtrid) == 1


def test_no_transaction_starts_while_the_protocol_version_would_reject_its_commit(group, monkeypatch):
    """A leader of 0.10.0 can keep a group at version 1."""
    monkeypatch.setitem(commands.SINCE, commands.COMMIT, commands.ANY_VERSION)
    with pytest.raises(coord.Unavailable):
        commit(group["a"], database := database_of(group))
    assert not database.prepared


def test_recovery_under_another_name_keeps_the_row_of_an_intent(group):
    def lose(step):
        if step == "after tpc_commit":
            raise ConnectionError

    tx, database = group["a"].transaction(), Database("db", "1", True)
    tx.enlist(HookedParticipant(database.connect(), lose), name="orders")
    tx.put("row", 1)
    with pytest.raises(coord.TransactionInDoubt):
        tx.commit()
    recover(group, database, "invoices")
    assert database.decisions[tx.id] == "commit"
    recover(group, database, "orders")
    assert ("row" in group["b"].config, tx.id in database.decisions) == (True, False)


def three_phase_commit(group, database, row="row"):
    group["a"].transactions.register("db", connect=database.connect)
    with group["a"].transaction(protocol="3pc", participants=["b", "c"]) as tx:
        tx.enlist(database.connect(), name="db").rows.add(row)
    group.run(3)
    assert not caller_of(group["a"]).loop.engine.registers.paxos.commits.records
    return tx


def test_a_branch_of_a_three_phase_commit_that_reappears_is_committed(group):
    three_phase_commit(group, database := database_of(group))
    database.fail_over()
    group.run(2)
    assert (database.rows, database.prepared) == ({"row"}, {})


def test_a_branch_of_a_forgotten_three_phase_commit_is_logged_and_an_orphan_is_rolled_back(group, monkeypatch, caplog):
    monkeypatch.setattr("coord._consensus.paxos.commit_protocol._OUTCOMES_KEPT", 1)
    database = database_of(group)
    first, _ = (three_phase_commit(group, database, row) for row in ("first", "second"))
    database.fail_over(2)
    never_started = group["a"].transaction(protocol="3pc", participants=["b", "c"])
    orphan = never_started.enlist(database.connect(), name="db")
    orphan.tpc_prepare()
    group.run(6)
    logs.flush(60)
    assert (database.rows, list(database.prepared.values())) == ({"second"}, [{"first"}])
    assert caplog.text.count(f"outcome of transaction {first.id}") == 1
