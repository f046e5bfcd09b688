"""Authorization, CSRF protection, validation and staleness of the mounted dashboard."""

import json
import threading
import time
from contextlib import suppress

import httpx
import pytest

import coord
import coord.testing
from coord._extensions.dashboard import actions
from coord._extensions.jobs import config_source, history_cache
from coord._extensions.jobs.listing import list_jobs
from coord._extensions.jobs.records import record_path
from coord._extensions.jobs.store import CoordinatorStore
from coord._extensions.recipes.shards import planner
from coord._features.calls.caller import caller_of
from coord._lifecycle import serving
from coord._reporting import problems as find
from coord._reporting import work_problems as work
from coord._reporting.facts import facts_in
from coord.contrib import dashboard
from coord.metrics import http
from real.dashboard.viewer import YEARLY, Viewer, declare_failing_once, patient_actions  # noqa: F401
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until

PAUSE = {"action": "pause", "name": "job"}


@pytest.fixture
def here():
    with coord.Node("web", options=STEADY, registry=None) as node:
        yield node


@pytest.fixture
def viewer(here):
    here.once("job", key="1")(lambda: None)()
    return Viewer.of(here)


def is_paused(here):
    return list_jobs(CoordinatorStore(caller_of(here)))["job"].pause is not None


async def allow(environ):
    return True


@pytest.mark.parametrize("arguments", [{}, {"authorize": None}, {"authorize": True}, {"authorize": allow}])
def test_mounting_needs_a_usable_callback(here, arguments):
    with pytest.raises(TypeError, match="authorize"):
        dashboard.wsgi(here, **arguments)


@pytest.mark.parametrize("authorize", [lambda environ: allow(environ), lambda environ: ("Log in", 302), len, int])
def test_a_faulty_authorize_callback_raises_instead_of_granting_access(here, authorize):
    with pytest.raises(TypeError):
        Viewer.of(here, authorize).get("jobs.json")


@pytest.mark.parametrize("result", [None, False, ""])
def test_an_unauthorized_user_gets_403_on_every_path(here, result):
    client = Viewer.of(here, lambda environ: result).client
    for path in "/", "/report.json", "/jobs.json", "/job.json?name=job", "/session.json":
        assert client.get(path).status_code == 403
    assert client.post("/action", json=PAUSE).status_code == 403


@pytest.mark.parametrize(
    "headers",
    [
        {"X-Coord-Token": ""},
        {"X-Coord-Token": "0" * 32},
        {"X-Coord-Token": "", "Cookie": "coord_token="},
        {"Cookie": "other=1"},
        {"Sec-Fetch-Site": "cross-site"},
        {"Sec-Fetch-Site": "same-site"},
        {"Origin": "http://other.test"},
        {"Origin": "null"},
        {"Origin": "http://["},
    ],
    ids=str,
)
def test_a_forged_request_changes_nothing(here, viewer, headers):
    assert viewer.post(headers, json=PAUSE).status_code == 403
    assert not is_paused(here)


@pytest.mark.parametrize(
    "headers",
    [
        {"Origin": "http://shop.test"},
        {"Origin": "https://public.test", "Sec-Fetch-Site": "same-origin"},
        {"Origin": "http://public.test:8000", "X-Forwarded-Host": "public.test:8000"},
    ],
    ids=str,
)
def test_another_worker_accepts_the_token_and_logs_the_action(here, viewer, headers, caplog):
    headers = {**headers, "X-Coord-Token": viewer.get("session.json")["token"]}
    other = Viewer.of(here).client
    other.cookies = viewer.client.cookies
    assert other.post("/action", headers=headers, json=PAUSE).status_code == 200
    assert is_paused(here)
    assert "'ada' asked to pause job 'job'" in caplog.text


def test_bad_input_is_rejected(here, viewer):
    changes = [
        {"action": "remove"},
        {"action": []},
        {"name": 1},
        {"name": ""},
        {"name": "\ud800"},
        {"name": "x" * 5000},
    ]
    changes += [{"duration": value} for value in ("1h", -1, True, float("nan"), 10**400)]
    changes += [{"reason": value} for value in (1, "x" * 1000, "\ud800")]
    changes += [{"again": 1}, {"again": True}, {"action": "run", "duration": 1}, {"unknown": 1}]
    changes += [{"item": "a"}, {"due": "2020-01-01"}, {"action": "run", "item": 1}, {"action": "run", "due": "soon"}]
    changes += [{"action": "cancel"}, {"action": "cancel", "run": 1}, {"run": "0"}, {"since": 1}]
    changes += [{"action": "resume", "since": "1"}]
    for body in b"", b"\xff", b"[]", b"{}", b"[" * 8000, *(json.dumps(PAUSE | change) for change in changes):
        response = viewer.post(content=body)
        assert response.status_code in (400, 411) and response.json()["message"], body
    assert viewer.post(content=b" " * 100_000).status_code == 413
    assert viewer.act("pause", "unknown").status_code == 404
    assert viewer.act("cancel", "job", run="0").status_code == 409
    statuses = {"/action": 405, "/job.json": 400, "/job.json?name=%ff": 404, "/metrics": 404}
    assert {path: viewer.client.get(path).status_code for path in statuses} == statuses
    assert not is_paused(here)


def test_a_long_run_is_started_and_cancelled(here):
    viewer, may_end = Viewer.of(here), threading.Event()
    here.schedule("slow", YEARLY)(lambda: may_end.wait(MAX_WAIT))
    try:
        viewer.await_state("slow", "scheduled")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(actions, "_SECONDS", 4.0)
            assert "still running" in viewer.run("slow")["message"]
        assert viewer.await_state("slow", "running")["running_on"] == "web"
        assert viewer.act("cancel", "slow", run=viewer.await_run("slow")).status_code == 200
        assert viewer.await_state("slow", "failing")["error"] == "cancelled by ada"
    finally:
        may_end.set()


def test_the_read_only_port_has_no_tracebacks_or_actions(here):
    declare_failing_once(here, "job")
    here.config["key"] = "a secret"
    viewer = Viewer(httpx.Client(transport=httpx.WSGITransport(http.wsgi(here)), base_url="http://shop.test"))
    viewer.await_problems(("failing", "job"))
    for path in "/report.json", "/jobs.json", "/job.json?name=job":
        text = viewer.client.get(path).text
        assert "OSError" in text and "the disk is full" not in text and "a secret" not in text
    assert viewer.get("session.json")["actions"] is False
    assert viewer.act("pause", "job").status_code == 405
    assert "frame-ancestors 'self'" in viewer.client.get("/").headers["Content-Security-Policy"]


def test_the_last_data_is_marked_as_stale(here, viewer):
    viewer.await_state("job", "idle")
    here.stop()
    viewer.await_problems(("unreachable", "coord"))
    jobs = viewer.get("jobs.json")
    assert jobs["problem"] and jobs["job_count"] == 1
    assert viewer.get("job.json", name="job")["problem"]
    assert viewer.client.get("/job.json?name=other").status_code == viewer.act("pause", "job").status_code == 503


def test_problems_are_ordered_and_bounded(here, viewer):
    now = time.time()
    for name, due in ("late", now - 100), ("orphan", now + 1000):
        here.config[f"coord/schedule/{name}/x"] = {"when": 60, "tz": "UTC", "next": due, "renewed": now}
    here.config["coord/serving/worker"] = ["late/x"]
    viewer.act("pause", "job")
    viewer.await_problems(("unserved", "orphan"), ("overdue", "late"), ("paused", "job"))
    for number in range(60):
        here.config[record_path(f"broken/{number}", "1")] = {"state": "failed", "began": now}
    report = until(lambda: (found := viewer.get("report.json"))["problem_count"] == 63 and found)
    assert [problem["kind"] for problem in report["problems"]] == ["failing"] * 50


def test_a_new_shard_set_is_a_problem_only_if_it_stays_without_owners(here, monkeypatch):
    monkeypatch.setattr(planner, "_STABLE_SECONDS", 3600.0)
    monkeypatch.setattr(planner, "_STABLE_SECONDS_MAX", 3600.0)
    monkeypatch.setattr(work, "PLANNING_SECONDS", 3600.0)
    viewer = Viewer.of(here)
    here.shards("mail", count=4).on_assigned(lambda shard: shard.stopping.wait())
    report = until(lambda: (found := viewer.get("report.json")).get("shards") and found.get("elections") and found)
    assert report["shards"][0]["unowned"] == 4
    for changes, is_problem in ({}, 0), ({"elections": [], "election_count": 0}, 0), ({"elections": []}, 1):
        kinds = [problem.kind for problem in find.find_problems(facts_in(report | changes))]
        assert kinds.count("unserved") == is_problem, changes
    monkeypatch.setattr(work, "PLANNING_SECONDS", 0.0)
    viewer.await_problems(("unserved", "mail"))


def test_a_schedule_that_was_never_served_is_a_problem(tmp_path, monkeypatch):
    monkeypatch.setenv("COORD_SERVE", "0")
    monkeypatch.setattr(serving, "UNSERVED_SECONDS", 0.0)
    monkeypatch.setattr(serving, "_CHECK_SECONDS", 0.1)
    here = coord.from_env(data_dir=tmp_path, options=STEADY)
    try:
        here.schedule("job", YEARLY)(lambda: None)
        Viewer.of(here).await_problems(("unserved", "schedule 'job'"))
    finally:
        here.stop()


def test_the_incremental_listing_equals_the_full_one(here, monkeypatch):
    cache = history_cache.HistoryCache()
    caller = caller_of(here)
    store = CoordinatorStore(caller)

    def compare():
        found = cache.list_jobs(config_source.ConfigSource(caller.config(), store.holders))
        expected = list_jobs(store)
        for job in expected.values():
            del job.attempts[history_cache.ATTEMPTS_MAX :]
        assert found == expected

    def attempt(fails):
        compare()
        if fails:
            raise OSError

    for number in range(60):
        with suppress(OSError):
            here.once("a/b" if number % 7 else "a", key=f"{number // 2}", retry=0)(attempt)(number % 5 < 3)
        compare()
        compare()
    here.config.put("coord/once/a/crashed", {"state": "running", "began": 1.0})
    here.once("a", key="after the crash")(attempt)(False)

    @here.once("parallel", lock_per_key=True)
    def parallel(key):
        if key == "earlier":
            parallel(key="later")
            # The summary's start time comes from the clock here, so two listings would differ.
            job = cache.list_jobs(config_source.ConfigSource(caller.config(), store.holders))["parallel"]
            assert [one.state for one in job.attempts] == ["done", "running"]

    parallel(key="earlier")
    compare()
    decoded, decode = [], history_cache.entry_of
    for module in history_cache, config_source:
        monkeypatch.setattr(module, "entry_of", lambda key, record: decoded.append(key) or decode(key, record))
    compare()
    assert len(decoded) < 10, "the history of an unchanged job is not decoded again"


def test_a_mounted_dashboard_shows_the_group_of_each_in_memory_block(tmp_path):
    here = coord.open(data_dir=tmp_path / "data", lazy=True)
    viewer, calls = Viewer.of(here), declare_failing_once(here, "job")
    for _ in range(2):
        calls.clear()
        with coord.testing.in_memory(here):
            until(lambda: (jobs := viewer.get("jobs.json"))["jobs"] == [] and not jobs["problem"])
            assert "the disk is full" in until(lambda: viewer.act("run", "job").json()["message"])
            viewer.await_state("job", "failing")
    assert not (tmp_path / "data").exists()
