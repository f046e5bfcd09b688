"""The application that every server in `test_servers` runs: a job, a leader loop and six shard items."""

import importlib
import os
import sys
import time

import coord
from coord._lifecycle import serving
from coord._process import stop_limits
from real.contrib.serving.notes import DATA, note

# On a busy machine, the workers may take longer to start than a master normally waits for them.
serving.UNSERVED_SECONDS = float(os.environ.get("UNSERVED_SECONDS", 300))
# On a busy machine, a test may also need more than a second to send the duplicate of a signal.
stop_limits.DUPLICATE_SECONDS = float(os.environ.get("DUPLICATE_SECONDS", stop_limits.DUPLICATE_SECONDS))
#: Whether the application uses `coord.from_env` and the plugins, or `coord.open` and `start`.
PLUGINS = os.environ.get("RULE") == "from_env"

if not PLUGINS:
    here = coord.open(data_dir=DATA, on_fork="attach", lazy=True, registry=None)
elif "DJANGO_SETTINGS_MODULE" in os.environ:
    from coord.contrib.django import here
else:
    here = coord.from_env(data_dir=DATA, stop_on_sigterm="STOP_ON_SIGTERM" in os.environ)

if DATA.with_name("edited.py").exists():  # a module that a test edits to trigger a reloader
    sys.path.append(str(DATA.parent))
    importlib.import_module("edited")


def wait_while(name):
    while DATA.with_name(name).exists():
        time.sleep(0.02)


@here.schedule("job", 1)
def job(due):
    note("began", due.time())
    if DATA.with_name("prolong").exists():
        note("prolonged", due.time())
        wait_while("prolong")
        time.sleep(0.5)  # a process that does not wait for the run is gone by now
    note("ended", due.time())


if os.environ.get("BUSY"):
    # Each takes longer than its period, and their gaps do not coincide, so that a run is always in progress.
    here.schedule("busy/a", 1)(lambda: time.sleep(1.3))
    here.schedule("busy/b", 1)(lambda: time.sleep(1.9))


def hold(role):
    note("held", role.name)
    role.stopping.wait()
    time.sleep(0.2)  # saves a checkpoint
    note("stopped", role.name)


here.on_leader(hold)
here.shards("items", count=6).on_assigned(hold)


def task(waits=True):
    """Use coord in a process that must not serve. If `waits` is true, stay until the test has inspected the group."""
    with here.lock(f"task/{os.getpid()}"):
        if waits:
            note("waiting")
            wait_while("inspecting")
    note("task")


def wsgi(environ, start_response):
    note("request")
    wait_while("busy")
    start_response("200 OK", [("Content-Length", "1")])
    return [b"0"]
