"""Failovers, restores, crashes and frozen workers. `python tests postgres` runs such faults under load."""

from contextlib import suppress

import pytest

import coord
from real.campaigns.parent import call_all
from real.postgres.campaign_checks import check_locks, check_writes
from real.postgres.campaign_harness import LARGE_VALUES
from real.postgres.worker_fixtures import deploy  # noqa: F401
from support.waiting import MAX_WAIT, until

# ruff: noqa: F811

#: Longer than a failover or a restore, so that a grant without the delay would overlap the old holder's lease.
TTL = 4.0


def lose_grant(deployment, lose, successor, *, is_new):
    """Call `lose` while a partitioned worker holds a lock, whose grant the database loses."""
    holder = deployment.spawn()
    lost = holder.call("write")
    token = holder.acquire("lock")
    if not is_new:
        assert lost in successor.call("entries")
    holder.link.cut()
    lose()
    if is_new:
        successor.call("connect")

    assert successor.acquire("lock") > token
    assert not holder.call("is_held", name="lock")
    holder.link.heal()
    call_all([successor, holder], "write")
    final, other = call_all([successor, holder], "entries")
    assert final == other
    assert check_locks(deployment) == 2
    assert check_writes(deployment, final) == (4, 1)
    assert lost not in final


def start(deployment, *, is_new):
    """Write a key that must survive, and return the worker that will take the lock over."""
    first = deployment.spawn()
    first.call("write")
    if not is_new:
        return first
    first.call("stop")
    return deployment.spawn(connect=False)


@pytest.mark.parametrize("is_new", [True, pytest.param(False, marks=pytest.mark.slow)])
def test_a_failover_that_loses_a_grant_gives_no_second_holder(deploy, is_new):
    deployment = deploy(session_ttl=TTL)
    successor = start(deployment, is_new=is_new)
    standby = deployment.add_stale_standby()
    lose_grant(deployment, lambda: deployment.fail_over(standby), successor, is_new=is_new)


def test_a_restore_under_a_running_worker_gives_no_second_holder(deploy):
    deployment = deploy(session_ttl=TTL)
    successor = start(deployment, is_new=False)
    deployment.dump()
    lose_grant(deployment, lambda: deployment.restore("--clean"), successor, is_new=False)


def test_a_new_process_detects_a_restore_into_the_same_tables(deploy):
    deployment = deploy(session_ttl=TTL)
    successor = start(deployment, is_new=True)
    deployment.dump()

    def restore():
        deployment.ask("TRUNCATE coord.log, coord.snapshot")
        deployment.restore("--data-only")

    lose_grant(deployment, restore, successor, is_new=True)


@pytest.mark.parametrize(
    ("damage", "arguments"),
    [("DROP SCHEMA coord CASCADE", ()), ("TRUNCATE coord.log, coord.snapshot", ("--data-only",))],
    ids=["dropped", "emptied"],
)
def test_a_running_worker_waits_for_a_restore_to_finish(deploy, damage, arguments):
    deployment = deploy()
    worker = deployment.spawn()
    kept = worker.call("write")
    worker.acquire("lock")
    deployment.dump()
    deployment.ask(damage)
    until(lambda: "missing" in worker.call("problem"), "the worker finds the group missing", interval=0.1)
    assert not worker.call("is_held", name="lock")

    deployment.restore(*arguments)  # fails if the worker has created a table or a row
    until(lambda: not worker.call("problem"), "the worker resumes", interval=0.1)
    assert {kept, worker.call("write")} == set(worker.call("entries"))


def test_the_default_reads_of_a_partitioned_worker_are_linearizable(deploy):
    deployment = deploy(session_ttl=MAX_WAIT)
    reader, writer = deployment.spawn(default_timeout=1.0), deployment.spawn()
    writer.call("get", key=reader.call("write"))
    reader.link.cut()
    key = writer.call("write")
    with suppress(coord.Unavailable):
        reader.call("get", key=key)
    reader.link.heal()
    final = reader.call("entries")
    assert check_writes(deployment, final) == (2, 0)


def test_a_write_and_a_lock_survive_a_crash_despite_asynchronous_commits(deploy):
    deployment = deploy(settings={"synchronous_commit": "off", "wal_writer_delay": "10s"})
    worker = deployment.spawn(session_ttl=MAX_WAIT)
    deployment.ask("CHECKPOINT")
    worker.acquire("lock")
    keys = {worker.call("write") for _ in range(5)}
    deployment.server.stop()
    deployment.server.start()
    assert set(worker.call("entries")) == keys
    assert worker.call("is_held", name="lock")
    assert worker.call("release", name="lock")


def test_rows_are_appended_at_read_committed_if_the_default_is_serializable(deploy):
    deployment = deploy(settings={"default_transaction_isolation": "serializable"})
    workers = [deployment.spawn() for _ in range(2)]
    # At a higher level, an append fails only if it had to wait for another. The constraint makes it fail every time.
    is_read_committed = "current_setting('transaction_isolation') = 'read committed'"
    deployment.ask(f"ALTER TABLE coord.log ADD CHECK ({is_read_committed}) NOT VALID")
    keys = {key for _ in range(10) for key in call_all(workers, "write")}
    assert set(workers[0].call("entries")) == keys


def test_a_frozen_worker_with_an_unread_result_does_not_block_writes(deploy):
    deployment = deploy(session_ttl=MAX_WAIT, **LARGE_VALUES)
    frozen, other = deployment.spawn(), deployment.spawn()
    frozen.call("write")
    frozen.call("entries")  # the write's notification has now been sent, so the next request appends a row
    assert "coord.append" in deployment.freeze_with_unread_result(frozen, other)
    key = other.call("write")
    assert deployment.blocked_queries()

    frozen.link.heal()
    frozen.resume()
    assert key in frozen.call("entries")
