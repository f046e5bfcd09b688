"""The failed keys of a job with `lock_per_key`, in every view and on every backend."""

from contextlib import suppress

import pytest
from prometheus_client import CollectorRegistry, generate_latest

from coord._extensions.jobs.listing import records_of
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from real.dashboard.viewer import Viewer, patient_actions  # noqa: F401
from real.reporting.sites import BACKENDS, ETCD, fail, set_thresholds
from support.exposition import Page, await_values
from support.waiting import until

#: The series on which `CoordJobsFail` fires.
FAILING = "coord_job_failing_keys{name=charge}"
CONSECUTIVE = "coord_job_consecutive_failures{name=charge}"
LAST_SUCCESS = "coord_job_last_success_timestamp_seconds{name=charge}"


@pytest.mark.parametrize("backend", BACKENDS)
def test_a_success_does_not_hide_the_failed_keys_of_another_worker(site, monkeypatch):
    set_thresholds(monkeypatch, _LISTING_SECONDS=0.2, _LISTING_SECONDS_PER_ITEM=0.0)
    registry = CollectorRegistry()
    web = site.join("web", registry)
    in_web, in_worker = (
        here.once("charge", lock_per_key=True, retry=0)(lambda work: work()) for here in (web, site.join("worker"))
    )
    for key in "abc":
        with suppress(OSError):
            in_worker(fail, key=key)
    in_web(lambda: None, key="d")

    def scrape():
        web.config["awake"] = True  # an idle etcd client wakes only to renew its lease, which is long in this test
        return Page(generate_latest(registry).decode())

    def problems():
        return [(one["kind"], one["severity"], one["text"]) for one in site.status().get("problems", ())]

    def rows():
        return [(job["state"], job["keys"]) for job in viewer.client.get("jobs.json").json().get("jobs", ())]

    viewer = Viewer.of(web)
    text = "Keys: 3 of 4 failed in the last hour, most recently 'c': OSError('the printer is offline')"
    until(lambda: ("failing", "warning", text) in problems(), "the warning")
    until(lambda: rows() == [("failing", {"failed": 3, "total": 4})], "the dashboard's row")
    assert "3 of 4 failed" in site.run("job", "ls").stdout
    await_values(scrape, {FAILING: 3, CONSECUTIVE: 0})
    in_worker(lambda: None, key="a")
    await_values(scrape, {FAILING: 0})


@pytest.mark.parametrize("backend", BACKENDS)
def test_consecutive_failures_need_neither_a_listing_nor_several_keys(site, monkeypatch):
    set_thresholds(monkeypatch, _LISTING_SECONDS=86400.0)
    registry = CollectorRegistry()
    charge = site.join("web", registry).once("charge", lock_per_key=True)(lambda work: work())
    with suppress(OSError):
        charge(fail, key="a")
    await_values(lambda: Page(generate_latest(registry).decode()), {CONSECUTIVE: 1, LAST_SUCCESS: 0})


@pytest.mark.parametrize("backend", [ETCD])
def test_etcd_returns_only_the_latest_records_of_a_job(site, monkeypatch):
    monkeypatch.setattr("coord._extensions.jobs.selection.RECENT_MAX", 2)
    web = site.join("web")

    def keys_after(name, keys):
        for key in keys:
            web.once(name, lock_per_key=True)(lambda: None)(key=key)
        return {one.run.summary.key for one in records_of(CoordinatorStore(caller_of(web)), "charge")["charge"]}

    assert keys_after("charge", "adcb") == {"b", "c"}
    assert keys_after("charge/other", "xy") >= {"b", "c"}
