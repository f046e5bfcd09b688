"""A worker of 0.5.0 has no schedule sets. It ignores their items and keeps them."""

from __future__ import annotations

import subprocess
import sys
from subprocess import PIPE

import pytest

import coord
from cli.harness import environment
from schedules.sets import check_items, item_keys, store_items
from support.releases import RELEASE_0_5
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
