"""`coord status` prints the dashboard's problems first, on every backend."""

# ruff: noqa: F811

import re
import time

import pytest

import coord
from coord._consensus.machine.gate import Gate
from real.contrib.fixtures import directory  # noqa: F401
from real.dashboard.viewer import Viewer, declare_failing_once, patient_actions  # noqa: F401
from support.command_line import output, parsed
from support.etcd_fixtures import shared_etcd  # noqa: F401
from support.node_group import STEADY
from support.postgres_fixtures import postgres, postgres_template, url  # noqa: F401
from support.waiting import MAX_WAIT, until


def lines_from(start, *flags):
    """Return a status that begins with `start`. On a busy machine, "unreachable" or "stale" may come first."""
    return until(lambda: (text := output("status", *flags)).startswith(start) and text.splitlines(), start)


@pytest.mark.parametrize("backend", ["members", "etcd", "postgresql"])
def test_the_problems_come_first(request, directory, backend):
    if backend == "members":
        flags, here = ("-d", str(directory)), coord.open(data_dir=directory, options=STEADY)
    else:
        address = (
            request.getfixturevalue("shared_etcd").address if backend == "etcd" else request.getfixturevalue("url")
        )
        flags = "--endpoints", address, "--group", "shop"
        here = coord.connect(address, group="shop", options=STEADY, timeout=MAX_WAIT)
    with here:
        until(lambda: output("status", *flags).startswith("group "), "a status without problems")
        declare_failing_once(here, "bills")
        report = Viewer.of(here).await_problems(("failing", "bills"))
        assert report["backend"] == backend
        until(lambda: parsed("status", *flags)["problems"] == report["problems"], "the dashboard's problems")
        first, empty, group, *_ = lines_from("failing: ", *flags)
        check_elections(here, flags)
    assert (re.sub(r"--due=[\d:T+-]+", "--due=TIME", first), empty) == (
        "failing: bills: The last attempt failed: OSError('the disk is full'). The run will not be retried, because "
        "no attempt is left. `coord job run bills --due=TIME` runs it. `coord job show` has the details.",
        "",
    )
    assert group.startswith("group ")


def check_elections(here, flags):
    def shows(pattern, *command):
        until(lambda: re.search(pattern, output(*command, *flags), re.MULTILINE), pattern)

    here.on_leader(lambda leadership: 1 / 0)
    here.shards("mail", count=1).on_assigned(lambda shard: 1 / 0)
    for _ in range(2):
        here.election("beat").volunteer()
    name = re.escape(here.name)
    shows(r"^failing: election 'leader': .*ZeroDivisionError", "status")
    shows(rf"^leader +none +{name} \(retry delay\) +\d+ s ago in {name}: ZeroDivisionError", "status")
    shows(rf"^beat +{name} +{name} +-", "status")
    shows(r"^failing: shards 'mail': .* item 0 .*ZeroDivisionError", "status")
    if "-d" in flags:
        with coord.open(data_dir=flags[1], options=STEADY, process="standby") as standby:
            standby.election("beat").volunteer()
            shows(r"^standby .* candidate in election 'beat'", "session", "ls")
            shows(rf"^{name} .* leads election 'beat'", "session", "ls")


def test_the_job_list_shows_a_pending_retry(directory):
    with coord.open(data_dir=directory, options=STEADY) as here:
        here.schedule("sync", "0 0 1 1 *", immediately=True, retry=600)(lambda: 1 / 0)
        Viewer.of(here).await_state("sync", "failing")
        header, row = output("job", "ls", "-d", str(directory)).splitlines()
    assert header.split()[-2:] == ["WORKERS", "RETRY"]
    assert re.search(r" in \d+ s$", row.rstrip())


def test_no_retry_is_announced_after_the_last_attempt(directory):
    with coord.open(data_dir=directory, options=STEADY) as here:
        here.schedule("sync", "0 0 1 1 *", immediately=True, retry=600, attempts=1)(lambda: 1 / 0)
        assert Viewer.of(here).await_state("sync", "failing")["retry_at"] is None
        assert "RETRY" not in output("job", "ls", "-d", str(directory))
        assert "retry:     no attempt is left" in output("job", "show", "sync", "-d", str(directory))


def test_a_grant_delay_replaces_the_jobs_that_it_makes_late(directory, monkeypatch):
    with coord.open(data_dir=directory, options=STEADY, mode="thread") as here:
        now = time.time()
        here.config["coord/schedule/late/x"] = {"when": 60, "tz": "UTC", "next": now - 100, "renewed": now}
        here.config["coord/serving/worker"] = ["late/x"]
        Viewer.of(here).await_problems(("overdue", "late"))
        monkeypatch.setattr(Gate, "remaining", lambda self, now: 41_500_000_000)
        Viewer.of(here).await_problems(("delayed", "coord"))
        first = lines_from("delayed: ", "-d", str(directory))[0]
    assert first.startswith("delayed: coord: No lock is granted and no job starts for up to 42 s more.")
