"""Fills a group with jobs, elections, shards and locks that stay in their various states."""

import threading
from datetime import UTC, datetime, timedelta

import pytest

import coord
from real.reporting.sites import RARELY, fail
from support.waiting import MAX_WAIT, until

_LONG = timedelta(hours=12)


def populate(site, web, worker):
    """Start the work. Each step waits for its effect, so that runs and queues have the same order in every run."""
    web.config["flags/banner"] = "sale"
    _add_jobs(site, web)
    _add_schedules(site, web)
    _add_elections(site, web, worker)
    site.request_lock(web, "ledger")
    site.request_lock(web, "printer")
    site.request_lock(worker, "printer")
    _add_shards(site, web)


def _add_jobs(site, web):
    started = threading.Semaphore(0)

    def hang():
        started.release()
        site.ending.wait()

    def start(job, *arguments, **keywords):
        site.in_background(job, *arguments, **keywords)
        assert started.acquire(timeout=MAX_WAIT)

    web.once("backup", key="monday")(lambda: None)()
    with pytest.raises(OSError, match="offline"):
        web.once("invoice", key="monday", retry=_LONG)(fail)()
    start(web.once("import", key="monday")(hang))

    charge = web.once("charge", lock_per_key=True, retry=_LONG)(lambda work: work())
    charge(lambda: None, key="order-a")
    with pytest.raises(OSError, match="offline"):
        charge(fail, key="order-b")
    start(charge, hang, key="order-c")
    start(charge, hang, key="order-d")


def _add_schedules(site, web):
    web.schedule("digest", RARELY)(lambda: None).trigger(timeout=MAX_WAIT)
    with site.join("retired") as retired:
        retired.schedule("legacy", RARELY)(lambda: None).trigger(timeout=MAX_WAIT)
        # A client's metrics read the pause when the job is declared, so the pause must exist by then.
        retired.schedule("cleanup", RARELY)(lambda: None).pause(reason="audit")
    web.schedule("cleanup", RARELY)(lambda: None)

    reports = web.schedule_set("reports", retry=_LONG)(lambda item: fail() if item == "broken" else None)
    for item in "broken", "sent", "unpaid":
        reports.set(item, RARELY)
    reports.set("later", datetime.now(UTC) + timedelta(days=30))
    reports.pause("unpaid", reason="no credit")
    reports.trigger("sent", timeout=MAX_WAIT)
    with pytest.raises(coord.CoordError, match="offline"):
        reports.trigger("broken", timeout=MAX_WAIT)


def _add_elections(site, web, worker):
    beat = web.election("beat", value="primary")
    beat.volunteer()
    until(beat.leader, "a leader")
    worker.election("beat").volunteer()

    has_failed = threading.Event()
    poller = web.election("poller", stop_timeout=_LONG)
    poller.on_elected(lambda leadership: fail())

    @poller.on_revoked
    def prevent_retries(leadership, reason):
        has_failed.set()
        site.ending.wait()

    poller.volunteer()
    assert has_failed.wait(MAX_WAIT)


def _add_shards(site, web):
    started = threading.Semaphore(0)

    def serve(shard):
        started.release()
        shard.stopping.wait()

    with site.join("departed") as departed:
        departed.shards("feeds", count=1).on_assigned(serve)
        web.shards("mail", count=2).on_assigned(serve)
        for _ in range(3):
            assert started.acquire(timeout=MAX_WAIT)
