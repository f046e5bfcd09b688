"""The mounted dashboard in a real browser: actions, access, the keyboard, many jobs, outages and the other backends.

With COORD_DASHBOARD_PICTURE set to a path, `test_an_application_with_a_failing_job` saves the manual's picture there.
"""

# ruff: noqa: F811

import json
import os
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import pytest
from fastapi import FastAPI
from flask import Flask
from selenium.webdriver.common.keys import Keys

import coord
import coord.contrib.flask
from coord._coordinator.health import Health
from coord._extensions.dashboard import actions, job_cache
from coord._extensions.dashboard.job_cache import JOB_CACHE, JobCache
from coord._records.stored_values import TEXT_LENGTH_MAX
from coord._records.timetable import Timetable
from coord.contrib import dashboard
from real.dashboard.viewer import patient_actions  # noqa: F401
from real.metrics.browser import HOSTILE, Page, browser, chromium, run_job, serving, serving_asgi, store_schedule  # noqa: F401
from support.etcd_servers import Etcd
from support.node_group import STEADY
from support.pages import blocks, read
from support.postgres_fixtures import postgres, postgres_template  # noqa: F401
from support.slow import slow
from support.waiting import MAX_WAIT, until

PREFIX = "/admin/coord"


class Site:
    """A web application that mounts the dashboard under PREFIX. The cookie `user=ada` logs in."""

    def __init__(self, here):
        self._dashboard = dashboard.wsgi(here, authorize=self._authorize)
        #: The method, path and status of each response.
        self.responses = []
        #: If set, this status, headers and body replace every response, as from a proxy or a login middleware.
        self.intercept = None
        #: Like `intercept`, but only for actions.
        self.action_answer = None

    @staticmethod
    def _authorize(environ):
        return "user=ada" in environ.get("HTTP_COOKIE", "") and "ada"

    def __call__(self, environ, start_response):
        path = environ["PATH_INFO"].removeprefix(PREFIX)
        if path == "/login":
            answer = "302 Found", [("Location", f"{PREFIX}/"), ("Set-Cookie", "user=ada; Path=/")], b""
        elif self.action_answer and environ["REQUEST_METHOD"] == "POST":
            environ["wsgi.input"].read(int(environ["CONTENT_LENGTH"]))
            answer = self.action_answer
        else:
            answer = self.intercept
        if answer:
            start_response(answer[0], list(answer[1]))
            return [answer[2]]

        def record(status, headers):
            self.responses.append((environ["REQUEST_METHOD"], path, int(status[:3])))
            return start_response(status, headers)

        return self._dashboard(environ | {"SCRIPT_NAME": PREFIX, "PATH_INFO": path}, record)


@contextmanager
def mounted(browser, here):
    site = Site(here)
    with serving(site) as origin:
        page = Page(browser, f"{origin}/login")
        page.until(lambda: page.text("#problems"), "the first data")
        yield SimpleNamespace(page=page, site=site, url=f"{origin}{PREFIX}/")


@pytest.fixture
def here():
    with coord.Node("web-1", group="shop", options=STEADY, registry=None) as node:
        yield node


@pytest.fixture
def app(browser, here):
    with mounted(browser, here) as app:
        yield app


def click(page, action):
    """Click the button of an action once it is available, and return the server's message."""
    page.until(lambda: page.texts(f"button[value={action}][aria-disabled=false]"), action)
    page.click(f"button[value={action}]")
    return result(page)


def result(page):
    return until(lambda: page.text(".result[role=status]:not(.dim) > span"), "the result of the action")


def test_all_actions(app, here):
    page, runs, may_end = app.page, [], threading.Event()

    @here.schedule(HOSTILE, "0 0 1 1 *", attempts=1, lock_delay=0)
    def job():
        runs.append(None)
        if len(runs) == 1:
            raise OSError(HOSTILE)
        may_end.wait(MAX_WAIT)

    page.until(lambda: page.jobs() == {HOSTILE: "scheduled"})
    page.click(".toggle", HOSTILE)
    page.find("[name=reason]").send_keys(HOSTILE)
    page.run("document.querySelector('[name=duration]').value = 3600")  # typing into a select is timing-dependent
    assert HOSTILE in click(page, "pause")
    page.until(lambda: page.fact("Reason") == HOSTILE)
    assert "ada" in page.fact("Paused")
    assert re.fullmatch(r"resumes in [56]\d min", page.text(".next"))
    assert job.run().outcome == "paused"

    assert HOSTILE in click(page, "resume")
    page.until(lambda: page.jobs() == {HOSTILE: "scheduled"})

    assert "failed" in click(page, "run")
    page.until(lambda: page.jobs() == {HOSTILE: "failing"} and page.text("pre"))
    assert "raise OSError(HOSTILE)" in page.text("pre") and HOSTILE in page.text("pre")
    assert not page.texts("img")
    page.resize(375)
    assert page.overflow() == 0

    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        stack.callback(may_end.set)
        pool.submit(job.trigger, timeout=MAX_WAIT)
        until(lambda: len(runs) == 2, "the second run")
        message = click(page, "cancel")
        assert HOSTILE in message and "Async code stops" in message and "synchronous Python code continues" in message
        page.until(lambda: page.texts(".attempt .badge") == ["Failed", "Failed"])
        assert "ada" in page.texts(".attempt")[0]

    click(page, "run")
    page.until(lambda: page.texts(".attempt .badge")[0] == "Succeeded" and page.jobs() == {HOSTILE: "scheduled"})
    assert "already completed" in click(page, "run")
    assert len(runs) == 3
    click(page, "again")
    until(lambda: len(runs) == 4, "the repeated run")

    app.site.intercept = "503 Service Unavailable", [], json.dumps({"message": HOSTILE}).encode()
    click(page, "pause")
    assert page.text(".result.bad > span") == f"{HOSTILE}."


@pytest.mark.parametrize("framework", ["Flask", *slow("FastAPI")])
def test_a_mount_in_a_framework(framework, browser, here):
    if framework == "Flask":
        app, serve = Flask("shop"), serving
        app.url_map.strict_slashes = False
        app.register_blueprint(coord.contrib.flask.dashboard(here, authorize=lambda request: "ada"), url_prefix=PREFIX)
    else:
        app, serve = FastAPI(), serving_asgi
        app.mount(PREFIX, dashboard.asgi(here, authorize=lambda scope: "ada"))
    run_job(here, "payroll", "2026-12", ago=60, took=1, error=OSError("disk full"))
    with serve(app) as origin:
        for slash, action, state in ("", "pause", "paused"), ("/", "resume", "failing"):
            page = Page(browser, f"{origin}{PREFIX}{slash}#jobs/payroll")
            assert browser.current_url == f"{origin}{PREFIX}/#jobs/payroll"
            page.until(lambda page=page: "OSError: disk full" in page.text("pre"), "the link opens the job")
            assert "period 2026-12" in page.text(".attempt")
            assert action in click(page, action)
            page.until(lambda page=page, state=state: page.jobs() == {"payroll": state})


def test_a_crashing_leader_under_a_strict_policy_and_without_a_trailing_slash(browser, here):
    mount = dashboard.wsgi(here, authorize=lambda environ: "ada")

    def proxy(environ, start_response):
        """Remove the prefix, so that the dashboard cannot notice the missing slash."""
        if not environ["PATH_INFO"].startswith(PREFIX):
            start_response("404 Not Found", [])
            return []
        policy = "Content-Security-Policy", "default-src 'self'; require-trusted-types-for 'script'"
        path = environ["PATH_INFO"].removeprefix(PREFIX) or "/"
        return mount(environ | {"PATH_INFO": path}, lambda status, headers: start_response(status, [*headers, policy]))

    @here.on_leader
    def send_alerts(leadership):
        raise OSError(HOSTILE)

    run_job(here, "payroll", "1", ago=60, took=1)
    with serving(proxy) as origin:
        page = Page(browser, origin + PREFIX)
        page.until(lambda: page.texts("#problems a") == ["election 'leader'"])
        page.click("#problems a")
        assert "in send_alerts" in page.focused().text and HOSTILE in page.focused().text
        page.until(lambda: [row[:2] for row in page.rows("elections")] == [["leader", "none"]])
        assert not page.texts("#blocked, img")
        assert page.run("return document.querySelector('.runs .run').offsetHeight") > 10, "the styles apply"
        page.click(".toggle")
        assert "is paused" in click(page, "pause")

        raft = {"consensus", "members", "history"}
        assert not raft & set(page.sections())
        page.click("#raft")
        assert raft <= set(page.sections())
        assert page.fact("Log index") and "committed" not in page.text("#consensus")


def test_a_link_opens_its_job_once_the_jobs_are_known(app, here, browser):
    run_job(here, "payroll", "1", ago=60, took=1, error=OSError("disk full"))
    app.page.until(app.page.jobs)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(JobCache, "get", lambda *_: (None, "The jobs are still being read."))
        page = Page(browser, f"{app.url}#jobs/payroll")
        page.until(lambda: "still being read" in page.text("#connection"))
    page.until(lambda: "OSError: disk full" in page.text("pre"))


def test_a_failing_schedule_shows_its_retry_only_if_an_attempt_is_left(app, here):
    page = app.page
    here.schedule("sync", "0 0 1 1 *", immediately=True, retry=600, attempts=2)(lambda: 1 / 0)
    page.until(lambda: re.fullmatch(r"retry in \d+ min", "".join(page.texts(".job .next"))))
    page.click(".job .toggle")
    page.until(lambda: re.match(r"in \d+ min", page.fact("Retry")))
    click(page, "run")
    page.until(lambda: page.fact("Retry") == "no attempt is left")
    assert re.fullmatch(r"in \d+ \w+", page.text(".job .next"))


def test_a_failed_schedule_is_late_only_without_a_worker(app, here):
    page = app.page
    # The retry delay ends after the next due time.
    here.schedule("sync", "0 0 1 1 *", immediately=True, retry=400 * 86_400)(lambda: 1 / 0)
    page.until(lambda: page.jobs() == {"sync": "failing"})
    page.until(lambda: page.run("return data.jobs.jobs[0].overdue > LATE"))
    assert re.fullmatch(r"in \d+ \w+", page.text(".job .next"))
    for key in here.config.keys("coord/serving/"):
        del here.config[key]
    page.until(lambda: page.text(".job .next").endswith(" late"))


def test_a_reply_appears_with_its_attempt_although_the_listing_is_cached(app, here, monkeypatch):
    page = app.page
    here.schedule("export", "0 0 1 1 *")(lambda: None)
    page.until(lambda: page.jobs() == {"export": "scheduled"})
    page.click(".job .toggle")
    run, get = actions._ACTIONS["run"], JobCache.get

    def run_in_another_process(request):
        outdated = iter([get(JOB_CACHE.get(request.caller), request.caller, MAX_WAIT)] * 9)
        reply = run(request)
        monkeypatch.setattr(JobCache, "get", lambda *given: next(outdated, None) or get(*given))
        return reply

    monkeypatch.setitem(actions._ACTIONS, "run", run_in_another_process)
    assert click(page, "run") == "export ran successfully."
    assert page.texts(".attempt .badge") == ["Succeeded"]


def test_a_reply_waits_for_a_brief_hold_of_the_lock(app, here, monkeypatch):
    page, holds = app.page, []
    here.schedule("export", "0 0 1 1 *")(lambda: None)
    page.until(lambda: page.jobs() == {"export": "scheduled"})
    page.click(".job .toggle")
    run, load = actions._ACTIONS["run"], Health._jobs_report

    def run_and_lock(request):
        reply = run(request)
        holds.append(here.lock("once:export").acquire(timeout=MAX_WAIT))
        return reply

    def load_and_release(health, redact):
        is_held, report = bool(holds), load(health, redact)
        if is_held and '"running_on":"web-1"' in report:
            holds.pop().release()
        return report

    monkeypatch.setattr(job_cache, "_REUSE_FACTOR", 0)
    monkeypatch.setitem(actions._ACTIONS, "run", run_and_lock)
    monkeypatch.setattr(Health, "_jobs_report", load_and_release)
    assert click(page, "run") == "export ran successfully."
    assert page.jobs() == {"export": "scheduled"} and not holds


def test_the_idle_member_is_not_listed_as_a_worker(browser, tmp_path_factory):
    with coord.open(data_dir=tmp_path_factory.mktemp("d"), options=STEADY) as here, mounted(browser, here) as app:
        page = app.page
        here.schedule("export", "0 0 1 1 *")(lambda: None)
        page.until(lambda: "schedules" in page.text("#sessions"))
        page.until(lambda: page.run("return data.report.sessions.some(session => session.owner === 'node')"))
        assert [row[0] for row in page.rows("sessions")] == [here.name]
        page.find("#search").send_keys("node")
        page.until(lambda: ["node", "member of the group"] in [row[0].split("\n") for row in page.rows("sessions")])


def test_intervals_have_units(app, here):
    page = app.page
    for name, seconds in ("a", 3600), ("b", 5400), ("c", 90), ("d", 172800):
        store_schedule(here, name, seconds, "UTC", 1000)
    page.until(lambda: page.texts(".job .schedule") == ["every 1 h", "every 90 min", "every 90 s", "every 2 d"])


def test_the_page_works_by_keyboard_and_a_refresh_keeps_the_focus_and_the_selection(app, here):
    page = app.page
    for name in ("a", "b"):
        run_job(here, name, "1", ago=60, took=1, error=OSError("first"))
    page.until(lambda: list(page.jobs()) == ["a", "b"])

    def tab_to(label):
        for _ in range(30):
            page.press(Keys.TAB)
            name = page.focused().accessible_name
            assert name, page.focused().get_attribute("outerHTML")
            if name == label:
                return
        pytest.fail(f"Tab does not reach {label!r}")

    page.until(lambda: "b" in page.texts("#problems a"))
    tab_to("b")
    page.press(Keys.ENTER)
    page.until(lambda: page.text("pre"))
    tab_to("Reason (optional)")
    page.press("mail outage", Keys.TAB, Keys.DOWN)
    focused = page.focused()
    selected = page.run("getSelection().selectAllChildren(document.querySelector('pre')); return `${getSelection()}`")
    assert "first" in selected

    # The job above moves below the open job, which gets another attempt.
    run_job(here, "a", "1", ago=5, took=1)
    run_job(here, "b", "1", ago=5, took=1, error=OSError("second"))
    page.until(lambda: list(page.jobs()) == ["b", "a"] and len(page.texts(".attempt")) == 2)
    assert page.focused() == focused
    assert page.run("return `${getSelection()}`") == selected

    page.press(Keys.TAB, Keys.ENTER)
    result(page)
    page.until(lambda: page.fact("Reason") == "mail outage")
    assert re.fullmatch(r"resumes in 1\d min", page.texts(".next")[0])
    assert page.focused().text == "Resume"
    page.press(Keys.SPACE)
    page.until(lambda: page.jobs()["b"] == "failing")


def test_a_refused_user_and_another_site_change_nothing(app, here, browser):
    page, site = app.page, app.site
    run_job(here, "payroll", "1", ago=60, took=1)
    page.until(page.jobs)
    page.click(".toggle", "payroll")

    # Cookies ignore the port, so the other origin's requests carry the login.
    def other_site(environ, start_response):
        start_response("200 OK", [("Content-Type", "text/html")])
        return [b"<!doctype html><title>Another site</title><body>"]

    with serving(other_site) as origin:
        other = Page(browser, origin)
        script = """const [url, body] = arguments, options = {credentials: "include"};
            const outcome = request => request.then(() => "sent", () => "blocked");
            const headers = {"Content-Type": "application/json", "X-Coord-Token": "guess"};
            return Promise.all([
                fetch(url + "session.json", options),
                fetch(url + "action", {...options, method: "POST", body, headers}),
                fetch(url + "action", {...options, method: "POST", body, mode: "no-cors"}),
            ].map(outcome))"""
        outcomes = other.run(script, app.url, json.dumps({"action": "pause", "name": "payroll"}))
        assert outcomes[:2] == ["blocked", "blocked"]
        assert [status for method, _, status in site.responses if method == "POST"] == [403]
        browser.get_log("browser")  # discards the errors about the blocked requests

    page.activate()
    page.refresh()
    page.until(lambda: page.texts("button[value=pause]"))
    browser.delete_all_cookies()
    assert click(page, "pause").startswith("Your login has expired")
    page.until(lambda: page.text("#connection").startswith("Your login has expired"))
    refused = Page(browser, app.url)
    assert ("GET", "/", 403) in site.responses
    assert "payroll" not in refused.text("body") and not refused.sections()
    assert here.once("payroll", key="2")(lambda: None).run().outcome == "ran"


def test_the_applications_csrf_check_is_not_reported_as_an_expired_login(app, here):
    run_job(here, "payroll", "1", ago=60, took=1)
    app.page.until(app.page.jobs)
    app.page.click(".toggle", "payroll")
    app.site.action_answer = "403 Forbidden", [("Content-Type", "text/html")], b"<p>Invalid token"
    assert "exempt the admin page" in click(app.page, "pause")


def test_a_gateway_error_leaves_the_result_of_an_action_open(app, here):
    run_job(here, "payroll", "1", ago=60, took=1)
    app.page.until(app.page.jobs)
    app.page.click(".toggle", "payroll")
    for status, body in (502, b"<p>Bad Gateway"), (503, b""), (504, b'{"message": "Endpoint request timed out"}'):
        app.site.action_answer = f"{status} Error", [], body
        assert f"(status {status}). Check whether the action took effect" in click(app.page, "pause")


def test_the_reason_of_a_pause_ends_at_its_limit(app, here):
    run_job(here, "payroll", "1", ago=60, took=1)
    app.page.until(app.page.jobs)
    app.page.click(".toggle", "payroll")
    app.page.find("[name=reason]").click()
    app.page.driver.execute_cdp_cmd("Input.insertText", {"text": "é" * 9000})
    assert "is paused" in click(app.page, "pause")
    app.page.until(lambda: app.page.fact("Reason") == "é" * TEXT_LENGTH_MAX)


def test_the_guides_redirect_stays_under_the_sub_path_of_a_proxy(browser, here):
    app = FastAPI()
    app.mount("/coord", dashboard.asgi(here, authorize=lambda scope: "ada"))
    (redirect,) = [block for block in blocks(read("operating-jobs")) if "add_route" in block]
    exec(redirect, {"app": app})

    async def proxy(scope, receive, send):
        if scope["type"] == "http":
            is_proxied = scope["path"].startswith("/shop/")
            scope = scope | {"path": scope["path"].removeprefix("/shop") if is_proxied else "/elsewhere"}
        await app(scope, receive, send)

    with serving_asgi(proxy) as origin:
        page = Page(browser, f"{origin}/shop/coord")
        assert browser.current_url == f"{origin}/shop/coord/"
        page.until(lambda: page.text("#problems"), "the first data")


def test_the_page_shows_why_its_data_is_stale(browser, here):
    here.config["ready"] = True
    with mounted(browser, here) as app:
        page, site = app.page, app.site
        for answer, expected in (
            (("302 Found", [("Location", "/login")], b""), "Your login has expired"),
            (("200 OK", [("Content-Type", "text/html")], b"<form>Log in</form>"), "Your login has expired"),
            (("502 Bad Gateway", [], b""), "The server returned status 502. The data below is from"),
        ):
            page.until(lambda: page.text("#problems") == "✓ No problems" and not page.text("#connection"))
            site.intercept = answer
            page.until(lambda expected=expected: page.text("#connection").startswith(expected), expected)
            assert "No problems" not in page.text("#problems")
            assert page.rows("keys"), "the last data stays"
            site.intercept = None
        here.stop()
        page.until(lambda: page.text("#connection").startswith("The data is stale: "))
    page.until(lambda: page.text("#connection").startswith("The server is unreachable."))


@pytest.mark.slow
def test_only_a_visible_tab_polls(app, here, browser):
    page = app.page
    # A hidden page without a pending timer or request cannot poll.
    page.run("""const arm = setTimeout, disarm = clearTimeout;
        window.timers = new Set();
        window.setTimeout = (call, delay) => {
            const id = arm(() => { timers.delete(id); call(); }, delay);
            return timers.add(id), id;
        };
        window.clearTimeout = id => { timers.delete(id); disarm(id); };
        document.addEventListener("visibilitychange", async () => {
            if (!document.hidden) return;
            await loading;
            localStorage.timersWhileHidden = timers.size;
        });
        return refresh()""")
    here.config["first"] = True
    until(lambda: page.rows("keys"), "the page polls automatically")
    other = Page(browser, f"{app.url}session.json")
    assert until(lambda: other.run("return localStorage.timersWhileHidden"), "the tab is hidden") == "0"
    here.config["second"] = True
    page.activate()
    until(lambda: len(page.rows("keys")) == 2, "the page polls again")


@pytest.mark.slow
def test_a_thousand_jobs(app, here):
    page = app.page
    for number in range(1000):
        store_schedule(here, f"tenants/{number}/sync", "@daily", "UTC", 3600)
    run_job(here, "tenants/999/sync", "1", ago=60, took=1, error=OSError("disk full"))
    page.until(lambda: page.text("#jobs h2 .count") == "1,000" and "failing" in page.jobs().values())
    assert list(page.jobs())[:3] == ["tenants/999/sync", "tenants/0/sync", "tenants/1/sync"]
    assert len(page.jobs()) == 50
    page.click("#jobs .more button")
    assert (len(page.jobs()), page.focused().text) == (150, "tenants/49/sync")

    page.click("[data-state=failing]")
    assert list(page.jobs()) == ["tenants/999/sync"]
    page.click("[data-state=all]")
    page.find("#search").send_keys("TS/77/")
    assert list(page.jobs()) == ["tenants/77/sync"]
    page.find("#search").send_keys("?")
    assert page.text("#jobs .note") == "No jobs match."

    # A link opens a job that the search and the row limit would hide.
    page.run("location.hash = '#jobs/tenants%2F900%2Fsync'")
    until(lambda: page.focused().text == "tenants/900/sync", "the link opens the job")


@pytest.mark.parametrize("backend", ["etcd", *slow("PostgreSQL")])
def test_other_backends(backend, browser, request):
    with ExitStack() as stack:
        if backend == "etcd":
            address = stack.enter_context(Etcd(1, "--unsafe-no-fsync")).address
        else:
            address = f"postgresql://app@127.0.0.1:{request.getfixturevalue('postgres').port}/one"
        here = stack.enter_context(coord.connect(address, name="worker", options=STEADY, timeout=MAX_WAIT))
        stack.enter_context(here.lock("checkout"))
        run_job(here, "reports/nightly", "1", ago=60, took=1, error=OSError("disk full"))
        page = stack.enter_context(mounted(browser, here)).page
        page.until(lambda: page.jobs() == {"reports/nightly": "failing"} and page.texts("#problems a"))
        page.until(lambda: [row[:2] for row in page.rows("locks")] == [["checkout", "worker"]])
        assert f"stored in {backend}" in page.text("#seen")
        assert ("not checked: shards" in page.text("#problems")) == (backend == "etcd")
        page.click("#problems a")
        page.until(lambda: "OSError: disk full" in page.text("pre"))
        click(page, "pause")
        page.until(lambda: page.jobs() == {"reports/nightly": "paused"})
        assert not any(word in page.text("body") for word in ("Raft", "undefined", "null", "NaN"))


@pytest.mark.slow
def test_an_application_with_a_failing_job(app, here):
    page, refused = app.page, ConnectionRefusedError(111, "Connection refused by smtp.example.com:587")

    def send_report():
        raise ConnectionRefusedError(*refused.args)

    jobs = []
    for name, when, period, took, failures in (
        ("reports/nightly", "0 2 * * *", 86400, 94, (0, 1, 2)),
        ("invoices/send", "0 * * * *", 3600, 41, (11,)),
        ("search/reindex", "30 */6 * * *", 21600, 610, ()),
        ("sessions/cleanup", "*/15 * * * *", 900, 2, ()),
        ("stock/sync", "*/5 * * * *", 300, 12, (6, 7)),
    ):
        since_due = time.time() - Timetable(when, "UTC").after(time.time()) + period
        for age in reversed(range(20)):
            error, seconds = refused if age in failures else None, took * (0.5 + (age * took * 7 + age**2) % 11 / 20)
            run_job(here, name, str(20 - age), ago=since_due + age * period, took=seconds, error=error)
        jobs.append((name, when, send_report if 0 in failures else lambda: None))
    declared = {name: here.schedule(name, when)(function) for name, when, function in jobs}
    declared["search/reindex"].pause(4 * 3600, reason="Elasticsearch upgrade")
    page.until(lambda: page.texts("#problems a") == ["reports/nightly", "search/reindex"])
    page.until(lambda: len(page.jobs()) == 5 and "when called" not in page.text("#jobs"))
    page.until(lambda: list(page.jobs().values()) == ["failing", "paused", "scheduled", "scheduled", "scheduled"])
    if picture := os.environ.get("COORD_DASHBOARD_PICTURE"):
        page.resize(1100)
        box = page.find("#jobs").rect
        page.resize(1100, int(box["y"] + box["height"]) + 14)
        assert page.driver.save_screenshot(picture)
