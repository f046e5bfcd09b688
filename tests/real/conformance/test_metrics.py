"""The metrics of a coordinator's own activity. Several processes of one machine: `tests/real/metrics`."""

import itertools
import os
import threading
import time
from contextlib import suppress
from dataclasses import replace
from unittest import mock

import pytest
from prometheus_client import CollectorRegistry, generate_latest

from coord._extensions.jobs.once import records
from real.conformance.deployment import OPTIONS
from real.conformance.holds import enqueue, in_thread, sync, take
from real.conformance.memory_database import Connection, Store
from support.exposition import WRITES, Page, await_values
from support.waiting import MAX_WAIT, until

ODD_NAME = 'say "hi"\n\\n {a="b"}, ü 漢\\'


class Metrics:
    """A registry, and the values that it must show."""

    def __init__(self):
        self.registry, self._expected = CollectorRegistry(), {}

    def scrape(self):
        return Page(generate_latest(self.registry).decode())

    def expect(self, changes):
        """Wait for these values. Earlier ones must still hold, so that a count that overshoots later is noticed."""
        self._expected.update(changes)
        return await_values(self.scrape, self._expected)


@pytest.fixture
def metrics(monkeypatch):
    # Shortens the waits, except for a member in a helper process. tests/real/metrics uses the real intervals.
    monkeypatch.setattr("coord.metrics.shared._DELAY_SECONDS", 0.02)
    monkeypatch.setattr("coord.metrics.shared._INTERVAL_SECONDS", 0.1)
    return Metrics()


@pytest.fixture
def is_client(entry):
    """Whether the metrics are those of a client alone, without a member."""
    return entry.is_client


def test_writes_and_transactions(entry, is_client, create, metrics, fork):
    here = create(registry=metrics.registry).start()
    here.config.put("k", 0)
    fork()
    here.config.put("k", 1)
    here.config.delete("k")
    with here.config.transaction() as transaction:
        transaction.put("k", 2)
        transaction.put("l", 2)
    here.config.get("k", linearizable=True)
    role = "client" if is_client else "leader"
    page = metrics.expect(
        {
            WRITES: 3 if is_client and entry.forks else 4,  # a forked client has its own counters
            "coord_raft_proposals_total{result=given_up}": 0,
            "coord_up": 1,
            f"coord_raft_role{{role={role}}}": 1,
            "coord_config_keys": None if is_client and not entry.has_copy else 2,
            "coord_raft_has_leader": None if is_client and not entry.is_external else 1,
        }
    )
    assert page.nodes == {here.name if is_client else "c"}
    for series in ("coord_raft_term", "coord_raft_elections_total", "coord_wal_writes_total"):
        assert (series in page) is not is_client, series

    if not entry.is_external:
        for fails in (False, False, True):
            with suppress(ZeroDivisionError), here.transaction() as transaction:
                transaction.enlist(Connection(Store()), name="store").written.append("row")
                transaction.put("k", 1 / (not fails))
        await_values(metrics.scrape, {"coord_txn_total{result=committed}": 2, "coord_txn_total{result=aborted}": 1})


@pytest.mark.not_on("single")  # its group ends with it
def test_the_group_id_survives_a_restart(create):
    def group_id(**arguments):
        metrics = Metrics()
        here = create(registry=metrics.registry, **arguments).start()
        here.config.put("k", 0)
        found = metrics.expect({"coord_group_id": lambda value: value == int(value)})["coord_group_id"]
        here.stop()
        return found

    assert group_id() == group_id(same_group=True)


def lock_series(name, **values):
    return {f"coord_named_lock_{family}{{name={name}}}": value for family, value in values.items()}


def test_locks(create, metrics, fork):
    began = time.monotonic()
    here = create(registry=metrics.registry).start()
    fork()
    first = take(here, ODD_NAME)
    waiter = enqueue(here.lock(ODD_NAME))
    metrics.expect(
        lock_series(ODD_NAME, holders=1, waiters=1, wait_seconds_count=1, hold_seconds_count=0, losses_total=0)
        | {"coord_locks_held": 1, "coord_lock_wait_seconds_count": 1, "coord_lock_hold_seconds_count": 0}
    )

    def spans_the_ttl(seconds):
        return 0.1 < seconds < 2 * (time.monotonic() - began)  # a sum may cover two requests

    assert take(here, "expiring", ttl=2).lost.wait(MAX_WAIT)
    metrics.expect(
        lock_series(ODD_NAME, oldest_hold_seconds=spans_the_ttl)
        | lock_series("expiring", holders=0, wait_seconds_count=1, hold_seconds_count=1, losses_total=1)
        | {"coord_lock_wait_seconds_count": 2, "coord_lock_hold_seconds_count": 1}
    )
    first.release()
    waiter.result(MAX_WAIT).release()
    page = metrics.expect(
        lock_series(ODD_NAME, holders=0, waiters=0, wait_seconds_count=2, hold_seconds_count=2, oldest_hold_seconds=0)
        | lock_series(ODD_NAME, wait_seconds_sum=spans_the_ttl, hold_seconds_sum=spans_the_ttl)
        | {"coord_locks_held": 0, "coord_lock_wait_seconds_count": 3, "coord_lock_hold_seconds_count": 3}
    )
    assert sum(value for series, value in page.items() if series.startswith("coord_lock_losses_total")) == 1


def test_a_reentrant_lock_counts_once(create, metrics, fork):
    here = create(registry=metrics.registry).start()
    fork()
    with here.lock("nested", reentrant=True), here.lock("nested", reentrant=True):
        metrics.expect(lock_series("nested", holders=1, wait_seconds_count=1) | {"coord_locks_held": 1})
    metrics.expect(lock_series("nested", holders=0, hold_seconds_count=1) | {"coord_locks_held": 0})


def job_series(succeeded, failed, running, consecutive_failures):
    return {
        f"coord_job_runs_total{{name={ODD_NAME},result=succeeded}}": succeeded,
        f"coord_job_runs_total{{name={ODD_NAME},result=failed}}": failed,
        f"coord_job_duration_seconds_count{{name={ODD_NAME}}}": succeeded + failed,
        f"coord_job_running{{name={ODD_NAME}}}": running,
        f"coord_job_consecutive_failures{{name={ODD_NAME}}}": consecutive_failures,
        "coord_jobs_total{result=failed}": failed,
    }


LAST_SUCCESS = f"coord_job_last_success_timestamp_seconds{{name={ODD_NAME}}}"


def test_jobs(entry, is_client, create, metrics, fork):
    here = create(registry=metrics.registry).start()
    job = here.once(ODD_NAME, key="monday", attempts=10, retry=0.0)(lambda work: work())
    fork()
    if is_client:
        here.config.get("k")  # a forked client exports metrics once it has connected
    metrics.expect(job_series(0, 0, running=0, consecutive_failures=None) | {LAST_SUCCESS: None})
    began = time.monotonic()
    for _ in range(2):
        with pytest.raises(ZeroDivisionError):
            job(lambda: 1 / 0)
    metrics.expect(job_series(0, 2, running=0, consecutive_failures=2) | {LAST_SUCCESS: 0})

    started, may_end = threading.Event(), threading.Event()
    run = in_thread(job, lambda: started.set() or may_end.wait(MAX_WAIT))
    assert started.wait(MAX_WAIT)
    running = time.monotonic()
    metrics.expect(job_series(0, 2, running=1, consecutive_failures=2))
    ending = time.monotonic()
    may_end.set()
    assert run.result(MAX_WAIT)
    assert job.run(pytest.fail).outcome == "done"
    (record,) = records(sync(here).config)
    page = metrics.expect(
        job_series(1, 2, running=0, consecutive_failures=0)
        | {LAST_SUCCESS: record.ended, "coord_jobs_total{result=ran}": 1, "coord_jobs_total{result=done}": 1}
    )
    assert ending - running <= page.by_name("coord_job_duration_seconds_sum")[ODD_NAME] <= time.monotonic() - began
    assert page.by_name("coord_named_lock_holders") == {}

    if not entry.matches("single", "fork"):  # `single` has no data directory, and the parent of `fork` keeps running
        here.stop()
        restarted = Metrics()
        here = create(registry=restarted.registry, same_group=True).start()
        if is_client and not entry.has_copy:
            assert here.once(ODD_NAME, key="monday")(lambda: None).run().outcome == "done"
        restarted.expect({LAST_SUCCESS: record.ended})


def test_elections_and_hook_errors(entry, is_client, create, metrics, fork):
    def expect(leads, changes, hook_errors):
        return metrics.expect(
            {
                f"coord_election_is_leader{{name={ODD_NAME}}}": leads,
                f"coord_election_has_leader{{name={ODD_NAME}}}": None if is_client and not entry.has_copy else leads,
                f"coord_election_leader_changes_total{{name={ODD_NAME}}}": changes,
                "coord_hook_errors_total": hook_errors,
            }
        )

    here = create(registry=metrics.registry).start()
    election, revoked = here.election(ODD_NAME), threading.Event()
    fork()
    with election.lead(timeout=MAX_WAIT):
        pass
    election.on_revoked(lambda leadership, reason: revoked.set() or 1 / 0)
    election.volunteer()
    expect(leads=1, changes=2, hook_errors=0)
    assert election.close() and revoked.wait(MAX_WAIT)
    assert expect(leads=0, changes=2, hook_errors=1).by_name("coord_named_lock_holders") == {}


def test_names_are_grouped_by_patterns_and_capped(create, metrics, fork):
    here = create(replace(OPTIONS, metric_patterns=("customer/*",)), registry=metrics.registry).start()
    fork()
    for name in ("customer/1", "customer/2"):
        take(here, name).release()
        here.once(name, key="monday")(lambda: None)()
        with here.election(name).lead(timeout=MAX_WAIT):
            pass
    for number in range(52):
        take(here, f"lock-{number}").release()
    for number in range(102):
        here.once(f"job-{number}", key="monday")(lambda: None)
    page = metrics.expect(
        lock_series("customer/*", hold_seconds_count=2)
        | lock_series("other", hold_seconds_count=3)
        | {
            "coord_job_runs_total{name=customer/*,result=succeeded}": 2,
            "coord_job_running{name=other}": 0,
            "coord_election_leader_changes_total{name=customer/*}": 2,
        }
    )
    holds = page.by_name("coord_named_lock_hold_seconds_count")
    assert holds == {"customer/*": 2, "other": 3} | {f"lock-{number}": 1 for number in range(49)}
    assert len(page.by_name("coord_job_running")) == 101


def test_a_scraped_client_warns_about_other_workers(is_client, create, metrics, monkeypatch):
    warnings = []
    monkeypatch.setattr("coord.metrics.partial_page.warn_once", warnings.append)
    monkeypatch.setattr("coord.metrics.partial_page._OVERLAP_SECONDS_MAX", 0.0)
    # With changing process ids, the client's own file appears to belong to another worker.
    monkeypatch.setattr("coord.metrics.partial_page.os", mock.Mock(wraps=os, getpid=itertools.count().__next__))
    create(registry=metrics.registry).start()
    assert not warnings

    def is_as_expected():
        metrics.scrape()
        return len(warnings) == is_client

    until(is_as_expected, "the warning", interval=0.1)
