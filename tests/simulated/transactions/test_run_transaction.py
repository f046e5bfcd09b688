"""The retry rule of `run_transaction`, in virtual time."""

import asyncio
import random
import sqlite3
from contextlib import suppress
from itertools import pairwise
from unittest.mock import Mock

import pytest

import coord
import coord.aio
from coord.testing import Group
from coord.testing.participants import HookedParticipant
from support.simulated_databases import Database

pytestmark = pytest.mark.quick

LOCKED = sqlite3.OperationalError("database is locked")


@pytest.fixture
def group():
    with Group(virtual=True) as group:
        group.leader()
        group.run(1)
        yield group


def calls_until(error, here, fn, **arguments):
    """Return how often `fn` is called before `run_transaction` raises `error`."""
    counted = Mock(side_effect=fn)
    with pytest.raises(error):
        here.run_transaction(lambda tx: counted(tx), **arguments)
    return counted.call_count


def enlist(tx, step="", error=ConnectionError, *, markable=False):
    def fail(now):
        if now == step:
            raise error

    tx.enlist(HookedParticipant(Database("db", "1", markable).connect(), fail), name="db")


@pytest.mark.parametrize(
    ("error", "calls"),
    [
        (LOCKED, 5),
        (coord.TransactionAborted("", retryable=True), 5),
        (coord.TransactionAborted("", retryable=False), 1),
        (sqlite3.OperationalError("no such table: t"), 1),
        (ConnectionResetError(), 1),
        (TimeoutError(), 1),
        (coord.Conflict("of another call"), 1),
        (coord.LockTimeout(), 1),
        (coord.OutcomeUnknown(), 1),
        (KeyboardInterrupt(), 1),
    ],
    ids=repr,
)
def test_errors_of_the_function(group, error, calls):
    def fail(tx):
        enlist(tx)
        tx.put("k", 1)
        raise error

    assert calls_until(type(error), group["a"], fail) == calls
    assert group["a"].config.get("k", linearizable=True) is None


def test_an_error_that_the_application_translates_is_not_retried(group):
    def translate(tx):
        raise KeyError from LOCKED

    assert calls_until(KeyError, group["a"], translate) == 1


@pytest.mark.parametrize(
    ("step", "markable", "with_map", "error", "calls"),
    [
        ("before tpc_prepare", False, True, coord.TransactionAborted, 3),
        ("after tpc_commit", True, True, coord.TransactionInDoubt, 1),
        ("after tpc_commit", False, False, coord.OutcomeUnknown, 1),
    ],
)
def test_a_lost_connection_in_the_commit(group, step, markable, with_map, error, calls):
    def write(tx):
        enlist(tx, step, markable=markable)
        if with_map:
            tx.put("k", 1)

    assert calls_until(error, group["a"], write, attempts=3) == calls


@pytest.mark.parametrize("ending", ["map", "database", "unknown", "mixed"])
def test_no_retry_after_the_function_may_have_committed(group, ending):
    def commit_and_fail(tx):
        if ending == "mixed":
            enlist(tx, "before tpc_rollback", coord.HeuristicMixed())
        elif ending != "map":
            enlist(tx, "after tpc_commit" if ending == "unknown" else "", markable=True)
        tx.put("k", 1)
        with suppress(coord.OutcomeUnknown, coord.HeuristicMixed):
            tx.rollback() if ending == "mixed" else tx.commit()
        raise coord.TransactionAborted("of a later transaction", retryable=True)

    assert calls_until(coord.TransactionAborted, group["a"], commit_and_fail) == 1


def test_a_deadlock_in_a_commit_hook_is_raised_and_not_retried(group):
    def write(tx):
        connection = Database("db", "1", markable=False).connect()
        connection.run_commit_hooks = Mock(side_effect=LOCKED)
        tx.enlist(connection, name="db")
        tx.put("k", 1)

    assert calls_until(sqlite3.OperationalError, group["a"], write) == 1
    assert group["a"].config["k"] == 1


@pytest.mark.parametrize("with_database", [False, True])
def test_a_conflict_is_retried_even_if_the_function_commits_itself(group, with_database):
    def commit(tx):
        if with_database:
            enlist(tx)
        tx.require_exists("absent")
        tx.commit()

    assert calls_until(coord.TransactionAborted if with_database else coord.Conflict, group["a"], commit) == 5


def test_a_lost_lock_is_not_retried(group):
    def write(tx):
        with group["a"].lock("lock") as hold:
            tx.require(hold)
        tx.put("k", 1)

    assert calls_until(coord.LockLost, group["a"], write) == 1


def test_a_write_of_the_map_is_retried_only_if_it_was_not_sent(group):
    leader = group.leader()
    assert calls_until(coord.Unavailable, leader, lambda tx: tx.put("k", 1), timeout=0) == 5
    group.partition([leader.name])
    assert calls_until(coord.OutcomeUnknown, leader, lambda tx: tx.put("k", 1)) == 1


def test_the_delays_are_random_and_grow_to_a_limit(group):
    times = []

    def fail(tx):
        times.append(group.now)
        raise LOCKED

    calls_until(sqlite3.OperationalError, group["a"], fail, attempts=25)
    delays = [after - before for before, after in pairwise(times)]
    assert all(0 < delay <= min(0.1 * 2**number, 2) for number, delay in enumerate(delays))
    assert min(delays[5:]) < 1 < max(delays[5:])
    assert group.now == times[-1]


def test_a_task_backs_off_without_the_global_random_generator(group, monkeypatch):
    delays, before = [], random.getstate()

    async def sleep(seconds):
        delays.append(seconds)

    monkeypatch.setattr("coord.aio.retry.sleep", sleep)
    with pytest.raises(sqlite3.OperationalError):
        asyncio.run(coord.aio.Coordinator(group["a"]).run_transaction(Mock(side_effect=LOCKED)))
    assert [0 <= delay <= 0.1 * 2**number for number, delay in enumerate(delays)] == [True] * 4
    assert random.getstate() == before


@pytest.mark.parametrize("attempts", [0, -1, 1.5, True, None, 10**7])
def test_invalid_attempts(group, attempts):
    assert calls_until(coord.ConfigurationError, group["a"], None, attempts=attempts) == 0
