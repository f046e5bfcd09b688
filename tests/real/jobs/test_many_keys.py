"""A job with many explicit keys: its metrics, and the number of records that calls and commands read."""

import asyncio
import time

import pytest
from prometheus_client import CollectorRegistry, generate_latest

import coord
import coord.aio
from coord._consensus.machine import job_selection
from coord._extensions.jobs import cleanup, listing
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from support.command_line import parsed, run
from support.node_group import STEADY
from support.waiting import until

RECORDS = 1500
DAY = 86_400


@pytest.fixture
def here(tmp_path):
    with coord.open(data_dir=tmp_path, registry=None, options=STEADY, mode="thread") as here:
        yield here


def fill(here, prefix, count, age=0):
    """Store copies of a real record, the last key first."""
    here.once("model", lock_per_key=True, keep=2 * DAY)(lambda: None)(key="1")
    record = here.config["coord/once/model/1"] | dict.fromkeys(("began", "ended"), time.time() - age)
    for start in reversed(range(0, count, 100)):
        with here.config.transaction() as change:
            for number in range(start, start + 100):
                change.put(f"coord/once/charge/{prefix}-{number:04}", record, ttl=2 * DAY)


def counted(monkeypatch, module, name):
    calls = []
    function = getattr(module, name)
    monkeypatch.setattr(module, name, lambda *arguments: calls.append(1) or function(*arguments))
    return calls


def test_only_the_first_call_reads_records_and_only_a_sample(here, monkeypatch):
    fill(here, "order", RECORDS)
    reads = counted(monkeypatch, cleanup, "entry_of")
    charge = here.once("charge", lock_per_key=True)(lambda: True)
    assert charge(key="a") and charge(key="b")
    assert 0 < len(reads) <= job_selection.SAMPLE_MAX


def test_calls_keep_deleting_while_they_find_expired_records(here):
    fill(here, "new", 100)
    fill(here, "old", RECORDS, age=3 * DAY)
    charge = here.once("charge", lock_per_key=True)(lambda: None)
    for number in range(20):
        charge(key=f"new-call-{number}")
    assert here.config.keys("coord/once/charge/old") == []
    assert len(here.config.keys("coord/once/charge/new")) == 120


def test_only_commands_that_list_every_record_read_them_all(here, tmp_path, monkeypatch):
    fill(here, "order", RECORDS)
    reads = counted(monkeypatch, listing, "read_run")
    for command in ("ls", "show charge", "pause charge"):
        reads.clear()
        assert run("job", *command.split(), "-d", str(tmp_path)).returncode == 0
        assert len(reads) % job_selection.RECENT_MAX <= 1
    jobs = listing.list_jobs(CoordinatorStore(caller_of(here)))
    assert sorted(one.key for one in jobs["charge"].attempts) == [f"order-{number:04}" for number in range(1000)]
    assert len(jobs["model"].attempts) == 1
    assert len(parsed("once", "ls", "charge", "-d", str(tmp_path))) == RECORDS
    assert len(parsed("job", "show", "charge", "-d", str(tmp_path))["attempts"]) == RECORDS


def test_no_metric_has_a_key_as_its_label(tmp_path):
    registry = CollectorRegistry()

    def scrape():
        text = generate_latest(registry).decode()
        return 'name="charge"' in text and 'name="once-key:*"' in text and text

    with coord.open(data_dir=tmp_path, registry=registry, options=STEADY, mode="thread") as here:
        charge = here.once("charge", lock_per_key=True)(lambda: until(scrape, "the run is in the metrics"))
        assert "order-" not in charge(key="order-1") + charge(key="order-2")


def test_the_command_cancels_only_the_selected_run(here, tmp_path):
    @here.once("charge", lock_per_key=True)
    def charge(hold):
        cancel = "job", "cancel", "charge", "-d", str(tmp_path)
        flags = ("--key", "order-2"), ("--run", "order-2"), ("--run", "order-1")
        assert [run(*cancel, *flag).returncode for flag in flags] == [2, 1, 0]
        until(hold.lost.is_set, "the hold is revoked")

    with pytest.raises(coord.LockLost):
        charge(key="order-1")


def test_a_key_whose_task_was_cancelled_keeps_its_retry_delay(tmp_path):
    async def main():
        async with coord.aio.open(data_dir=tmp_path, registry=None, options=STEADY, mode="thread") as here:
            started = asyncio.Event()

            @here.once("charge", lock_per_key=True, on_busy="wait", retry=DAY)
            async def charge(seconds):
                started.set()
                await asyncio.sleep(seconds)

            task = asyncio.create_task(charge(DAY, key="1"))
            await started.wait()
            task.cancel()
            await asyncio.wait([task])
            return await charge.run(0, key="1")

    assert asyncio.run(main()).outcome == "resting"
