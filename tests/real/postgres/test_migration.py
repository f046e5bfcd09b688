"""Moves a group between members and PostgreSQL with `coord snapshot save` and `coord snapshot restore`."""

import shutil
import signal
import time
from contextlib import closing
from dataclasses import replace

import pytest

import coord
from coord._backends.postgres import direct, sql
from coord._backends.postgres.address import parse
from coord._backends.postgres.link import Read, RowId
from coord._consensus.machine import commands
from coord._consensus.machine.move import Move
from coord._consensus.machine.roster import Roster, Seat
from coord._consensus.machine.state_machine import Machine
from coord._consensus.machine.transaction_table import COMMITTED, Decision
from coord._features.calls.caller import caller_of
from coord._member.epoch import epoch_at
from coord.cli.recovery.snapshot import read_file, write_file
from real.released.stored_groups import STORED
from support.checkout import ROOT
from support.command_line import Process, error_line, output, parsed, run_forked
from support.command_line import run as run_command
from support.waiting import LONG_WAIT, MAX_WAIT, until
from support.whole_map import all_keys


@pytest.fixture
def at(url, group):
    return "--endpoints", url, "--group", group


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    """Return the backup of a running group, and the last token and revision that the group issued afterwards."""
    directory = tmp_path_factory.mktemp("old")
    file, member = str(directory / "backup"), ("-d", str(directory / "data"))
    with coord.Node(data_dir=member[1], group="orders") as node:
        node.config["kept"] = {"a": 1}
        node.config.put("expiring", 1, ttl=3600)
        node.config.put("ephemeral", 1, ephemeral=True)
        assert run_forked("once", "run", "report", "today", *member, "--", "true").returncode == 0
        with node.lock("held"):
            output("snapshot", "save", file, *member)
        revision = max(node.config.put("late", number) for number in range(50))
        with node.lock("held") as hold:
            return file, hold.token, revision


def changed(file, path, change):
    """Write a copy of a backup to `path`, after calling `change` with its state machine."""
    saved, state = read_file(file)
    machine = Machine()
    machine.install(state)
    change(machine)
    cut = machine.capture()
    write_file(str(path), replace(saved, index=cut.index, state_hash=cut.state_hash), cut.chunks())
    return str(path)


def count_rows(postgres, group):
    tables = "coord.log", "coord.snapshot"
    return [postgres.ask(f"SELECT count(*) FROM {table} WHERE group_name = '{group}'", "one")[0] for table in tables]


def test_keys_and_job_records_are_kept_and_sessions_end(old, at, connect):
    file, _, revision = old
    restored = parsed("snapshot", "restore", file, *at)
    status = parsed("status", *at)
    assert (status["state_hash"], status["sessions"]) == (restored["state_hash"], [])
    assert status["grants_delayed_s"] >= 10
    config = connect().config
    assert (config["kept"], "ephemeral" in config, "late" in config) == ({"a": 1}, False, False)
    assert 3000 < config.entry("expiring").expires <= 3600
    assert config.put("new", 1) > revision
    again = run_forked("once", "run", "report", "today", *at, "--", "echo", "again")
    assert (again.returncode, again.stdout) == (0, "")


@pytest.mark.slow
def test_tokens_continue_above_the_old_groups(old, at, connect, monkeypatch):
    file, token, _ = old
    # Grants wait until the clock has passed the old group's tokens, which are up to a minute ahead.
    end_of_next_minute = (time.time() // 60 + 2) * 60 - 0.1
    monkeypatch.setattr("coord.cli.recovery.database_backup.timestamp", lambda: end_of_next_minute)
    output("snapshot", "restore", file, *at)
    with connect().lock("held").acquire(timeout=LONG_WAIT) as hold:
        assert hold.token > token


@pytest.mark.parametrize("minutes_ahead", [0, 1000])
def test_tokens_rise_whatever_the_clock_shows(old, at, connect, tmp_path, minutes_ahead):
    epoch = epoch_at(time.time()) + minutes_ahead
    file = changed(old[0], tmp_path / "copy", lambda machine: setattr(machine.locks, "token_base", epoch << 39))
    output("snapshot", "restore", file, *at)
    assert caller_of(connect()).running_loop().engine.machine.token_base > epoch << 39


def test_the_group_name_comes_from_the_variable_or_the_backup(old, url, group):
    assert "group orders in" in output("snapshot", "restore", old[0], COORD_ENDPOINTS=url)
    assert f"group {group} in" in output("snapshot", "restore", old[0], COORD_ENDPOINTS=url, COORD_GROUP=group)
    assert "do not apply" in error_line(2, "snapshot", "restore", old[0], "--name", "a", COORD_ENDPOINTS=url)
    assert "Pass --data-dir" in error_line(2, "snapshot", "restore", old[0])


def test_an_existing_group_is_refused_with_a_remedy_that_works(old, at, postgres, group):
    assert run_command("put", "k", "v", *at).returncode == 0
    before = count_rows(postgres, group)
    message = error_line(1, "snapshot", "restore", old[0], *at)
    assert ("already exists" in message, count_rows(postgres, group)) == (True, before)
    postgres.ask(message.partition("run: ")[2], "one")
    output("snapshot", "restore", old[0], *at)
    assert "already exists" in error_line(1, "snapshot", "restore", old[0], *at)


def test_a_reader_that_missed_the_snapshot_cannot_read_or_append(old, at, url, group):
    output("snapshot", "restore", old[0], *at)
    request = Read(RowId(), body=b"first row", begins_epoch=True)
    with closing(direct.Database(parse(url), group)) as database:
        page = sql.response(request, database.run(sql.statements(database.literal, request, MAX_WAIT)))
    assert (page.appended, page.is_known, page.rows) == (0, None, [])


def test_a_failure_leaves_nothing(old, at, postgres, group, monkeypatch):
    save = sql.save
    monkeypatch.setattr(sql, "save", lambda name, step: save(name, step) if step.part.number else "SELECT 1 / 0")
    assert "Nothing was restored" in error_line(3, "snapshot", "restore", old[0], *at)
    assert count_rows(postgres, group) == [0, 0]


def test_a_worker_that_starts_during_the_restore_sees_the_backup(old, at, postgres, monkeypatch):
    run, workers = direct.Database.run, []

    def start_worker_before_commit(database, statements):
        if statements == "COMMIT":
            workers.append(Process("delete", "kept", "--timeout", str(MAX_WAIT), *at))
            until(lambda: postgres.ask("SELECT 1 FROM pg_locks WHERE NOT granted"), "the worker's first append")
        return run(database, statements)

    monkeypatch.setattr(direct.Database, "run", start_worker_before_commit)
    try:
        output("snapshot", "restore", old[0], *at)
        assert workers[0].wait() == 0  # it fails if the key is absent
        assert "Created" not in workers[0].errors
    finally:
        for worker in workers:
            worker.end(signal.SIGKILL)


REFUSED = {
    "coord move --undo": lambda machine: setattr(machine, "move", Move(0, commands.CLOSED, "etcd://a:1", "claim")),
    "coord txn ls": lambda machine: machine.transactions.put(
        Decision("5f3a9c0e12b7d481-17-3", COMMITTED, "owner", pending=("one@db",))
    ),
    "--without-registers": lambda machine: setattr(machine, "roster", Roster(1, (Seat(1, "a", 1, 0),), (1,), (), 1)),
}


@pytest.mark.parametrize("remedy", REFUSED)
def test_state_that_postgresql_cannot_serve_is_refused(old, at, tmp_path, remedy):
    file = changed(old[0], tmp_path / "copy", REFUSED[remedy])
    assert remedy in error_line(1, "snapshot", "restore", file, *at)
    if remedy.startswith("--"):
        output("snapshot", "restore", file, remedy, *at)


def test_an_elastic_groups_limit_on_ttls_is_removed(old, at, tmp_path, connect):
    def limit(machine):
        machine.locks.gate = machine.locks.gate._replace(ttl_max=10**9)

    output("snapshot", "restore", changed(old[0], tmp_path / "copy", limit), *at)
    connect().config.put("ephemeral", 1, ephemeral=True)


def test_a_backup_with_several_parts(at, postgres, url, group, connect, tmp_path):
    source, file = connect(group=f"{group}-source"), str(tmp_path / "backup")
    values = {f"big/{number}": bytes([number]) * 60_000 for number in range(40)}
    for key, value in values.items():
        source.config[key] = value
    output("snapshot", "save", file, "--endpoints", url, "--group", source.group)
    output("snapshot", "restore", file, *at)
    assert count_rows(postgres, group)[1] > 2
    assert dict(connect().config.items("big/")) == values


def test_the_first_backup_format_loads(at, tmp_path, connect):
    _, *lines = (ROOT / "tests/pure/golden/backup_v1.txt").read_text().split()
    (file := tmp_path / "golden").write_bytes(bytes.fromhex("".join(lines)))
    _, state = read_file(str(file))
    keys = [key for key, record in state.store.range("")[1] if not record.session and not record.expires_at]
    output("snapshot", "restore", str(file), *at)
    assert keys
    assert set(keys) <= set(all_keys(connect().config))


def test_a_backup_of_0_3_loads(at, tmp_path):
    output("snapshot", "restore", str(shutil.copy(STORED / "backup-v4", tmp_path)), *at)
    assert [row["state"] for row in parsed("once", "ls", *at)] == ["done"]


def test_going_back_to_members(at, connect, group, tmp_path):
    file, data = str(tmp_path / "backup"), str(tmp_path / "data")
    client = connect()
    revision = client.config.put("k", "v")
    with client.lock("a") as hold:
        token = hold.token
    assert "from PostgreSQL" in output("snapshot", "save", file, *at)
    address = f"ipc://{tmp_path}/a"
    output("snapshot", "restore", file, "-d", data, "--name", "a", "--peers", f"a={address}")
    with coord.Node("a", bind=address, peers={"a": address}, data_dir=data, group=group) as node:
        assert (node.config["k"], node.config.put("k", "w", timeout=MAX_WAIT) > revision) == ("v", True)
        with node.lock("a") as hold:
            assert hold.token > token
