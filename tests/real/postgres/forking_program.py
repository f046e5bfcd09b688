"""Forks during a login and after it. With the argument "gevent", it patches after the import, as gunicorn does."""

import os
import sys
from contextlib import suppress

import coord
from support import databases
from support.waiting import MAX_WAIT, until

here = coord.from_env()
if sys.argv[1] == "gevent":
    from gevent import monkey

    monkey.patch_all(ssl=False)

here.default_timeout = MAX_WAIT
admin = databases.connect("psycopg", sys.argv[2], sys.argv[3])
admin.autocommit = True


def backends(condition="true"):
    query = "SELECT pid FROM pg_stat_activity WHERE application_name = 'coord' AND datname = current_database()"
    return set(databases.run(admin, f"{query} AND {condition}"))


def fork(function):
    """Run `function` in a child that exits normally, so that its finalizers run."""
    if pid := os.fork():
        return pid
    function()
    sys.exit()


def write():
    here.config[f"child-{os.getpid()}"] = True


# The lock keeps the login from installing the schema. Under gevent, a login that blocked the hub would hang here.
admin.execute("SELECT pg_advisory_lock(1668247410, 0)")
with suppress(coord.Unavailable):
    here.config.get("k", linearizable=True, timeout=0.1)
[own] = until(lambda: backends("wait_event = 'advisory'"), "the login waits")
assert os.waitpid(fork(lambda: None), 0)[1] == 0
child = fork(write)
until(lambda: len(backends("wait_event = 'advisory'")) > 1, "the child's login waits")
admin.execute("SELECT pg_advisory_unlock_all()")
assert os.waitpid(child, 0)[1] == 0

with here.lock("parent") as hold:
    for function in (lambda: None), write, here.stop:
        assert os.waitpid(fork(function), 0)[1] == 0
    write()
    hold.check()
until(lambda: backends() == {own}, "only the parent's first connection is left")
print(len(here.config))
here.stop()
admin.close()
