"""Async jobs and `coord once run --backfill` remember and renew an explicit key, as regular jobs do."""

import asyncio
from pathlib import Path

import pytest

import coord
import coord.aio
from coord.cli.jobs import once_connection
from support.command_line import run

RECORD = "coord/once/invoice/acme"


def age_record(config):
    """Make the record look as if the key had been done for a day."""
    record = config[RECORD]
    config.put(RECORD, record | {field: record[field] - 86_400 for field in ("began", "ended")}, ttl=86_400)


def is_renewed(config):
    return "changed" in config.get(RECORD, linearizable=True)


def backfill(data_dir, *command):
    return run("once", "run", "invoice", "acme", "--backfill", "-d", str(data_dir), "--", *command)


@pytest.fixture
def data_dir(directory):
    with coord.open(data_dir=Path(directory, "d"), registry=None) as here:
        here.once("invoice", lock_per_key=True)(lambda: None)(key="acme")
        age_record(here.config)
    return Path(directory, "d")


@pytest.mark.parametrize("options", [{}, {"keep": 172_800.0}])
def test_an_async_job_renews_a_key_unless_it_has_keep(data_dir, options):
    async def invoice():
        pass

    with coord.open(data_dir=data_dir, registry=None) as here:
        job = coord.aio.Coordinator(here).once("invoice", lock_per_key=True, **options)(invoice)
        assert asyncio.run(job.run(key="acme")).outcome == "done"
        assert is_renewed(here.config) == (not options)
        assert asyncio.run(job.run(key="new")).outcome == "ran"
        entry = here.config.entry("coord/once/invoice/new", linearizable=True)
        assert round(entry.expires / 86_400) == (2 if options else 40)


def test_only_a_backfill_of_the_command_is_remembered_for_40_days(data_dir):
    with coord.open(data_dir=data_dir, registry=None) as here:

        def call(key, *arguments):
            run("once", "run", "report", key, "-d", str(data_dir), *arguments)

        call("done", "--backfill", "--", "true")
        call("used-up", "--backfill", "--attempts", "1", "--", "false")
        call("failed", "--backfill", "--", "false")
        for period in ("monday", "tuesday"):
            call(period, "--attempts", "1", "--", "true")
        keys = "done", "used-up", "failed", "monday"
        entries = [here.config.entry(f"coord/once/report/{key}", linearizable=True) for key in keys]
        assert [round(entry.expires / 86_400) for entry in entries] == [40, 40, 2, 2]


def test_the_command_renews_a_key_through_a_running_member(data_dir):
    with coord.open(data_dir=data_dir, registry=None) as here:
        assert backfill(data_dir, "false").returncode == 0
        assert is_renewed(here.config)


def test_the_command_starts_the_member_only_if_a_renewal_is_due(data_dir, monkeypatch):
    starts = []

    def refuse(*arguments):
        starts.append(arguments)
        raise coord.CoordError("the disk is full")

    with monkeypatch.context() as patch:
        patch.setattr(once_connection, "stand_in", refuse)
        assert (backfill(data_dir, "false").returncode, len(starts)) == (0, 1), "a failed renewal fails no call"
    assert backfill(data_dir, "false").returncode == 0
    monkeypatch.setattr(once_connection, "stand_in", refuse)
    assert (backfill(data_dir, "false").returncode, len(starts)) == (0, 1)
    with coord.open(data_dir=data_dir, registry=None) as here:
        assert is_renewed(here.config)


def test_a_key_that_is_not_done_fails_if_the_member_cannot_start(data_dir, monkeypatch):
    def refuse(*arguments):
        raise coord.CoordError("the disk is full")

    monkeypatch.setattr(once_connection, "stand_in", refuse)
    done = run("once", "run", "invoice", "globex", "--backfill", "-d", str(data_dir), "--", "true")
    assert done.returncode == 1
    assert "the disk is full" in done.stderr
