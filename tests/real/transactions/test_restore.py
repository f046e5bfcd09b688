"""Transactions after `coord snapshot restore` and `coord recover`: a new group guesses no outcome of an older one."""

import shutil
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

import coord
from coord._consensus.machine import commands
from coord._extensions.transactions.participants.adapt import adapt
from coord._extensions.transactions.participants.base import FORMAT_ID
from coord._extensions.transactions.records import TransactionRecords
from coord._features.calls.caller import caller_of
from coord.testing.participants import HookedParticipant
from real.cli.recovered_groups import saved_file
from real.transactions.in_doubt import leave_in_doubt
from support.command_line import error_line, output, parsed
from support.command_line import run as command
from support.databases import run, write
from support.simulated_databases import Database
from support.waiting import MAX_WAIT, until

OPTIONS = coord.Options(default_timeout=MAX_WAIT, transaction_grace=0.4)


class Group:
    """Members that keep their directories and addresses, however often they are lost and restored."""

    def __init__(self, directory, names):
        self.directory, self.backup = directory, directory / "backup"
        self.peers = {name: f"ipc://{directory}/{name}.sock" for name in names}
        self.at = "-d", str(directory / names[0])

    @contextmanager
    def running(self):
        with ExitStack() as stack:
            nodes = [
                coord.Node(
                    name, bind=bind, peers=self.peers, data_dir=self.directory / name, options=OPTIONS, registry=None
                )
                for name, bind in self.peers.items()
            ]
            for node in nodes:
                stack.callback(node.stop)
                node.start()
            assert all(node.wait_ready(MAX_WAIT) for node in nodes)
            yield nodes

    def save(self):
        output("snapshot", "save", str(self.backup), *self.at)

    def restore(self):
        """Restore each member, and return the last output.

        Each restore uses a new copy of the backup, so that no `.restores` file distinguishes the attempts.
        """
        peers = ",".join(f"{name}={address}" for name, address in self.peers.items())
        for name in self.peers:
            shutil.rmtree(data_dir := self.directory / name, ignore_errors=True)
            copy = shutil.copy(self.backup, tempfile.mkdtemp(dir=self.directory))
            printed = output("snapshot", "restore", copy, "-d", str(data_dir), "--name", name, "--peers", peers)
        return printed


@pytest.fixture
def directory():
    with tempfile.TemporaryDirectory() as path:  # short enough for a socket's path
        yield Path(path)


def prefixes(nodes):
    """Return the prefixes of the transaction ids of these members."""
    return {TransactionRecords(caller := caller_of(node), None).ledger.stem(caller, None)[:16] for node in nodes}


def test_each_restored_or_recovered_group_has_its_own_ids(directory):
    group, seen = Group(directory, "abc"), []
    with group.running() as nodes:
        seen += prefixes(nodes)
        group.save()
    for _ in range(2):
        assert "--attempt" not in group.restore()
        with group.running() as nodes:
            [prefix] = prefixes(nodes)
        seen.append(prefix)
    output("recover", "--force-new-cluster", "--yes-i-know", "coord", *group.at)
    with coord.Node("a", bind=group.peers["a"], peers=group.peers, data_dir=group.at[1], registry=None) as node:
        seen += prefixes([node])
    assert len(set(seen)) == len(seen) == 4


def test_a_backup_of_an_older_protocol_version(directory):
    group, seen = Group(directory, "a"), set()
    saved_file(group.backup)
    for _ in range(2):
        assert "--attempt" not in group.restore()
        with coord.Node(
            "a", bind=group.peers["a"], peers=group.peers, group="g", data_dir=group.at[1], registry=None
        ) as node:
            seen |= prefixes([node])
    assert len(seen) == 2
    assert "--attempt" not in Group(directory, "abc").restore()


@pytest.mark.parametrize("database", ["psycopg"], indirect=True)
@pytest.mark.parametrize("outcome", ["committed", "aborted"])
def test_an_operator_settles_a_branch_that_was_decided_after_the_backup(directory, database, key, outcome):
    def hook(step):
        if step == "before tpc_commit":
            raise ConnectionError

    group = Group(directory, "a")
    with group.running():
        group.save()
    group.restore()
    with group.running() as [node], node.transaction() as tx:
        tx.enlist(HookedParticipant(adapt(connection := database.open()), hook), name="one")
        write(connection, key)
        tx.put(key, 1)
    group.restore()
    # The member that the operator asks has no connection to the database.
    with group.running(), coord.connect(group.peers["a"], options=OPTIONS, registry=None) as worker:
        assert "may have committed" in output("txn", "resolve", tx.id, *group.at)
        worker.transactions.register("one", connect=database.connect)
        [found] = until(lambda: parsed("txn", "ls", *group.at), "the report")
        assert (found["id"], found["state"]) == (tx.id, "in doubt")
        assert "pass --outcome" in error_line(1, "txn", "resolve", tx.id, *group.at)
        assert worker.transactions.resolve(tx.id).state == "in doubt"
        with pytest.raises(coord.Conflict):
            worker.transactions.resolve(tx.id, outcome=outcome, finished=["misspelled"])
        assert adapt(connection).tpc_recover() == [(FORMAT_ID, tx.id, "one")]

        assert f"{tx.id}: {outcome}" in command("txn", "resolve", tx.id, "--outcome", outcome, *group.at).stdout
        until(lambda: not parsed("txn", "ls", *group.at), "recovery")
        assert (adapt(connection).tpc_recover(), database.has(key)) == ([], outcome == "committed")


@pytest.mark.parametrize("database", ["sqlite"], indirect=True)
@pytest.mark.parametrize("has_row", [False, True])
def test_an_intent_in_the_backup_is_not_aborted_for_lack_of_a_row(directory, database, key, has_row):
    group = Group(directory, "a")
    with group.running() as [node]:
        id = leave_in_doubt(node, database, key)
        group.save()
        if not has_row:
            node.transactions.register("one", connect=database.connect)
            until(lambda: not adapt(database.open()).marked(), "the old group to finish the transaction")
    group.restore()
    with group.running() as [node]:
        node.transactions.register("one", connect=database.connect)
        if not has_row:
            assert node.transactions.resolve(id).state == "intent"
            assert run(database.open(), "SELECT id FROM coord_decisions") == ["identity"]
            assert [one["id"] for one in parsed("txn", "ls", *group.at)] == [id]
            assert "restored from a backup" in error_line(1, "txn", "resolve", id, *group.at)
            output("txn", "resolve", id, "--outcome", "committed", *group.at)
        assert until(lambda: node.config.get(key), "the key") == "decided"


@pytest.mark.parametrize("database", ["sqlite"], indirect=True)
def test_the_abort_of_an_intent_in_the_backup_rolls_back_its_branches(directory, database, key):
    def hook(step):
        if step == "before tpc_commit":
            raise ConnectionError

    group, other = Group(directory, "a"), Database("two", "1", False)
    with group.running() as [node]:
        tx = node.transaction()
        tx.enlist(HookedParticipant(adapt(database.open()), hook), name="one")
        tx.enlist(other.connect(), name="two").rows.add(key)
        with pytest.raises(coord.TransactionInDoubt):
            tx.commit()
        group.save()
    group.restore()
    with group.running() as [node]:
        assert node.transactions.resolve(tx.id, outcome="aborted").state == "aborted"
        node.transactions.register("two", connect=other.connect)
        until(lambda: {one.state for one in node.transactions.in_doubt()} != {"aborted"}, "the end of the abort")
        assert (other.prepared, other.rows, node.transactions.in_doubt()) == ({}, set(), [])


def test_resolve_succeeds_for_a_branch_in_doubt_that_was_finished_by_hand(directory):
    group, id = Group(directory, "a"), "0123456789abcdef-999-1"
    with group.running() as [node]:
        caller_of(node).propose(commands.report_branch, (id, "one@1", None), MAX_WAIT)
        output("txn", "resolve", id, "--finished", "one", *group.at)
        assert parsed("txn", "ls", *group.at) == []
