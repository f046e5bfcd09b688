"""A worker that evaluates each line of its stdin, like `real.released.member`."""

import json
import os
import sqlite3
import sys
import threading
import traceback
from wsgiref.util import setup_testing_defaults

import coord
from coord._extensions.transactions.participants.adapt import adapt
from coord.contrib import dashboard
from coord.testing.participants import HookedParticipant


def pin():
    """Leave a transaction that requires the lock "pinned" in doubt, and return its id."""

    def hook(step):
        if step == "after tpc_commit":
            raise ConnectionError

    with here.lock("pinned") as hold:
        transaction = here.transaction()
        transaction.enlist(HookedParticipant(adapt(sqlite3.connect("orders.db")), hook), name="orders")
        transaction.require(hold)
        transaction.put("order", 1)
        try:
            transaction.commit()
        except coord.TransactionInDoubt:
            return transaction.id


def work():
    """Lead an election, own the shards, run three keys of a job, and finish another job."""
    here.election("beat").volunteer()
    shards.on_assigned(lambda shard: shard.stopping.wait())
    charge = here.once("charge", lock_per_key=True)(lambda key: threading.Event().wait())
    for key in "abc":
        threading.Thread(target=charge, kwargs={"key": key}, daemon=True).start()
    done = here.once("done", lock_per_key=True)(lambda key: None)
    for key in "abc":
        done(key=key)


def page(path, query=""):
    environ = {"PATH_INFO": path, "QUERY_STRING": query}
    setup_testing_defaults(environ)
    return json.loads(b"".join(pages(environ, lambda status, headers: None)))


here = coord.open(data_dir=sys.argv[1], mode="thread", options=coord.Options(default_timeout=60), timeout=60)
shards = here.shards("m" * 100, count=12)  # the names of its locks together need a long query
pages = dashboard.wsgi(here, authorize=lambda environ: "ada")
for line in sys.stdin:
    try:
        reply = {"result": eval(line)}
    except Exception:
        reply = {"error": traceback.format_exc()}
    print(json.dumps(reply), flush=True)
os._exit(0)
