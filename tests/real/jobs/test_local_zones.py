"""A cron expression needs `tz` if the process's zone, or that of Celery, would give other due times."""

import subprocess
import sys
import time
from datetime import UTC, datetime
from pathlib import Path

import pytest

import coord
import coord.aio
from support.node_group import STEADY
from support.server import environment, run
from support.slow import slow
from support.waiting import MAX_WAIT

pytestmark = pytest.mark.posix


@pytest.fixture
def move_to():
    with pytest.MonkeyPatch.context() as patch:
        yield lambda zone: (patch.setenv("TZ", zone), time.tzset())
    time.tzset()


@pytest.fixture
def node():
    with coord.Node(registry=None, options=STEADY) as node:
        yield node


@pytest.mark.parametrize("asynchronous", [False, True])
@pytest.mark.parametrize(
    ("zone", "same", "different"),
    [
        ("America/Los_Angeles", [86_400, "@hourly", "*/5 * * * *"], ["0 2 * * *", "0 * * * MON"]),
        ("Europe/London", ["@hourly"], ["@daily"]),
        ("Asia/Kolkata", ["*/15 * * * *"], ["@hourly"]),
        ("Africa/Abidjan", ["@daily"], []),
    ],
)
def test_a_schedule_needs_tz_only_if_the_zone_matters(node, move_to, asynchronous, zone, same, different):
    here = coord.aio.Coordinator(node) if asynchronous else node
    move_to(zone)
    for when in same:
        here.schedule("job", when)
    for when in different:
        with pytest.raises(coord.ConfigurationError, match=r"needs a time zone, because this process is not in UTC"):
            here.schedule("job", when)
        here.schedule("job", when, tz="UTC")


def test_only_a_change_of_an_item_needs_tz(node, move_to):
    reports = node.schedule_set("reports")(lambda item: None)
    reports.set("stored", "0 9 * * *")
    move_to("Asia/Tokyo")
    reports.set("stored", "0 9 * * *")
    for item in "stored", "new":
        with pytest.raises(coord.ConfigurationError, match="needs a time zone"):
            reports.set(item, "0 8 * * *")
    assert {item: each.when for item, each in reports.items().items()} == {"stored": "0 9 * * *"}
    reports.set("single", datetime(2100, 1, 1, tzinfo=UTC))
    reports.set("new", "0 8 * * *", tz="UTC")


CELERY = """
import celery, pytest, coord
from coord.contrib.celery import serve

def create():
    return celery.Celery("tasks"), coord.from_env(data_dir="shared", registry=None)

refused = pytest.raises(coord.ConfigurationError, match='the Celery application is not in UTC.*tz="Asia/Tokyo"')

app, here = create()
serve(app, here)
here.schedule("before", "0 2 * * *")(lambda: None)
app.conf.timezone = "Asia/Tokyo"
with refused:
    here.schedule("after", "0 2 * * *")
with refused:
    serve(app, here)
here.schedule("hourly", "@hourly")
here.schedule("explicit", "0 2 * * *", tz="UTC")
assert not app.configured, "later handlers of on_after_configure must still run"

app, here = create()
app.config_from_object({"timezone": "Asia/Tokyo"})
serve(app, here)
with refused:
    here.schedule_set("reports")(lambda item: None).set("acme", "0 2 * * *")
with refused:
    here.schedule("configured", "0 2 * * *")
"""


def test_the_zone_of_celery_counts_too(directory):
    pytest.importorskip("celery")
    run("-c", CELERY, directory=directory)


JOBS = """
import coord
here = coord.from_env(data_dir="shared")
here.schedule("backup", "0 2 * * *")(lambda: None)
"""
TASKS = """
import pathlib
from coord.contrib.celery import serve
from real.contrib.broker import app_at

app = app_at(pathlib.Path.cwd())
app.config_from_object({"timezone": "Asia/Tokyo"})
"""


@pytest.mark.parametrize("plugin", [*slow("from jobs import here; serve(app, here)"), "serve(app, 'jobs:here')"])
def test_a_worker_exits_if_its_zone_was_unknown_at_the_declaration(directory, plugin):
    pytest.importorskip("celery")
    Path(directory, "jobs.py").write_text(JOBS)
    Path(directory, "tasks.py").write_text(TASKS + plugin)
    command = [sys.executable, "-m", "celery", "-A", "tasks", "worker", "--concurrency", "1", "--without-mingle"]
    done = subprocess.run(command, cwd=directory, env=environment(), capture_output=True, text=True, timeout=MAX_WAIT)
    assert done.returncode == 1 and "'0 2 * * *' needs a time zone" in done.stdout + done.stderr
