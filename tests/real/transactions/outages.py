"""Breaks the connection of an ORM at a chosen step of a transaction."""

from contextlib import suppress
from itertools import product

import psycopg
import psycopg2
import pytest

import coord
from coord._extensions.transactions.participants.adapt import adapt
from coord.testing.participants import HookedParticipant
from support.databases import connect

#: The steps that reach the server in both modes. "block" is the application's code.
_STEPS = ("identity", "tpc_begin", "block", "tpc_prepare", "tpc_commit", "tpc_rollback")


def at_every_step(argument, first, second):
    """Parametrize a test for two values of `argument`. A restart of the server is slow, so only the first value gets a
    crash, after the decision. By default, the second value runs only the commit step."""
    steps = [*product((None, "marker"), _STEPS), ("marker", "mark")]
    cases = [(first, mode, step, False) for mode, step in steps]
    for mode, step in steps:
        cases.append(pytest.param(second, mode, step, False, marks=() if step == "tpc_commit" else pytest.mark.slow))
    return pytest.mark.parametrize((argument, "mode", "step", "crash"), [*cases, (first, None, "tpc_commit", True)])


def disconnect(postgres):
    postgres.ask("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'app'")


def transact_with_outage(here, postgres, resource, key, block, mode, step, crash):
    """Run `block` in a transaction that writes `key`, and return whether it reported a commit. Afterwards the server
    runs again, and the transaction is resolved."""
    pending = [f"before {step}"]

    def hook(reached):
        if reached in pending:
            pending.clear()
            postgres.kill() if crash else disconnect(postgres)

    committed, tx = False, here.transaction()
    with suppress(coord.TransactionAborted, coord.TransactionInDoubt, psycopg.Error, psycopg2.Error), tx:
        tx.enlist(HookedParticipant(adapt(resource, mode), hook), name="one")
        block()
        hook("before block")
        tx.put(key, 1)
        if step == "tpc_rollback":
            tx.require_exists("absent")
        tx.commit()
        committed = True
    assert not pending
    if crash:
        postgres.start()
    if tx.id:
        here.transactions.register("one", connect=lambda: connect("psycopg", postgres.port), mode=mode)
        here.transactions.resolve(tx.id)
    assert committed == (key in here.config) == ((mode, step) == (None, "tpc_commit"))
    return committed
