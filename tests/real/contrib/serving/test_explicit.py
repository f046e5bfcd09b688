"""A `from_env` handle runs background work only after an explicit start. Work that no process serves is reported."""

import asyncio
from pathlib import Path

import pytest

import coord
import coord.aio
from coord._coordinator import unserved
from coord._lifecycle import serving
from coord._logs import logs
from coord._process import frameworks
from real.contrib.serving.declarations import declare, script
from support.server import run
from support.slow import slow
from support.waiting import MAX_WAIT, until

PROGRAMS = Path(__file__).with_name("programs")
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
            yield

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
    assert "because it has COORD_SERVE=0. If this process should run it, set COORD_SERVE=1 for it. " in caplog.text
    monkeypatch.setenv("COORD_SERVE", "1")
    until(lambda: len(ran) == 3)


def test_the_argument_overrides_start(directory, monkeypatch, caplog):
    monkeypatch.setattr(serving, "UNSERVED_SECONDS", 0.3)
    with coord.from_env(data_dir=directory, registry=None, serve=False) as script:
        ran = declare(script)
        until(lambda: UNSERVED in caplog.text)
        assert "with serve=False. If this process should run it, remove that argument. " in caplog.text
        worker = coord.from_env(data_dir=directory, registry=None, serve=True)
        try:
            served = declare(worker)
            until(lambda: len(served) == 3, "the work runs without a call of start()")
        finally:
            worker.stop()
    assert not ran


@pytest.mark.parametrize("kind", [*slow("fork"), "pool"])
def test_a_forked_child_or_pool_worker_reports_its_work_instead_of_serving_it(directory, kind):
    assert run(str(PROGRAMS / "unserved_child.py"), kind, directory=directory).split() == ["waited", "True"]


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
    monkeypatch.setattr(unserved, "_TIMEOUT_SECONDS", 0.1)
    here = make(directory / "data")
    here.schedule("job", 1)(lambda: None)
    until(lambda: "could not check whether any process serves schedules" in caplog.text)
    assert here._caller.loop is None
    assert not (directory / "data").exists()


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
    assert script(directory, source, forked=False) == ""
    assert not (directory / "data").exists()


def check_started(here, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(frameworks, "is_pytest", False)
        patch.setattr(unserved, "_TIMEOUT_SECONDS", MAX_WAIT)
        here._caller._check_started()
    logs.flush(MAX_WAIT)


@pytest.mark.parametrize("keys", [None, coord.Keys("5d" * 32)], ids=["plain", "keys"])
def test_an_unused_handle_reports_only_the_work_that_no_process_serves(here, directory, monkeypatch, caplog, keys):
    """The handle may belong to a script that launches a server, or to a command that runs beside the server."""
    declare(here)
    with coord.from_env(data_dir=directory, registry=None, keys=keys) as worker:
        check_started(here, monkeypatch)
        assert UNSERVED in caplog.text
        served = declare(worker)
        until(lambda: len(served) == 3 and worker.config.keys("coord/serving/"))
        caplog.clear()
        check_started(here, monkeypatch)
        assert "process serves" not in caplog.text
        here.schedule("other", 1)(lambda: None)
        check_started(here, monkeypatch)
        assert "No process serves schedule 'other'." in caplog.text
    assert here._caller.loop is None


def test_an_unused_handle_is_checked_only_after_the_server_has_loaded(here, monkeypatch, caplog):
    timers = []
    declare(here)
    monkeypatch.setattr(serving.delayed, "call_later", lambda seconds, function: timers.append(function))
    monkeypatch.setattr(frameworks, "has_loaded", lambda: False)
    check_started(here, monkeypatch)
    assert "process serves" not in caplog.text
    assert len(timers) == 1
