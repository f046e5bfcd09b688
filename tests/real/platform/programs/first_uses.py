"""Uses each feature for the first time, and prints each import during which another thread could have forked.

Any call can run on one of coord's threads, for example in a job, so the main thread's imports count too. The program
imports little, because a module that is already loaded would hide its import by coord.

Arguments: "sync" or "async", and then "embedded" if the deployment has registers and transactions.
"""

import logging
import os
import socket
import sys
import threading
import time
from contextlib import closing, suppress
from datetime import UTC, datetime

import coord
from coord._platform import forks

if "async" in sys.argv:
    import asyncio

    import coord.aio

WAIT = 60
guarded = set()


class Recorder:
    def find_spec(self, name, path=None, target=None):
        if forks._imports.lock._is_owned():
            guarded.add(name)
        else:
            print(f"{threading.current_thread().name} imports {name}", flush=True)


def fail(called):
    """Raise an exception whose traceback needs the width of characters, and a spelling suggestion."""
    called.set()
    return "café" + called.is_sett()


def use_config(here):
    changed = threading.Event()
    with here.config.watch("keys/", callback=lambda change: fail(changed)):
        here.config.put("keys/a", {"café": [1, b"bytes"]}, ttl=60)
        assert changed.wait(WAIT)
    here.config.update("keys/b", lambda number: number + 1, default=0)
    with here.config.transaction() as change:
        change.delete("keys/a")
    here.counter("counter").add(1)
    with here.party("party"):
        assert here.double_barrier("barrier", 1).enter()


def use_locks(here):
    with here.lock("lock") as hold:
        here.lock("lock").describe()
        assert here.check_sequencer(hold.sequencer)
        coord.FenceGuard.sqlite("tokens.db").check("resource", hold.token)
    with here.lock("semaphore", permits=2), here.lock("shared", shared=True):
        pass


def use_elections(here):
    elected = threading.Event()
    here.on_leader(lambda leadership: fail(elected))
    assert elected.wait(WAIT)
    here.election("run").run(lambda leadership: next(here.election("run").observe()))
    here.leader_only("only")(lambda: None)()
    assigned = threading.Event()
    here.shards("shards", count=1).on_assigned(lambda shard: assigned.set() or shard.stopping.wait())
    assert assigned.wait(WAIT)


def use_jobs(here):
    here.once("once", key="key")(lambda: None)()
    failed = threading.Event()
    here.schedule("schedule", "0 2 * * *", tz="Europe/Berlin", immediately=True)(lambda: fail(failed))
    assert failed.wait(WAIT)
    ran = threading.Event()
    items = here.schedule_set("set")(lambda item: ran.set())
    items.set("item", datetime.now(UTC))
    assert ran.wait(WAIT)


def use_registers_and_transactions(here):
    here.register("register").increment()
    here.decide("decision", 1)
    sqlite3 = sys.modules["sqlite3"]
    here.transactions.register("orders", connect=lambda: sqlite3.connect("orders.db"))
    with closing(sqlite3.connect("orders.db")) as connection, here.transaction() as transaction:
        transaction.enlist(connection, name="orders")
        connection.execute("CREATE TABLE orders (id)")
        transaction.put("paid", 1)


def use_pages(here):
    here.status()
    here.health().why_not_ready()
    for page in "metrics", "readyz", "", "report.json", "jobs.json", "job.json?name=schedule", "missing":
        assert fetch(page).startswith(b"HTTP/")


def fetch(page):
    deadline = time.monotonic() + WAIT
    while time.monotonic() < deadline:
        with suppress(ConnectionRefusedError), socket.socket() as connection:
            # An address in a string would import the codec "idna".
            connection.connect((b"127.0.0.1", int(os.environ["COORD_METRICS"])))
            connection.sendall(f"GET /{page} HTTP/1.0\r\nHost: localhost\r\nAccept-Encoding: gzip\r\n\r\n".encode())
            return connection.makefile("rb").read()
        time.sleep(0.05)
    raise TimeoutError(page)


async def use_asyncio():
    async with coord.aio.from_env() as here:
        elected = asyncio.Event()
        ran = asyncio.Event()

        @here.on_leader
        async def lead(leadership):
            elected.set()
            yield

        @here.schedule("schedule", "@yearly", immediately=True)
        async def job():
            fail(ran)

        async with here.lock("lock"), here.election("lead").lead(), here.config.watch("keys/") as changes:
            await here.config.update("keys/a", lambda number: number + 1, default=0)
            await anext(aiter(changes))
        await elected.wait()
        await ran.wait()
        await here.status()


logging.basicConfig(level=logging.INFO)
sys.meta_path.insert(0, Recorder())
if "async" in sys.argv:
    asyncio.run(use_asyncio())
else:
    with coord.from_env() as here:
        for use in use_config, use_locks, use_elections, use_jobs, use_pages:
            use(here)
        if "embedded" in sys.argv:
            use_registers_and_transactions(here)
assert "prometheus_client" in guarded, "The recorder has missed an import."
