"""Async jobs and `coord once run` delete old records, and a retry delay also applies to the next short-lived worker."""

import asyncio
import tempfile
import time
from collections.abc import Iterator

import pytest

import coord
import coord.aio
from coord._extensions.jobs import cleanup as job_cleanup
from coord._extensions.jobs.once import records
from coord._features.calls.remote_view import RemoteView
from support.command_line import run

SMALL = coord.Options(max_keys=32)
PERIODS = [f"{number:02}" for number in range(35)]


@pytest.fixture
def directory() -> Iterator[str]:
    with tempfile.TemporaryDirectory(prefix="coord-", dir="/tmp") as directory:
        yield directory


def check_oldest_are_deleted(here: coord.Coordinator) -> None:
    kept = [record.key for record in records(here.config)]
    assert 10 < len(kept) < 32 and kept == PERIODS[-len(kept) :]


def test_an_async_job_deletes_its_oldest_periods(directory: str) -> None:
    async def report() -> bool:
        return True

    async def main() -> None:
        async with coord.aio.open(data_dir=directory, registry=None, options=SMALL) as here:
            for period in PERIODS:
                assert await here.once("report", key=period, on_busy="wait")(report)()

    with coord.open(data_dir=directory, registry=None, options=SMALL) as other:
        asyncio.run(main())
        check_oldest_are_deleted(other)


def test_the_first_run_of_a_job_does_not_ask_for_the_members_or_its_lock(directory: str, monkeypatch) -> None:
    asked, query = [], RemoteView.query

    def record(view, name, *arguments, **options):
        asked.append(name)
        return query(view, name, *arguments, **options)

    with coord.open(data_dir=directory, registry=None), coord.open(data_dir=directory, registry=None) as worker:
        worker.once("warm-up", key="1", on_busy="wait")(lambda: None)()
        monkeypatch.setattr(RemoteView, "query", record)
        assert worker.once("invoices/1", key="1", on_busy="wait")(lambda: True)()
        assert "job_records" in asked and not {"members", "lock"} & set(asked)


def test_the_command_deletes_the_oldest_periods(directory: str) -> None:
    with coord.Node(data_dir=directory, registry=None, options=SMALL) as node:
        for period in PERIODS[:30]:
            node.once("report", key=period, on_busy="wait")(lambda: None)()
        for period in PERIODS[30:]:
            done = run("once", "run", "report", period, "-d", directory, "--", "true")
            assert (done.returncode, done.stderr) == (0, "")
        check_oldest_are_deleted(node)


def test_the_command_keeps_the_periods_of_an_at_most_once_job(directory: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(job_cleanup, "PERIODS_MAX", 0)
    monkeypatch.setattr(job_cleanup, "_PERIODS_PER_CLEANUP", 1)
    with coord.Node(data_dir=directory, registry=None) as node:
        for period in "123":
            assert (
                run("once", "run", "charge", period, "--attempts", "1", "-d", directory, "--", "true").returncode == 0
            )
        assert [record.key for record in records(node.config)] == [*"123"]


def test_the_command_reports_a_key_that_recurs(directory: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def call(key: str, days: float) -> str:
        monkeypatch.setattr(time, "time", lambda: time.time_ns() / 1e9 + days * 86_400)
        done = run("once", "run", "report", key, "-d", directory, "--", "true")
        assert done.returncode == 0
        return done.stderr

    with coord.Node(data_dir=directory, registry=None) as node:
        assert [call(key, step * 0.6) for step, key in enumerate(["am", "pm", "am", "pm"])] == [""] * 4
        assert "'am' was reused" in call("am", 2.4)
        assert node.config.entry("coord/once/report/am").expires is not None


def test_the_retry_delay_passes_between_two_workers(directory: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def call(seconds: float) -> str:
        monkeypatch.setattr(time, "time", lambda: time.time_ns() / 1e9 + seconds)
        with coord.open(data_dir=directory, registry=None) as here:
            try:
                return here.once("report", key="today", retry=3600.0, on_busy="wait")(lambda: 1 / 0).run().outcome
            except ZeroDivisionError:
                return "failed"

    assert [call(0), call(1800), call(3700)] == ["failed", "resting", "failed"]
