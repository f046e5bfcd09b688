"""Real Celery: a pool whose processes share a member, and several beats of which only one sends tasks."""

import json
import os
import signal
from datetime import UTC, datetime
from pathlib import Path

import pytest

import coord
from support.server import Server, run
from support.waiting import until

pytest.importorskip("celery")


def test_a_pool_works_and_one_beat_sends(directory: Path) -> None:
    scheduler = "coord.contrib.celery.LeaderScheduler"
    beat = ["celery", "-A", "real.contrib.tasks", "beat", "-S", scheduler, "--loglevel", "info"]
    worker = ["celery", "-A", "real.contrib.tasks", "worker", "--concurrency", "2", "--without-mingle"]
    with coord.open(data_dir=directory / "data", registry=None) as here, Server(directory, *worker) as pool:
        counts = here.config.items
        places = [directory / f"beat-{number}" for number in range(3)]
        beats = []
        for place in places:
            place.mkdir()
            # All beats share one member and one broker.
            beats.append(Server(place, *beat, data=directory / "data"))
        try:
            until(lambda: len(counts("count/")) == 2, f"both processes of the pool work\n{pool.log()}{beats[0].log()}")
            leader = until(here.election("celery-beat/jobs").leader, "one beat leads")
            leading = [each for each in beats if leader.name.endswith(f"-{each.process.pid}")]
            assert len(leading) == 1
            os.kill(leading[0].process.pid, signal.SIGKILL)
            sent = sent_count(here)
            until(lambda: sent_count(here) > sent + 2, "another beat takes over")
            until(
                lambda: sum("elected leader, sending" in each.log() for each in beats) == 2,
                "exactly one other beat logs its election",
            )
            for each in beats:
                if each is not leading[0]:
                    assert each.stop() == 0, each.log()
        finally:
            for each in beats:
                each.__exit__(None, None, None)
        # No task runs twice. Each leader may have recorded one task without sending it, because a signal stops Celery
        # at any point.
        left_out = range(len(beats) + 1)
        until(
            lambda: sent_count(here) - sum(count for _, count in counts("count/")) in left_out, "each task has run once"
        )
        assert pool.stop() == 0, pool.log()
        assert "Traceback" not in pool.log()


LEADING_PARENT = """
import asyncio, os, pathlib, coord, coord.aio
from celery import signals
from coord.contrib.celery import serve
from real.contrib.broker import app_at

app = app_at(pathlib.Path(os.environ["DATA"]).parent)
app.conf.broker_transport_options["polling_interval"] = 0.05
here = coord.from_env(data_dir=os.environ["DATA"])
serve(app, here)
aio = coord.aio.from_env(data_dir=os.environ["DATA"])
sweep = here.leader_only("leader")(int)

@aio.once("async", key="k")
@aio.leader_only("leader")
async def async_job():
    pass

CALLS = {
    "plain": sweep,
    "job": here.once("job", key="k")(sweep),
    "async": lambda: asyncio.run(async_job()),
    "optional": here.leader_only("leader", otherwise="skip")(int),
}

@app.task
def tick(name):
    CALLS[name]()

@signals.task_postrun.connect
def report(args, retval, **details):
    here.config[f"ended/{args[0]}"] = type(retval).__name__

@here.on_leader
def begin():
    for name in CALLS:
        tick.delay(name)
    yield
"""


def test_a_task_fails_if_leader_only_skips_its_work(directory: Path) -> None:
    (directory / "leading.py").write_text(LEADING_PARENT)
    worker = ["celery", "-A", "leading", "worker", "--concurrency", "1", "--without-mingle"]
    with coord.open(data_dir=directory / "data", registry=None) as here, Server(directory, *worker, cwd=directory):
        until(lambda: len(here.config.keys("ended/")) == 4)
        assert here.config.pop("ended/optional") == "NoneType"
        assert {value for _, value in here.config.items("ended/")} == {"NotHeld"}


FOUND = """
import sys
from celery import Celery
from coord.contrib.celery import LeaderScheduler
sys.path = [path for path in sys.path if path]  # as the command `celery` has it
app = Celery("jobs", broker="memory://", set_as_current=False)
app.conf.coordinator = "coordinator_of_mine:here"
scheduler = LeaderScheduler(app)
print(scheduler._coordinator.name)
scheduler.close()
"""


def test_the_coordinator_is_imported_from_the_project_directory(directory: Path) -> None:
    (directory / "coordinator_of_mine.py").write_text(
        "import coord\nhere = coord.Node('mine', registry=None).start()\n"
    )
    assert run("-c", FOUND, directory=directory, forked=False) == "mine\n"


def sent_count(here: coord.Client) -> int:
    """Return the number of sent tasks that the leaders have recorded."""
    found = here.config.get("celery-beat/jobs/count", linearizable=True)
    assert found is None or json.dumps(found)
    return 0 if found is None else int(found[1])


def test_a_task_accepts_the_period_of_a_backfill() -> None:
    from celery import Celery

    app, due = Celery("jobs", set_as_current=False), datetime(2026, 1, 1, tzinfo=UTC)
    with coord.Node(registry=None) as here:

        @app.task
        @here.once("report", key="today")
        def report(key):
            return key

        @app.task
        @here.locked("outer")
        @here.once("export", key="today")
        def export(hold):
            return "ran"

        @app.task
        @here.schedule("yearly", "0 0 1 1 *")
        def yearly(due):
            return due

        for task, keywords, result in (
            (report, {"key": "yesterday"}, "yesterday"),
            (export, {"key": "yesterday"}, "ran"),
            (yearly, {"due": due.replace(year=2020)}, due.replace(year=2020)),
        ):
            task.__header__(**keywords)  # the check that `delay` makes
            assert task.apply(kwargs=keywords).get() == result
