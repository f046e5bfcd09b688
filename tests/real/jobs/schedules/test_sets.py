"""Schedule sets with `coord worker`, and after a kill, a restart or a restore."""

import signal
from contextlib import ExitStack

import pytest

import coord
from support.command_line import Process, run
from support.node_group import STEADY
from support.schedule_sets import PAST, await_empty, check_items, store_items
from support.waiting import MAX_WAIT

APPLICATION = """
import os, threading, coord
here = coord.from_env(data_dir="data", options=coord.Options(session_ttl=60))

@here.schedule_set("reports", max_running=1, lock_delay=0, retry=0.1)
def reports(item, due):
    print(item, due, flush=True)
    if os.path.exists("hang"):
        threading.Event().wait()
"""


@pytest.fixture
def start_worker(tmp_path):
    (tmp_path / "application.py").write_text(APPLICATION)
    with ExitStack() as stack:

        def start():
            worker = Process("worker", "application:here", cwd=str(tmp_path))
            stack.callback(worker.end, signal.SIGKILL)
            return worker

        yield start


def opened(data_dir, **settings):
    return coord.open(data_dir=data_dir, options=STEADY, registry=None, timeout=MAX_WAIT, **settings)


def test_workers_run_the_items_of_a_process_that_does_not_serve_even_after_a_kill(tmp_path, start_worker):
    own_runs = []
    with opened(tmp_path / "data", serve=False) as here:
        reports = here.schedule_set("reports")(lambda item: own_runs.append(item))
        reports.set("killed", PAST)
        (tmp_path / "hang").touch()
        first = start_worker()
        first.wait_for("killed")
        reports.set("waiting", PAST)
        first.end(signal.SIGKILL)
        assert sorted(reports.items()) == ["killed", "waiting"]

        (tmp_path / "hang").unlink()
        second = start_worker()
        await_empty(reports)
        reports.set("later", PAST)
        await_empty(reports)
        assert second.end() == 0, second.errors
    assert first.lines == [f"killed {PAST}"]
    assert sorted(second.lines) == [f"{item} {PAST}" for item in ("killed", "later", "waiting")]
    assert own_runs == []


def test_items_survive_a_restart(tmp_path):
    with opened(tmp_path) as here:
        store_items(here)
    with opened(tmp_path) as here:
        check_items(here)


def test_items_survive_a_backup_and_a_restore(tmp_path):
    def snapshot(command, data):
        done = run("snapshot", command, str(tmp_path / "backup.coord"), "-d", str(tmp_path / data))
        assert done.returncode == 0, done.stderr

    with opened(tmp_path / "old") as here:
        store_items(here)
        snapshot("save", "old")
    snapshot("restore", "new")
    with opened(tmp_path / "new") as here:
        check_items(here)
