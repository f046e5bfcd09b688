"""The status page in a real browser, on a group whose leader is killed."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Any

import pytest
from selenium import webdriver
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

import coord
from commits.databases import Database
from coord.testing.participants import Watched
from node.group import until
from ports import free_addresses
from processes.harness import Group

BROWSER, DRIVER = shutil.which("chromium"), shutil.which("chromedriver")
#: It asks nobody but the page's server for anything, and shares nothing with another one.
QUIET = (
    "headless",
    "no-sandbox",
    "disable-gpu",
    "disable-dev-shm-usage",
    "disable-background-networking",
    "no-first-run",
)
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
        """What a reader sees there."""
        self.driver.switch_to.window(self._window)
        found: str = self.driver.find_element(By.CSS_SELECTOR, selector).text
        return found

    def rows(self, table: str) -> list[list[str]]:
        """The cells of each row, all of one moment."""
        self.driver.switch_to.window(self._window)
        script = (
            "return [...document.querySelectorAll(arguments[0])].map(row => [...row.cells].map(c => c.textContent))"
        )
        found: list[list[str]] = self.driver.execute_script(script, f"#{table} tbody tr")
        return found


@pytest.fixture
def browser(tmp_path: Path) -> Iterator[Any]:
    options = webdriver.ChromeOptions()
    options.binary_location = BROWSER or ""
    for argument in (*QUIET, f"user-data-dir={tmp_path / 'browser'}", "window-size=1280,1100"):
        options.add_argument(f"--{argument}")
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    driver = webdriver.Chrome(options, webdriver.ChromeService(DRIVER))
    try:
        yield driver
    finally:
        driver.quit()


def test_it_shows_the_group_while_its_leader_is_killed(tmp_path: Path, browser: Any) -> None:
    # Who leads is killed, which is noticed at once; before that nobody else is to lead, however busy this machine is.
    group = Group(tmp_path, election_timeout=[5.0, 8.0], session_ttl=20.0, disk_stall_timeout=300.0)
    addresses = dict(zip(group.peers, free_addresses(), strict=False))
    for name, member in group.members.items():
        member.settings["metrics"] = int(addresses[name].rpartition(":")[2])
    pages = {name: f"http{address.removeprefix('tcp')}/" for name, address in addresses.items()}
    with group, coord.connect(list(group.peers.values()), name="worker") as client, client.lock(HOSTILE) as hold:
        for number in range(20):
            client.config[f"limits/{number}"] = number
        killed = group.leader()
        follower = next(name for name in group.peers if name != killed.name)
        its, others = Page(browser, pages[killed.name]), Page(browser, pages[follower])

        until(lambda: its.text("#leader") == killed.name, "it has asked")
        until(lambda: its.text("#up") == "3 of 3", "it has heard from all")
        assert its.text("#title") == "Group coord"
        assert {row[0]: row[1] for row in its.rows("members")}[killed.name] == "leader"
        [[lock, holder, token, *_]] = its.rows("locks")
        assert (lock, holder, token) == (HOSTILE, "worker", str(hold.token))
        assert len(its.rows("keys")) == 20
        until(lambda: its.text("#late").endswith("s"), "it compares two reports")

        client.decide(HOSTILE, 1, timeout=60.0)
        until(lambda: its.rows("registers") == [[HOSTILE, "decision", "1"]], "it shows the decision")
        with client.transaction(timeout=60.0) as tx:
            connection = Database("orders", "1", markable=False).connect()
            tx.enlist(
                Watched(connection, lambda step: step == "before tpc_commit" and connection.close()), name="orders"
            )
            tx.require_exists("limits/0")
        until(lambda: [row[::4] for row in its.rows("transactions")] == [[tx.id, "orders@1"]], "it shows the doubt")

        # With the keyboard alone: the filter comes first, then the button.
        browser.switch_to.active_element.send_keys(Keys.TAB)
        assert browser.switch_to.active_element.get_attribute("id") == "filter"
        browser.switch_to.active_element.send_keys("limits/7")
        until(lambda: [row[0] for row in its.rows("keys")] == ["limits/7"], "it filters")
        browser.switch_to.active_element.send_keys(Keys.TAB)
        assert browser.switch_to.active_element.get_attribute("id") == "pause"

        assert not browser.get_log("browser"), "errors of the page"
        killed.kill()
        until(lambda: its.text("#problem").startswith("No answer"), "it says that nobody answers")
        until(lambda: others.text("#leader") not in (killed.name, "none", ""), "the other one has a new leader")
        until(lambda: len(others.rows("history")) == 2, "and the old one is history")
        newest, oldest = others.rows("history")
        assert oldest[0] == killed.name
        assert newest[3], "why there was an election"
        until(lambda: others.text("#problem") == "", "all is well there")
        complaints = [line["message"] for line in browser.get_log("browser")]
        assert all("report.json" in line and "ERR_CONNECTION" in line for line in complaints), complaints
        assert "broken" not in browser.title
        for scheme in ("light", "dark"):
            browser.execute_cdp_cmd(
                "Emulation.setEmulatedMedia", {"features": [{"name": "prefers-color-scheme", "value": scheme}]}
            )
            browser.save_screenshot(str(tmp_path / f"{scheme}.png"))


def test_it_says_that_there_is_no_quorum(tmp_path: Path, browser: Any) -> None:
    group = Group(tmp_path)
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

        phone = {"width": 400, "height": 800, "deviceScaleFactor": 1, "mobile": False}
        browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", phone)
        wider = "return document.documentElement.scrollWidth - document.documentElement.clientWidth"
        assert browser.execute_script(wider) == 0, "the page itself does not scroll sideways"
        browser.save_screenshot(str(tmp_path / "phone.png"))
