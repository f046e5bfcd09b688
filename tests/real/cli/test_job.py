"""`coord job` and `coord lock release --keep-session`, against a `coord.open` worker."""

import queue
import threading
from functools import partial

import pytest
from prometheus_client import CollectorRegistry

import coord
from cli.harness import Process, error_line, output, parsed, run
from coord._backends.control import held_locks, operations
from coord._features.calls.local_view import LocalView
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until

LEAP_DAY = "0 2 29 2 *"


@pytest.fixture
def address():
    return next(free_addresses())


@pytest.fixture
def registry():
    return CollectorRegistry()


@pytest.fixture
def here(workdir, address, registry):
    with coord.open(
        "a", bind=address, peers={"a": address}, data_dir=workdir, registry=registry, mode="thread"
    ) as worker:
        yield worker


@pytest.fixture(params=["--data-dir", "--endpoints"])
def at(request, here, workdir, address):
    return request.param, address if request.param == "--endpoints" else str(workdir)


def declare(here, function, when=LEAP_DAY, **options):
    here.schedule("reports/nightly", when, **options)(function)
    until(lambda: here.config.keys("coord/schedule/") and here.config.keys("coord/serving/"))


def test_run_reports_a_failure_and_show_keeps_it_after_a_success(here, at):
    divisors = [1, 1, 1, 0]
    declare(here, lambda: 1 / divisors.pop(), tz="Asia/Tokyo")
    command = "job", "run", "reports/nightly", *at
    failed = run(*command)
    assert failed.returncode == 1 and "1 / divisors.pop()" in failed.stdout
    assert output("job", "ls", *at).splitlines()[1].split()[:3] == ["reports/nightly", "failing", "failed"]
    assert "attempt 2: succeeded" in output(*command)
    assert "--again" in output(*command)
    assert parsed(*command, "--again")["attempt"]["worker"] == here.name
    assert parsed(*command, "--due", "2020-02-29 02:00")["key"] == "2020-02-28T17:00:00+00:00"
    assert "previous due time is 2020-02-29" in error_line(2, *command, "--due", "2020-03-01")
    assert "ZeroDivisionError" in output("job", "show", "reports/nightly", *at) and not divisors


def test_a_pause_applies_to_the_library_and_the_command_and_is_reported(here, at, registry):
    job = here.once("report", key="monday")(lambda: None)
    job()
    paused = run("job", "pause", "report", "--for", "1h30m", "--reason", "mail\x1b outage", *at)
    assert (paused.returncode, paused.stderr) == (0, "")
    assert job.run(key="tuesday").outcome == "paused"
    assert run("once", "run", "report", "tuesday", *at, "--", "false").returncode == 0
    pause = parsed("job", "show", "report", *at)["pause"]
    assert round(pause["until"] - pause["since"]) == 5400 and "@" in pause["by"]
    assert "\x1b" not in output("job", "show", "report", *at)
    labels = {"group": "coord", "node": "a", "name": "report"}
    until(metric := partial(registry.get_sample_value, "coord_job_paused_seconds", labels))
    assert [parsed("job", "resume", "report", *at)["resumed"] for _ in range(2)] == [True, False]
    assert f"resumed:   by {pause['by']}" in output("job", "show", "report", *at)
    assert job.run(key="tuesday").outcome == "ran"
    until(lambda: metric() is None)


def test_cancel_ends_one_run_and_the_schedule_continues(here, at):
    holds, release = queue.SimpleQueue(), threading.Event()
    declare(here, lambda hold: (holds.put(hold), release.wait(3 * MAX_WAIT)), 1)
    try:
        here.config.watch("coord/serving/", callback=lambda event: release.wait(3 * MAX_WAIT))  # blocks all callbacks
        with here.lock("other"):
            first = holds.get(timeout=MAX_WAIT)
            key = parsed("job", "cancel", "reports/nightly", *at)["key"]
            assert holds.get(timeout=MAX_WAIT).held() and first.lost.is_set()
        attempt = parsed("job", "show", "reports/nightly", *at)["attempts"][-1]
        assert (attempt["key"], attempt["error"][:12]) == (key, "cancelled by")
    finally:
        release.set()


def test_remove_deletes_only_a_job_that_no_worker_declares(here, at, address):
    here.once("reports/nightly/part", key="k")(lambda: None)()
    before = here.config.keys()
    with coord.connect([address]) as worker:
        declare(worker, lambda: None)
        for command in ("run", "pause"):
            output("job", command, "reports/nightly", *at)
        assert "still declare it" in error_line(1, "job", "remove", "reports/nightly", *at)
    until(lambda: not here.config.keys("coord/serving/"))
    assert "no live worker" in run("job", "run", "reports/nightly", "--timeout", "0", *at).stderr
    output("job", "remove", "reports/nightly", *at)
    assert here.config.keys() == before


@pytest.mark.parametrize("is_older", [False, True])
def test_attempts_are_listed_in_the_order_of_their_revisions(here, workdir, monkeypatch, is_older):
    if is_older:
        monkeypatch.delitem(operations.OPERATIONS, "entries")
    for key, state, began in ("z", "done", 2e9), ("a", "failed", 1e9):
        here.config[f"coord/once/report/{key}"] = {"state": state, "began": began, "explicit": True}
    job = parsed("job", "show", "report", "-d", str(workdir))
    assert (job["state"], [attempt["key"] for attempt in job["attempts"]]) == ("failing", ["a", "z"])


def test_bad_input_and_a_stopped_member(here, workdir):
    at = "-d", str(workdir)
    declare(here, lambda: None)
    for command in ("show", "pause", "resume", "run", "cancel", "remove"):
        assert "Similar names: reports/nightly" in error_line(1, "job", command, "report/nighly", *at)
    assert "not running" in error_line(1, "job", "cancel", "reports/nightly", *at)
    for flags in (("--for", "2x"), ("--for", "0"), ("--reason", "x" * 300)):
        assert run("job", "pause", "reports/nightly", *flags, *at).returncode == 2
    here.stop()
    assert "scheduled" in run("job", "ls", *at).stdout


def test_keep_session_ends_only_one_lock(here, at):
    with here.lock("other"):
        hold = here.lock("l").acquire()
        assert "revoked" in output("lock", "release", "l", "--keep-session", *at)
        assert here.lock("l").acquire(timeout=MAX_WAIT) and hold.lost.is_set()


def test_keep_session_kills_the_program_of_lock_run_and_honours_its_lease(here, workdir, monkeypatch):
    at = ("--control", f"ipc://{workdir}/control.sock")  # so that the member holds the lock
    expired = threading.Event()
    monkeypatch.setattr(held_locks._CommandHold, "_wait_for_lease_expiry", lambda hold: expired.set())
    command = Process("lock", "run", "l", *at, "--", "sh", "-c", f"touch {workdir}/started; exec sleep 600")
    try:
        until((workdir / "started").exists)
        output("lock", "release", "l", "--keep-session", *at)
        assert command.wait() > 128 and "revoked" in command.errors and expired.wait(MAX_WAIT)
    finally:
        command.end()


def test_a_single_attempt_waits_for_a_quorum_that_returns(here, workdir, monkeypatch):
    monkeypatch.setattr(LocalView, "lacks_majority", lambda view: True)
    here.lock("started").acquire().release()
    output("lock", "run", "l", "--no-wait", "-d", str(workdir), "--", "true")
