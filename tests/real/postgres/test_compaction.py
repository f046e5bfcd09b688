"""Snapshots, and the deletion of old rows. Large values reach a checkpoint in a few rows."""

import pytest

import coord
from coord._backends.postgres import snapshots, sql
from real.postgres.campaign_harness import LARGE, LARGE_VALUES
from real.postgres.worker_fixtures import deploy  # noqa: F401
from support.waiting import MAX_WAIT, until

# ruff: noqa: F811


def test_a_worker_that_falls_behind_the_compaction_catches_up(deploy):
    deployment = deploy(session_ttl=5 * MAX_WAIT, **LARGE_VALUES)
    behind, writer = deployment.spawn(), deployment.spawn()
    behind.acquire("lock")
    behind.pause()
    [seen] = deployment.ask("SELECT max(position) FROM coord.log")

    def is_compacted():
        writer.call("put", key="large", size=LARGE)
        return deployment.ask("SELECT min(position) FROM coord.log")[0] > seen + 5

    until(is_compacted, "old rows are deleted")
    writer.call("write")
    behind.resume()
    assert behind.call("entries") == writer.call("entries")
    assert behind.call("release", name="lock")
    assert "lost writes" not in behind.tail()


def test_a_large_state_is_loaded_in_parts(deploy):
    deployment = deploy(**LARGE_VALUES)
    writer = deployment.spawn()
    for number in range(6):
        writer.call("put", key=f"large/{number}", size=LARGE)
    [position] = until(lambda: deployment.ask("SELECT position FROM coord.snapshot WHERE part = 0"), "a snapshot")
    assert deployment.ask("SELECT count(*) FROM coord.snapshot")[0] > 3
    deployment.ask(f"DELETE FROM coord.log WHERE position < {position}")  # so that only the snapshot has the keys
    assert deployment.spawn().call("entries") == writer.call("entries")


def test_short_lived_clients_alone_keep_the_tables_bounded(postgres, connect, group):
    options, count = coord.Options(**LARGE_VALUES), 40
    for number in range(count):
        client = connect(options=options)
        client.config.put("large", bytes([number]) * LARGE, timeout=MAX_WAIT)
        client.stop(MAX_WAIT)
    where = f"WHERE group_name = '{group}'"
    assert postgres.ask(f"SELECT sum(length(body)) FROM coord.log {where}", "one")[0] < 26 * LARGE
    assert postgres.ask(f"SELECT count(DISTINCT position) FROM coord.snapshot {where}", "one") == [1]
    assert connect().config["large"] == bytes([count - 1]) * LARGE


@pytest.mark.parametrize("repeats", [False, True])
def test_a_start_compacts_the_rows_of_earlier_processes_in_steps(postgres, connect, group, monkeypatch, repeats):
    options = coord.Options(**LARGE_VALUES)
    with monkeypatch.context() as patch:
        patch.setattr(snapshots, "encoder", lambda state: list)  # as if each writer had exited before its upload
        writer = connect(options=options)
        for _ in range(27):
            writer.config.put("large", bytes(LARGE), timeout=MAX_WAIT)
        writer.stop(MAX_WAIT)
    monkeypatch.setattr(sql, "DELETE_BYTES", LARGE)
    if repeats:
        monkeypatch.setattr(snapshots, "DELETE_BYTES", 3 * LARGE)
    connect(options=options)
    large_rows = f"SELECT count(*) FROM coord.log WHERE group_name = '{group}' AND length(body) > {LARGE}"
    assert postgres.ask(large_rows, "one") == [24 if repeats else 26]
