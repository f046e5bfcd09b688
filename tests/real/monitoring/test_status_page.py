"""The status page in a real browser, with dead members, jobs, schedules, and long and hostile names.

With COORD_STATUS_PICTURE set to a path, the test of a follower saves the picture for the docs there.
"""

from __future__ import annotations

import os
import random
import re
import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from itertools import islice
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from selenium import webdriver
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

import coord
from commits.databases import Database
from coord._consensus.wire.timetable import Timetable
from coord._features.calls.caller import caller_of
from coord._member.report import Report
from coord.testing.participants import HookedParticipant
from processes.harness import Group
from support.ports import free_addresses, free_port
from support.waiting import until

BROWSER, DRIVER = shutil.which("chromium"), shutil.which("chromedriver")
#: The browser contacts only the page's server, and shares no state with other browsers.
QUIET = (
    "headless",
    "no-sandbox",
    "disable-gpu",
    "disable-dev-shm-usage",
    "disable-background-networking",
    "no-first-run",
)
FOR_PICTURES = ("hide-scrollbars", "disable-lcd-text")
#: A lock whose name would do something if it were taken for HTML.
HOSTILE = "<img src=x onerror=document.title='broken'>"

pytestmark = pytest.mark.skipif(BROWSER is None or DRIVER is None, reason="needs Debian's package chromium-driver")


class Page:
    """One status page, in a window of its own."""

    def __init__(self, driver: Any, address: str) -> None:
        self.driver = driver
        driver.switch_to.new_window("tab")
        self._window = driver.current_window_handle
        driver.get(address)

    def text(self, selector: str) -> str:
        """Return the visible text of an element."""
        self.driver.switch_to.window(self._window)
        found: str = self.driver.find_element(By.CSS_SELECTOR, selector).text
        return found

    def rows(self, table: str) -> list[list[str]]:
        """Return the cells of each row, read atomically."""
        self.driver.switch_to.window(self._window)
        script = (
            "return [...document.querySelectorAll(arguments[0])].map(row => [...row.cells].map(c => c.textContent))"
        )
        found: list[list[str]] = self.driver.execute_script(script, f"#{table} tbody tr")
        return found

    def resize(self, width: int, height: int) -> None:
        metrics = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)

    def overflow(self) -> int:
        """Return how many pixels the page is wider than its window."""
        script = "return document.documentElement.scrollWidth - document.documentElement.clientWidth"
        return int(self.driver.execute_script(script))

    def box(self, selector: str) -> dict[str, float]:
        return dict(self.driver.find_element(By.CSS_SELECTOR, selector).rect)


@pytest.fixture
def browser(tmp_path: Path) -> Iterator[Any]:
    options = webdriver.ChromeOptions()
    options.binary_location = BROWSER or ""
    for argument in (*QUIET, f"user-data-dir={tmp_path / 'browser'}", "window-size=1280,1100", *FOR_PICTURES):
        options.add_argument(f"--{argument}")
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    driver = webdriver.Chrome(options, webdriver.ChromeService(DRIVER))
    try:
        yield driver
    finally:
        driver.quit()


@pytest.mark.slow
def test_the_page_shows_the_group_through_a_failover(tmp_path: Path, browser: Any) -> None:
    # A killed leader is detected immediately. The long timeouts prevent earlier elections on a busy machine.
    group = Group(tmp_path, forked=True, election_timeout=[5.0, 8.0], session_ttl=20.0, disk_stall_timeout=300.0)
    addresses = dict(zip(group.peers, free_addresses(), strict=False))
    for name, member in group.members.items():
        member.settings["metrics"] = int(addresses[name].rpartition(":")[2])
    pages = {name: f"http{address.removeprefix('tcp')}/" for name, address in addresses.items()}
    with group, coord.connect(list(group.peers.values()), name="worker") as client, client.lock(HOSTILE) as hold:
        for number in range(20):
            client.config[f"limits/{number}"] = number
        killed = group.leader()
        # Its page shows its own copy, which may be behind that of the client's member.
        assert killed.call("entry", key="limits/19", linearizable=True, timeout=60.0)
        follower = next(name for name in group.peers if name != killed.name)
        leader_page, others = Page(browser, pages[killed.name]), Page(browser, pages[follower])

        until(lambda: leader_page.text("#leader") == killed.name, "it has asked")
        until(lambda: leader_page.text("#up") == "3 of 3", "it has heard from all")
        assert leader_page.text("#title") == "Group coord"
        assert {row[0]: row[1] for row in leader_page.rows("members")}[killed.name] == "leader"
        [[lock, holder, token, *_]] = leader_page.rows("locks")
        assert (lock, holder, token) == (HOSTILE, "worker", str(hold.token))
        assert len(leader_page.rows("keys")) == 20
        until(lambda: leader_page.text("#late").endswith("s"), "it compares two reports")

        client.decide(HOSTILE, 1, timeout=60.0)
        until(lambda: leader_page.rows("registers") == [[HOSTILE, "decision", "1"]], "it shows the decision")
        with client.transaction(timeout=60.0) as tx:
            connection = Database("orders", "1", markable=False).connect()
            tx.enlist(
                HookedParticipant(connection, lambda step: step == "before tpc_commit" and connection.close()),
                name="orders",
            )
            tx.require_exists("limits/0")
        until(
            lambda: [row[::4] for row in leader_page.rows("transactions")] == [[tx.id, "orders@1"]],
            "it shows the doubt",
        )

        # With the keyboard alone: the filter comes first, then the button.
        browser.switch_to.active_element.send_keys(Keys.TAB)
        assert browser.switch_to.active_element.get_attribute("id") == "filter"
        browser.switch_to.active_element.send_keys("limits/7")
        until(lambda: [row[0] for row in leader_page.rows("keys")] == ["limits/7"], "it filters")
        browser.switch_to.active_element.send_keys(Keys.TAB)
        assert browser.switch_to.active_element.get_attribute("id") == "pause"

        assert not browser.get_log("browser"), "errors of the page"
        killed.kill()
        until(lambda: leader_page.text("#problem").startswith("No answer"), "it says that nobody answers")
        until(lambda: others.text("#leader") not in (killed.name, "none", ""), "the other one has a new leader")
        until(lambda: len(others.rows("history")) == 2, "and the old one is history")
        newest, oldest = others.rows("history")
        assert oldest[0] == killed.name
        assert newest[3], "why there was an election"
        until(lambda: others.text("#problem") == "", "all is well there")
        until(lambda: others.text("#up") == "2 of 3", "the killed member counts as down")
        complaints = [line["message"] for line in browser.get_log("browser")]
        assert all("report.json" in line and "ERR_CONNECTION" in line for line in complaints), complaints
        assert "broken" not in browser.title
        for scheme in ("light", "dark"):
            browser.execute_cdp_cmd(
                "Emulation.setEmulatedMedia", {"features": [{"name": "prefers-color-scheme", "value": scheme}]}
            )
            browser.save_screenshot(str(tmp_path / f"{scheme}.png"))


@pytest.mark.slow
def test_the_page_reports_a_lost_quorum(tmp_path: Path, browser: Any) -> None:
    group = Group(tmp_path, forked=True)
    (address,) = islice(free_addresses(), 1)
    name, *lost = group.peers
    group.members[name].settings["metrics"] = int(address.rpartition(":")[2])
    with group:
        group.leader()
        page = Page(browser, f"http{address.removeprefix('tcp')}/")
        until(lambda: page.text("#leader") in group.peers and not page.text("#problem"), "all is well")
        for each in lost:
            group.members[each].kill()
        until(lambda: page.text("#problem").startswith("No quorum"), "it says so")
        known = {name: "follower", **dict.fromkeys(lost, "unreachable")}
        until(lambda: {row[0]: row[1] for row in page.rows("members")} == known, "it misses both")
        assert page.text("#up") == "1 of 3"

        page.resize(400, 800)
        assert page.overflow() == 0, "the page itself does not scroll sideways"
        browser.save_screenshot(str(tmp_path / "phone.png"))


@pytest.fixture
def site(tmp_path, browser):
    """Three machines with two `coord.open` workers each. web-1 leads, and `page` is served by the follower web-2."""
    peers, port = dict(zip(("web-1", "web-2", "web-3"), free_addresses(), strict=False)), free_port()
    options = coord.Options(election_timeout=(5.0, 8.0), session_ttl=60.0, disk_stall_timeout=300.0)
    with ExitStack() as stack:
        workers = {}
        for pid, name in enumerate([*peers, *peers], 4711):
            settings = {"peers": peers, "group": "shop", "options": options, "mode": "thread", "registry": None}
            settings |= {"metrics": port if name == "web-2" else None, "process": f"{name}-{pid}"}
            worker = coord.open(name, data_dir=tmp_path / name, bind=peers[name], **settings)
            stack.callback(worker.stop, 1.0)
            workers.setdefault(name, []).append(worker)
        admin = workers["web-1"][0]
        admin.config.put("features/new-checkout", True, timeout=60.0)
        until(lambda: admin.status().leader == "web-1" or try_transfer(admin, "web-1"), "web-1 leads")
        yield SimpleNamespace(workers=workers, page=Page(browser, f"http://127.0.0.1:{port}/"))


def try_transfer(admin, name):
    with suppress(coord.CoordError):
        admin.cluster.transfer_leadership(name)


def run_job(worker, name, key, *, ago, took, error=None):
    """Run a job that started `ago` seconds ago and ran for `took` seconds."""
    clock = [time.time() - ago]

    @worker.once(name, key=key, retry=0)
    def job():
        clock[0] += took
        if error:
            raise error

    with pytest.MonkeyPatch.context() as patch, suppress(OSError):
        patch.setattr(caller_of(worker).running_loop(), "wall_clock", lambda: clock[0])
        job()


def store_schedule(worker, name, when, tz, seconds):
    """Write the key of a schedule that is due in `seconds`. A declared schedule would run instead of being overdue."""
    timetable, now = Timetable(when, tz), time.time()
    value = {"when": timetable.when, "tz": tz, "since": 0, "next": now + seconds, "renewed": now}
    worker.config.put(timetable.path(name), value, timeout=60.0)


def save_picture(page, worker, path):
    page.resize(1216, 1000)
    for _ in range(1200):  # two minutes of writes fill the charts
        worker.config["stock/updated"] = time.time()
        time.sleep(random.uniform(0.0, 0.2))
    page.resize(1216, int(page.box("#sessions")["y"]))
    page.driver.save_screenshot(path)


def test_a_follower_shows_jobs_and_a_dead_member(site, monkeypatch):
    page, (first, second), (third, fourth) = site.page, site.workers["web-1"], site.workers["web-2"]
    refused = ConnectionRefusedError(111, "Connection refused by smtp.example.com:587")
    run_job(first, "reports/nightly", "2026-12-19", ago=30.2 * 3600, took=94)
    for worker, ago in ((first, 420), (third, 300), (fourth, 180)):
        run_job(worker, "reports/nightly", "2026-12-20", ago=ago, took=3.5, error=refused)
    run_job(second, "invoices/monthly", "2026-12", ago=19.5 * 86400, took=750)
    run_job(third, "sessions/cleanup", "2026-12-20T07", ago=1500, took=0.25)
    for name, when, tz, due in (
        ("reports/nightly", "0 2 * * *", "Europe/Berlin", -450),
        ("invoices/monthly", "@monthly", "America/New_York", 11.5 * 86400),
        ("sessions/cleanup", 3600, "UTC", 2100),
    ):
        store_schedule(first, name, when, tz, due)
    for worker in (second, third):
        worker.election("celery-beat").volunteer()
    third.lock("customers/48213/checkout").acquire(timeout=60.0)
    until(lambda: page.text("#up") == "3 of 3", "the follower is connected to both")
    for worker in reversed(site.workers["web-3"]):
        worker.stop()
    until(lambda: page.text("#up") == "2 of 3", "the follower misses the other follower")
    members = [row[:3] for row in page.rows("members")]
    assert members[1:] == [["web-2", "follower", "this member"], ["web-3", "unreachable", "disconnected"]]

    @second.once("search/reindex", key="2026-12-20")
    def reindex():
        until(lambda: "running" in page.text("#jobs"), "it shows the run")
        if picture := os.environ.get("COORD_STATUS_PICTURE"):
            save_picture(page, first, picture)

    reindex()
    until(lambda: "running" not in page.text("#jobs"), "it shows the end of the run")
    nightly, error, *others = page.rows("jobs")
    assert nightly.pop(2).endswith(" min ago")
    assert nightly == ["reports/nightly", "failed (attempt 3)", "2026-12-20", "3 s", fourth.name, "30 h ago", "3"]
    assert error == [repr(refused)]
    assert [(row[0], row[1]) for row in others] == [
        (name, "succeeded") for name in ("invoices/monthly", "search/reindex", "sessions/cleanup")
    ]
    assert [[re.sub(r"\d+ min", "N min", cell) for cell in row] for row in page.rows("schedules")] == [
        ["reports/nightly", "0 2 * * *", "Europe/Berlin", "overdue by N min", "30 h ago"],
        ["invoices/monthly", "0 0 1 * *", "America/New_York", "in 11 d", "19 d ago"],
        ["sessions/cleanup", "every 3600 s", "UTC", "in N min", "N min ago"],
    ]
    # These share the site, because starting it takes most of the time.
    check_long_and_hostile_names(page, second)
    check_a_pause(page, first)
    check_shards(page, first)
    check_the_report_of_an_elastic_group(page)
    check_the_report_of_an_older_member(page, monkeypatch)
    assert not page.driver.get_log("browser")


def check_a_pause(page, worker):
    job = worker.once("reports/nightly", key="any")(lambda: None)
    job.pause(reason=HOSTILE)
    (row,) = until(lambda: page.rows("pauses"), "it shows the pause")
    assert [row[0], *row[2:]] == ["reports/nightly", "when resumed", worker.name, HOSTILE]
    assert ["reports/nightly", "paused"] in [row[::3] for row in page.rows("schedules")]
    job.resume()
    until(lambda: not page.driver.find_element(By.ID, "pauses").is_displayed(), "it hides the section")


def check_long_and_hostile_names(page, worker):
    name = HOSTILE + "x" * 150
    run_job(worker, name, HOSTILE, ago=5, took=1, error=OSError(name))
    worker.schedule(name, f"{','.join(map(str, range(60)))} 0 29 2 *")(lambda: None)
    until(lambda: name in [row[0] for row in page.rows("schedules")], "it shows the schedule")
    for _ in range(4):
        worker.lock(name, permits=4).acquire(timeout=60.0)
    until(lambda: [name, HOSTILE] in [row[:4:3] for row in page.rows("jobs")], "it shows the job")
    until(lambda: [name, ", ".join([worker.name] * 4)] in [row[:2] for row in page.rows("locks")], "and the lock")
    for width, least in ((1280, 280), (400, 170)):
        page.resize(width, 900)
        assert page.overflow() == 0
        assert min(page.box(f"#{table} td")["width"] for table in ("jobs", "schedules", "locks")) >= least
    assert not page.driver.find_elements(By.TAG_NAME, "img")


def check_shards(page, worker):
    locks = [row[0] for row in page.rows("locks")]
    worker.config[f"coord/shards/{HOSTILE}/plan"] = {"layout": 5, "excess": 0}
    worker.config["tenants/1"] = worker.config["tenants/2"] = True
    worker.shards("2-sync", prefix="tenants/").on_assigned(lambda shard: shard.stopping.wait())
    expected = [[HOSTILE, "5", "5", "0", "none"], ["2-sync", "2 under tenants/", "0", "0", f"{worker.name} (2)"]]
    until(lambda: page.rows("shards") == expected, "it shows both sets, and the unowned one first")
    assert [row[0] for row in page.rows("locks")] == locks
    assert page.overflow() == 0


def check_the_report_of_an_elastic_group(page):
    now = time.time()
    elastic = {"voters": 3, "spares": [HOSTILE], "spare_count": 12, "waiting_for": HOSTILE, "lock_wait": 41.5}
    elastic |= {"started_empty": now - 86400, "recovered": now - 300, "recoveries": 1}

    def elastic_report(self, build=Report.build):
        report = build(self)
        report["members"][2]["voter"] = False
        return report | {"elastic": dict(elastic)}

    assert page.text("#voters") == page.text("#notice") == ""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Report, "build", elastic_report)
        until(lambda: page.text("#voters") == "2 of 3", "it shows the voters")
        assert (page.text("#learners"), page.text("#spares")) == ("1", "12")
        assert re.sub(r"\d+ min", "N min", page.text("#notice")) == (
            "The group was recovered from a lost majority N min ago. Acknowledged writes may be lost. "
            f"The group will start granting locks in 42 s. This host: {HOSTILE}."
        )
        elastic.update(spares=None, spare_count=None, started_empty=now)
        until(lambda: page.text("#spares") == "see leader", "a follower does not guess")
        assert page.text("#notice").startswith("The group started empty")


def check_the_report_of_an_older_member(page, monkeypatch):
    def older_report(self, build=Report.build):
        report = build(self)
        for member in report["members"]:
            member["alive"] &= member["name"] != "web-3"  # it may have been heard during the transfer
            del member["connected"]
        newer = "jobs", "job_count", "schedules", "schedule_count", "shards", "shard_count", "election_count"
        return {key: value for key, value in report.items() if key not in newer}

    monkeypatch.setattr(Report, "build", older_report)
    until(lambda: page.text("#up") == "2 of 3, 1 unknown", "it does not guess")
    assert all("older release" in page.text(f"#{table}") for table in ("jobs", "schedules", "shards"))
