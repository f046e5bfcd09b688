"""A schedule set in the commands, the metrics and the dashboard."""

import json
import threading
from datetime import UTC, datetime
from tempfile import TemporaryDirectory

import pytest
from prometheus_client import CollectorRegistry, generate_latest

import coord
from coord._backends import metric_readers
from coord._extensions.dashboard.job_rows import job_details
from coord._extensions.jobs.listing import find_job
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from coord.contrib import dashboard
from real.metrics.browser import HOSTILE, Page, browser, chromium, serving  # noqa: F401
from support.command_line import error_line, output, parsed
from support.ports import free_addresses
from support.schedule_sets import FUTURE
from support.waiting import MAX_WAIT, until

PAST = datetime(2020, 1, 1, tzinfo=UTC)
BAD = HOSTILE + "/\u202e"


@pytest.fixture
def workdir():
    with TemporaryDirectory() as path:  # short enough for the control socket
        yield path


@pytest.fixture
def registry():
    return CollectorRegistry()


@pytest.fixture
def here(workdir, registry):
    address = next(free_addresses())
    with coord.open(
        "a", bind=address, peers={"a": address}, data_dir=workdir, registry=registry, mode="thread"
    ) as worker:
        yield worker


@pytest.fixture
def reports(here):
    release = threading.Event()

    @here.schedule_set("reports", attempts=1, max_running=1, lock_delay=0)
    def report(item):
        if item == BAD:
            raise OSError("no mail\x1b[2J")
        if item == "slow":
            release.wait(MAX_WAIT)

    report.set("good", "0 2 29 2 *")
    report.set(BAD, PAST)
    until(lambda: any(record["state"] == "failed" for _, record in here.config.items("coord/once/")))
    yield report
    release.set()


def test_commands(here, reports, workdir):
    at = "reports", "-d", str(workdir)
    shown = output("job", "show", *at)
    assert "2 items, 1 failing" in shown and "no mail" in shown and not {"\x1b", "\u202e"} & set(shown)
    assert "no attempt is left" in output("job", "show", *at, "--item", BAD)
    assert [row["name"] for row in parsed("once", "ls", *at[1:])] == ["reports"]
    for command in ("run", "cancel", "remove"):
        assert "--item" in error_line(1, "job", command, *at)
    for command in ("show", "pause", "resume", "run", "cancel", "remove"):
        assert "has no item 'x'" in error_line(1, "job", command, *at, "--item", "x")
    backfill = "job", "run", *at, "--item", "good", "--due", "2020-02-29 02:00"
    assert "attempt 1: succeeded" in output(*backfill)
    assert "attempt 2: succeeded" in output(*backfill, "--again")
    for command in ("run", "pause", "resume", "remove"):
        output("job", command, *at, "--item", "good")
    assert not [key for key in here.config.keys("coord/") if "good" in key]
    here.unschedule("reports")
    until(lambda: not parsed("job", "show", *at)["workers"])
    output("job", "remove", *at)
    assert not [key for key in here.config.keys("coord/") if "reports" in key]


def test_a_run_waits_for_a_slot(here, reports, workdir):
    at = "-d", str(workdir)
    reports.remove(BAD)
    reports.set("slow", PAST)
    until(lambda: here.config.keys("coord/once/"))
    reports.set("next", PAST)
    (row,) = parsed("job", "ls", *at)
    assert row["set"] == {"items": 3, "failing": 0, "overdue": 0, "running": 1, "waiting": 1, "paused": 0}
    assert parsed("job", "show", "reports", *at)["set"] == row["set"]
    assert "3 items, 1 running, 1 waiting" in output("job", "ls", *at)
    output("job", "cancel", "reports", "--item", "slow", *at)


def test_an_empty_set_lists_its_workers(here, workdir):
    here.schedule_set("empty")(lambda item: None)
    until(lambda: parsed("job", "ls", "-d", workdir))
    assert output("job", "ls", "-d", workdir).split()[-3:] == ["1", "0", "items"]


def test_removing_a_running_item_reports_its_run(here, reports, workdir):
    at = "reports", "-d", workdir, "--item"
    reports.set("slow", PAST)
    until(lambda: any("slow" in key for key in here.config.keys("coord/once/")))
    assert "keeps its slot" in output("job", "remove", *at, "slow")
    assert "keeps its slot" not in output("job", "remove", *at, "good")


def test_metrics_and_the_report_name_only_the_set(here, reports, registry):
    def lines(start):
        return [line for line in generate_latest(registry).decode().splitlines() if line.startswith(start)]

    reports.pause("good")
    until(lambda: [line[-4:] for line in lines("coord_job_consecutive_failures")] == [" 1.0"])
    assert all('name="reports"' in line for line in lines(("coord_job_", "coord_schedule_")))
    assert not lines(("coord_named_lock", "coord_job_paused"))
    assert [job["name"] for job in until(lambda: json.loads(here.health().report()).get("jobs"))] == ["reports"]


def test_the_metrics_of_a_client_list_the_set_but_not_its_items(here, reports, monkeypatch):
    monkeypatch.setattr(metric_readers, "_LISTING_SECONDS", 0.0)
    caller = caller_of(here)
    reader = metric_readers.ClientReader(caller, caller.running_loop())

    def failures():
        reader.load_job_records()
        return [(job.name, job.failures) for job in reader.read().jobs]

    reports.trigger("good")
    until(lambda: failures() == [("reports", 1)])
    reports.remove(BAD)
    until(lambda: failures() == [("reports", 0)])
    assert [one.name for one in reader.read().schedules] == ["reports"]


def test_the_dashboard(here, reports, browser):  # noqa: F811
    with serving(dashboard.wsgi(here, authorize=lambda request: True)) as origin:
        page = Page(browser, origin + "/")
        page.until(lambda: page.jobs() == {"reports": "failing"})
        page.click(".toggle")
        page.until(lambda: page.texts(".attempt b") == [BAD])
        assert page.texts(".actions button") == ["Pause", "Run now", "Cancel run"]
        assert "raise OSError" in page.text(".attempt pre")
        assert "ago" in page.text(".last")
        page.click("button", "Pause")
        page.until(lambda: page.jobs() == {"reports": "paused"})


def test_the_dashboard_cancels_and_repeats_the_run_of_an_item(here, browser):  # noqa: F811
    release = threading.Event()
    dues = []

    @here.schedule_set("invoices")
    def invoice(item, due):
        invoice.set(item, FUTURE)
        dues.append(due)
        release.wait(MAX_WAIT)

    invoice.set(BAD, PAST)
    until(lambda: dues)
    with serving(dashboard.wsgi(here, authorize=lambda request: True)) as origin:
        page = Page(browser, origin + "/#jobs/invoices")
        page.until(lambda: page.texts(".attempt [aria-disabled=false]") == ["Cancel run"])
        page.click(".attempt button", "Cancel run")
        page.until(lambda: page.texts(".attempt [aria-disabled=false]") == ["Run now"])
        page.until(lambda: "will not be retried" in page.text(".attempt"))
        release.set()
        page.click(".attempt button", "Run now")
        page.until(lambda: page.jobs() == {"invoices": "scheduled"})
    assert dues == [PAST, PAST]
    assert invoice.items()[BAD].when == FUTURE


def test_a_page_without_tracebacks_omits_those_of_items(here, reports):
    job = find_job(CoordinatorStore(caller_of(here)), "reports")
    for tracebacks in (False, True):
        assert ("raise OSError" in str(job_details(job, job.as_of, tracebacks))) == tracebacks
