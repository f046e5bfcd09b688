"""`coord job` and `coord lock release --keep-session`, in cases that need a local member."""

import threading

import pytest

import coord
from coord._backends.control import held_locks
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.local_view import LocalView
from support.command_line import Process, error_line, output, parsed, run
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until

LEAP_DAY = "0 2 29 2 *"


@pytest.fixture
def address():
    return next(free_addresses())


@pytest.fixture
def here(workdir, address):
    with coord.open("a", bind=address, peers={"a": address}, data_dir=workdir, registry=None, mode="thread") as worker:
        yield worker


def declare(here, function):
    here.schedule("reports/nightly", LEAP_DAY)(function)
    until(lambda: here.config.keys("coord/schedule/") and here.config.keys("coord/serving/"))


def test_attempts_are_listed_in_the_order_of_their_revisions(here, workdir):
    for key, state, began in ("z", "done", 2e9), ("a", "failed", 1e9):
        here.config[f"coord/once/report/{key}"] = {"state": state, "began": began, "explicit": True}
    job = parsed("job", "show", "report", "-d", str(workdir))
    assert (job["state"], [attempt["key"] for attempt in job["attempts"]]) == ("failing", ["a", "z"])


def fill_records(here, count):
    with here.config.transaction() as change:
        for number in range(count):
            change.put(f"coord/once/charge/{number:03}", {"state": "done", "began": 1e9, "explicit": True})


def test_remove_deletes_in_batches(here, workdir):
    fill_records(here, 120)
    with here.config.watch("coord/once/charge/", initial=False, conflate=False, timeout=MAX_WAIT) as watch:
        output("job", "remove", "charge", "-d", str(workdir))
        assert len({next(watch).revision for _ in range(120)}) == 3
    assert not here.config.keys("coord/once/charge/")


def test_remove_skips_an_expired_record_and_stops_at_one_that_a_run_has_written(here, workdir, monkeypatch):
    fill_records(here, 120)
    delete_together = CoordinatorStore.delete_together

    def interfere(store, revisions):
        if "coord/once/charge/000" in revisions:
            del here.config["coord/once/charge/007"]
            here.config["coord/once/charge/110"] = {"state": "running", "began": 2e9, "explicit": True}
        delete_together(store, revisions)

    monkeypatch.setattr(CoordinatorStore, "delete_together", interfere)
    assert "charge/110 has just changed" in error_line(1, "job", "remove", "charge", "-d", str(workdir))
    assert here.config.keys("coord/once/charge/") == [f"coord/once/charge/{number}" for number in range(110, 120)]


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
