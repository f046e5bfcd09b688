"""A restart of PostgreSQL or etcd, with the default settings of coord and of every server.

Other tests tune these servers for speed, which can hide a fault that every user would meet. They change:

- PostgreSQL: `fsync`, the size and retention of the WAL, and the collation.
- PgBouncer: `server_login_retry`, `pool_mode`, `server_round_robin` and the pool sizes.
- etcd: syncs, `--pre-vote` and the election timing.

The stores are tested with outages of 2 s, 15 s and 2 minutes. No run may be repeated. The defaults of
`max_prepared_transactions`, authentication and `--max-txn-ops` are tested in `transactions/test_participants.py`,
`postgres/test_login.py` and `etcd/test_limits.py`.
"""

import signal
import subprocess
import threading
import time
from contextlib import ExitStack, suppress
from functools import partial

import pytest

import coord
from support import databases, pgbouncer
from support.etcd_servers import Etcd
from support.waiting import MAX_WAIT, until

pytestmark = pytest.mark.slow


def start_postgres(stack, pooler):
    """Return the server's address, and a function that restarts it. `pooler` has PgBouncer's settings, or is None."""
    if databases.INITDB is None:
        pytest.skip(databases.MISSING)
    if "--icu-locale" not in subprocess.check_output([databases.INITDB, "--help"], text=True):
        pytest.skip("needs PostgreSQL 15 or later")
    server = stack.enter_context(databases.DefaultPostgres())
    port = server.port
    if pooler is not None:
        if pgbouncer.PGBOUNCER is None:
            pytest.skip(pgbouncer.PGBOUNCER_MISSING)
        port = stack.enter_context(pgbouncer.PgBouncer(port, defaults=True, **pooler)).port

    def restart(meanwhile):
        server.stop(signal.SIGINT)
        meanwhile()
        server.start()

    return f"postgresql://app@127.0.0.1:{port}/one", restart


def start_etcd(stack, size):
    etcd = stack.enter_context(Etcd(size, defaults=True))

    def restart(meanwhile):
        leader = etcd.leader()
        leader.kill()
        meanwhile()
        leader.start()

    return etcd.address, restart


@pytest.mark.parametrize("down_seconds", [2, 15, 120])
@pytest.mark.parametrize(
    ("start", "setup"),
    [
        pytest.param(start_postgres, None, id="postgres"),
        pytest.param(start_postgres, {}, id="pgbouncer"),
        pytest.param(start_postgres, {"pool_mode": "transaction"}, id="pgbouncer-transaction"),
        pytest.param(start_etcd, 1, id="etcd"),
        pytest.param(start_etcd, 3, id="etcd-cluster"),
    ],
)
def test_an_outage_loses_no_write_and_repeats_no_run(start, setup, down_seconds):
    runs = []
    finish = {"during": threading.Event(), "after": threading.Event()}
    keys = ["k/B", "k/_", "k/a", "k/é"]  # a language's collation has another order

    def job(name):
        runs.append(name)
        finish[name].wait(5 * MAX_WAIT)

    def writes(worker):
        with suppress(coord.Unavailable, coord.OutcomeUnknown):
            return worker.config.put("traffic", 1, timeout=0.5)

    def keep_writing():
        finish["during"].set()
        end = time.monotonic() + down_seconds
        while time.monotonic() < end:
            writes(first)

    with ExitStack() as stack:
        address, restart = start(stack, setup)
        workers = [stack.enter_context(coord.from_env(endpoints=address, name=name, registry=None)) for name in "ab"]
        first, second = workers
        for event in finish.values():
            stack.callback(event.set)
        for key in keys:
            first.config[key] = 1
        with first.lock("lock", timeout=MAX_WAIT) as hold:
            token = hold.token
        for worker in workers:
            # No further due time follows during the test.
            jobs = [worker.schedule(name, "0 0 29 2 *", immediately=True)(partial(job, name)) for name in finish]
        until(lambda: len(runs) == 2, "the runs start")

        restart(keep_writing)

        until(lambda: all(map(writes, workers)), "both workers write again")
        assert second.config.keys("k/", linearizable=True) == keys
        with second.lock("lock", timeout=MAX_WAIT) as hold:
            assert hold.token > token
        until(jobs[0].last_success, "the finished run is recorded", interval=0.2)
        until(second.lock("once:after").locked, "the other run has its lock", interval=0.2)
        finish["after"].set()
        until(jobs[1].last_success, "the other run is recorded", interval=0.2)
        assert sorted(runs) == ["after", "during"]
