"""A handle from `from_env` serves only where it is told to, and work that no process serves is reported."""

from __future__ import annotations

import asyncio
import subprocess
import sys

import pytest

import coord
import coord.aio
from coord._process import frameworks
from coord._process.coordinators import serving
from serving.test_rules import declare, script
from support.waiting import MAX_WAIT, until

UNSERVED = "No process serves election 'leader', schedule 'job', shards 'items'"


@pytest.fixture
def here(directory, monkeypatch):
    monkeypatch.setattr(serving, "UNSERVED_SECONDS", 0.3)
    here = coord.from_env(data_dir=directory, registry=None)
    yield here
    here.stop()


@pytest.mark.parametrize("tell", [coord.Client.start, coord.Client.__enter__, lambda here: here.wait(0)])
def test_a_migration_takes_a_lock_before_the_work_starts(here, caplog, tell):
    ran = declare(here)
    with here.lock("migration"):
        until(lambda: UNSERVED in caplog.text)
    assert not ran
    tell(here)
    until(lambda: len(ran) == 3)


def test_async_with_serves_and_stops_a_handle_that_a_call_has_connected(directory):
    async def main():
        here, elected = coord.aio.from_env(data_dir=directory, registry=None), asyncio.Event()

        @here.on_leader
        async def lead(leadership):
            elected.set()

        await here.config.put("migrated", True)
        async with here:
            await asyncio.wait_for(elected.wait(), MAX_WAIT)
        with pytest.raises(coord.ClosedError):
            await here.config.get("migrated")

    asyncio.run(main())


def test_the_variable_starts_a_handle_that_is_never_used(here, monkeypatch):
    monkeypatch.setenv("COORD_SERVE", "1")
    ran = declare(here)
    until(lambda: len(ran) == 3)


def test_the_variable_overrides_start(here, monkeypatch, caplog):
    monkeypatch.setenv("COORD_SERVE", "0")
    ran = declare(here.start())
    until(lambda: UNSERVED in caplog.text)
    assert not ran


CHILD = """
import logging, multiprocessing, os, sys, threading
import coord
from coord._process.coordinators import serving

serving.UNSERVED_SECONDS = 0.3
here, reported = coord.from_env(data_dir="data"), threading.Event()
logging.getLogger("coord.host").addFilter(lambda record: "No process serves" in record.msg and reported.set())

def child():
    here.on_leader(lambda leadership: (print("served", flush=True), reported.set()))
    here.config.get("key")
    print("waited", reported.wait(60), flush=True)

if sys.argv[1] == "pool":
    os.environ["COORD_SERVE"] = "1"
    with multiprocessing.get_context("fork").Pool(1) as pool:
        pool.apply(child)
else:
    here.start()
    if os.fork():
        os.wait()
    else:
        child()
"""


@pytest.mark.parametrize("kind", ["fork", "pool"])
def test_a_child_inherits_neither_start_nor_the_variable_of_its_pool_and_has_no_fallback(directory, kind):
    assert script(directory, CHILD, kind).split() == ["waited", "True"]


def test_a_connected_handle_reports_its_work_until_another_process_serves(here, directory, caplog):
    ran = declare(here)
    here.config.get("key")
    until(lambda: UNSERVED in caplog.text)
    with coord.from_env(data_dir=directory, registry=None) as worker:
        served = declare(worker)
        until(lambda: len(served) == 3 and not here._caller.serving.unserved)
    assert not ran


@pytest.mark.parametrize(
    "make",
    [
        lambda directory: coord.from_env(data_dir=directory),
        lambda directory: coord.open(data_dir=directory, lazy=True),
        lambda directory: coord.aio.open(data_dir=directory).sync,
        lambda directory: coord.Client([f"ipc://{directory}/member"]),
    ],
)
def test_a_coordinator_that_never_starts_logs_a_warning(directory, monkeypatch, caplog, make):
    monkeypatch.setattr(frameworks, "is_pytest", False)
    monkeypatch.setattr(serving, "UNSERVED_SECONDS", 0.1)
    here = make(directory)
    here.schedule("job", 1)(lambda: None)
    until(lambda: "declares schedules, but runs none of this work" in caplog.text)
    assert here._caller.loop is None


def test_a_test_that_only_imports_jobs_starts_no_timer(here):
    declare(here)
    assert not here._caller.serving.expects_start


def test_a_short_script_that_only_imports_jobs_is_quiet(directory):
    source = """
import logging, sys
import coord

logging.basicConfig(stream=sys.stdout, level=logging.INFO)
coord.from_env(data_dir="data").schedule("job", 1)(lambda: print("ran"))
"""
    assert script(directory, source) == ""
    assert not (directory / "data").exists()


LAUNCHER = """
import importlib, multiprocessing, sys
import coord
here = coord.from_env(data_dir=sys.argv[1])
here.schedule("job", 3600)(lambda: None)

def work(is_checked):
    if sys.argv[2] != "no plugin":
        importlib.import_module("launcher").here.start()
    here._caller._check_started()
    is_checked.wait()
    coord._platform.logs.flush(60)

if __name__ == "__main__":
    if sys.argv[2] != "no server":
        import uvicorn
    context = multiprocessing.get_context("spawn")
    is_checked = context.Event()
    worker = context.Process(target=work, args=[is_checked])
    worker.start()
    here._caller._check_started()
    is_checked.set()
    worker.join()
    sys.exit(worker.exitcode)
"""


@pytest.mark.parametrize("setup", ["plugin", "no plugin", "no server"])
def test_a_script_that_launches_workers_is_warned_only_if_they_do_not_serve(directory, setup):
    pytest.importorskip("uvicorn")
    (directory / "launcher.py").write_text(LAUNCHER)
    command = [sys.executable, directory / "launcher.py", directory / "data", setup]
    done = subprocess.run(command, capture_output=True, text=True, timeout=MAX_WAIT, check=True)
    assert ("runs none of this work" in done.stderr) == (setup != "plugin"), done.stderr
