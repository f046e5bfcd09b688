"""The application that every server in `test_servers` runs: a 5 s job, a leader loop and six shard items."""

import os
import time
from pathlib import Path

import coord
from coord._features.calls import serving

# On a busy machine, the workers may take longer to start than a master normally waits for them.
serving.UNSERVED_SECONDS = float(os.environ.get("UNSERVED_SECONDS", 300))
DATA = Path(os.environ["DATA"])
here = coord.open(data_dir=DATA, on_fork="attach", lazy=True, registry=None)


def note(kind, detail="-"):
    with open(DATA.with_name("events"), "a") as file:
        file.write(f"{kind} {os.getpid()} {detail}\n")


@here.schedule("job", 6)
def job(due):
    note("began", due.time())
    time.sleep(5)
    while DATA.with_name("prolong").exists():
        note("prolonged", due.time())
        time.sleep(0.1)
    note("ended", due.time())


def hold(role):
    note("held", role.name)
    role.stopping.wait()
    time.sleep(0.2)  # saves a checkpoint
    note("stopped", role.name)


here.on_leader(hold)
here.shards("items", count=6).on_assigned(hold)


def task():
    """What a process that does not serve does. It lives longer than it would take to get shard items."""
    with here.lock(f"task/{os.getpid()}"):
        time.sleep(4)
    note("task")


def wsgi(environ, start_response):
    note("request")
    start_response("200 OK", [])
    return [b"0"]
