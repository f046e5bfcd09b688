"""Earlier releases keep the items of schedule sets. A worker of 0.5.0 has no sets, and ignores the items."""

from __future__ import annotations

import subprocess
import sys
from subprocess import PIPE

import pytest

import coord
from cli.harness import environment
from schedules.sets import FUTURE, HOUR, PAST, check_items, item_keys, store_items
from support.releases import PREVIOUS, RELEASE_0_5, RELEASE_0_6
from support.waiting import MAX_WAIT

#: After a line of input, runs and withdraws an ordinary schedule with the name of the set. Exits after another line.
WORKER = """
import sys, threading, coord
has_run = threading.Event()
with coord.open(data_dir=sys.argv[1], registry=None, timeout=60.0) as here:
    print(hasattr(here, "schedule_set"), flush=True)
    input()
    here.schedule("reports", "@yearly", immediately=True)(lambda: has_run.set())
    print(has_run.wait(60) and here.unschedule("reports"), flush=True)
    input()
"""


@pytest.mark.parametrize("release", [RELEASE_0_5], indirect=True)
@pytest.mark.parametrize("member", ["older", pytest.param("newer", marks=pytest.mark.slow)])
def test_an_older_worker_ignores_and_keeps_the_items(release, tmp_path, member):
    here = coord.open(data_dir=tmp_path, registry=None, lazy=True, timeout=MAX_WAIT)
    if member == "newer":
        here.start()
    command = [sys.executable, "-c", WORKER, str(tmp_path)]
    variables = environment(PYTHONPATH=str(release))
    with subprocess.Popen(command, env=variables, cwd="/", text=True, stdin=PIPE, stdout=PIPE, stderr=PIPE) as older:
        try:
            assert older.stdout.readline() == "False\n"
            store_items(here)
            keys = item_keys(here)
            print(file=older.stdin, flush=True)
            assert older.stdout.readline() == "True\n"
            here.stop()
            _, errors = older.communicate("\n", MAX_WAIT)
        finally:
            older.kill()
            here.stop()
    assert older.returncode == 0, errors
    assert "Traceback" not in errors
    with here:
        assert item_keys(here) == keys
        check_items(here)


#: Serves both sets until the pending run is done, and prints the remaining items.
ROLLED_BACK = """
import sys, time, coord
with coord.open(data_dir=sys.argv[1], registry=None, timeout=60.0) as here:
    reports = here.schedule_set("reports")(lambda item: print("ran", item))
    invoices = here.schedule_set("invoices", grace=3600)(lambda item: print("ran", item))
    while "pending" in reports.items():
        time.sleep(0.05)
    print(*sorted(reports.items()))
    print(*sorted(invoices.items()))
"""


@pytest.mark.parametrize("release", [PREVIOUS, pytest.param(RELEASE_0_6, marks=pytest.mark.slow)], indirect=True)
def test_a_rollback_keeps_every_item(release, tmp_path):
    here = coord.open(data_dir=tmp_path, registry=None, lazy=True, timeout=MAX_WAIT)
    with here:
        store_items(here)

        @here.schedule_set("invoices", grace=HOUR)
        def invoices(item):
            invoices.set(item, FUTURE)
            if item in broken:
                raise OSError("down")

        broken = {"failed", "repeated"}
        for item in broken:
            invoices.set(item, PAST)
            with pytest.raises(coord.CoordError, match="down"):
                invoices.trigger(item, timeout=MAX_WAIT)
        broken.clear()
        invoices.trigger("repeated", due=PAST, timeout=MAX_WAIT)
        invoices.set("expired", PAST)
        items = invoices.items()
        keys = [key for key in item_keys(here) if "pending" not in key and "once-rests/invoices" not in key]
    command = [sys.executable, "-c", ROLLED_BACK, str(tmp_path)]
    variables = environment(PYTHONPATH=str(release))
    older = subprocess.run(
        command, env=variables, cwd="/", text=True, capture_output=True, timeout=MAX_WAIT, check=False
    )
    assert older.stdout.splitlines() == ["ran pending", "paused recurring", "expired failed repeated"], older.stderr
    assert "Traceback" not in older.stderr
    with here:
        assert set(keys) <= set(item_keys(here))
        assert invoices.trigger("failed", due=PAST, timeout=MAX_WAIT).outcome == "ran"
        assert invoices.items() == items
