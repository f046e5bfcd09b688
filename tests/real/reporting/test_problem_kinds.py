"""Causes each kind of problem on each backend. The problem must be listed, or declared as not checked.

A new kind needs a row in `ROWS`, and an entry in `IMPOSSIBLE` for the backends on which it cannot occur.
"""

import itertools
import json
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

import pytest

import coord
from coord._reporting.problem_kinds import KINDS, MEMBER_KINDS
from real.dashboard.viewer import patient_actions  # noqa: F401
from real.reporting import causes
from real.reporting.sites import BACKENDS, EMBEDDED, ETCD, POSTGRESQL, set_thresholds
from support.waiting import LONG_WAIT, until

#: The sources of problems: `health().report()`, which the dashboard shows, and `coord status`.
REPORT = "report"
STATUS = "status"
ON_ETCD = (ETCD, REPORT), (ETCD, STATUS)


class Row(NamedTuple):
    kind: str
    cause: Callable[..., causes.Caused]
    backends: tuple[str, ...] = BACKENDS
    #: The (backend, source) pairs that must declare the kind as not checked. All others must list the problem.
    unchecked: tuple[tuple[str, str], ...] = ()
    #: A command cannot detect a problem that affects only another process.
    sources: tuple[str, ...] = (REPORT, STATUS)
    slow_on: tuple[str, ...] = ()


ROWS = (
    Row("unreachable", causes.lost_connection, sources=(REPORT,)),
    Row("quorum", causes.partitioned_member, (EMBEDDED,)),
    Row("refused", causes.lost_data_directory, (EMBEDDED,)),
    Row("disk", causes.full_disk, (EMBEDDED,)),
    Row("member down", causes.stopped_member, (EMBEDDED,)),
    Row("member behind", causes.dropped_large_frames, (EMBEDDED,)),
    Row("member unstable", causes.restarting_member, (EMBEDDED,), slow_on=BACKENDS),
    Row("link", causes.disconnected_followers, (EMBEDDED,), slow_on=BACKENDS),
    Row("clock", causes.wrong_clock, (EMBEDDED,)),
    Row("unknown", causes.leader_without_assessments, (EMBEDDED,)),
    Row("writes", causes.full_quota, (EMBEDDED, POSTGRESQL)),
    Row("writes", causes.full_database, (POSTGRESQL, ETCD)),
    Row("moved", causes.unfinished_move, (EMBEDDED,)),
    Row("stale", causes.unreadable_jobs, sources=(REPORT,)),
    Row("stale", causes.partitioned_member, (EMBEDDED,), slow_on=BACKENDS),
    Row("delayed", causes.new_elastic_group, (EMBEDDED,)),
    Row("delayed", causes.restarted_database, (POSTGRESQL,)),
    Row("blocked loop", causes.blocked_event_loop, slow_on=(POSTGRESQL, ETCD)),
    Row("failing", causes.failed_job),
    Row("failing", causes.failed_hook, slow_on=BACKENDS),
    Row("failing", causes.failed_shard, slow_on=BACKENDS),
    Row("unserved", causes.abandoned_schedule, slow_on=BACKENDS),
    Row("unserved", causes.abandoned_shards, unchecked=ON_ETCD),
    Row("no candidate", causes.abandoned_election, unchecked=ON_ETCD),
    Row("no candidate", causes.fast_rollout, (POSTGRESQL,)),
    Row("overdue", causes.hung_run),
    Row("overdue", causes.hung_item, slow_on=(EMBEDDED, POSTGRESQL)),
    Row("lock wait", causes.waiting_caller),
    Row("lock wait", causes.timed_out_callers, unchecked=ON_ETCD),
    Row("mixed candidates", causes.two_services),
    Row("failed keys", causes.failed_key),
    Row("paused", causes.paused_job),
)
IMPOSSIBLE = {
    # These groups have no members. An outage of their server is `unreachable`.
    *itertools.product((*MEMBER_KINDS, "clock"), (POSTGRESQL, ETCD)),
    # `coord move` closes only a group with members.
    ("moved", POSTGRESQL),
    ("moved", ETCD),
    # etcd has no grant delay for a whole group.
    ("delayed", ETCD),
}
CASES = [
    pytest.param(
        row,
        backend,
        id=f"{row.kind}-{row.cause.__name__}-{backend}",
        marks=[pytest.mark.slow] if backend in row.slow_on else [],
    )
    for row in ROWS
    for backend in row.backends
]


def test_each_kind_has_a_row_for_each_backend():
    covered = {(row.kind, backend) for row in ROWS for backend in row.backends}
    assert covered == set(itertools.product(KINDS, BACKENDS)) - IMPOSSIBLE


@pytest.mark.parametrize("backend", BACKENDS)
def test_processes_that_wait_for_each_other_are_advised_a_fixed_order(backend, site, monkeypatch):
    set_thresholds(monkeypatch, LONG_WAIT_SECONDS=0.0)
    web = site.join("web")
    worker = site.join("worker")
    for here, name in (web, "x"), (worker, "y"), (web, "y"), (worker, "x"):
        site.request_lock(here, name)

    def remedies(report):
        found = [one["remedy"] for one in report.get("problems", ()) if one["kind"] == "lock wait"]
        return [remedy.partition(".")[0] for remedy in found]

    expected = ["web and worker wait for each other's locks: 'x' and 'y'"] * 2
    until(lambda: remedies(site.status()) == expected, "the remedy of `coord status`")
    until(lambda: remedies(json.loads(web.health().report())) == expected, "the remedy of the dashboard")


@pytest.mark.parametrize(("row", "backend"), CASES)
def test_the_problem_is_listed_or_declared_as_not_checked(row, backend, site, monkeypatch):
    caused = row.cause(site, monkeypatch)

    def eventually(read, accepts):
        seen = []

        def check():
            with suppress(coord.CoordError):
                caused.sustain()
            seen[:] = [read()]
            return accepts(seen[0])

        try:
            until(check, accepts.__name__, LONG_WAIT, interval=0.1)
        except AssertionError as error:
            raise AssertionError(f"{error}. The last output was {seen}") from error
        return seen[0]

    def lists_problem(report):
        return any((one["kind"], one["name"]) == (row.kind, caused.name) for one in report.get("problems", ()))

    def declares_kind(report):
        # A report that timed out has a problem, and does not show what the backend can check.
        return report.get("problems") == [] and any(row.kind in one["kinds"] for one in report["unchecked"])

    def prints_problem(text):
        return f"\n{row.kind}: {caused.name}: " in f"\n{text}"

    def prints_unchecked(text):
        line = "not checked: " + ", ".join(one["what"] for one in report["unchecked"])
        return " ".join(text.split()).count(line) == 1  # `doctor` wraps its lines at the terminal's width

    readers = {REPORT: lambda: json.loads(caused.observer.health().report()), STATUS: site.status}
    for source in row.sources:
        is_checked = (backend, source) not in row.unchecked
        report = eventually(readers[source], lists_problem if is_checked else declares_kind)
        if backend == ETCD:
            assert "coord job cancel" not in json.dumps(report["problems"]), "etcd refuses this remedy"
        if source == STATUS:
            eventually(lambda: site.run("status").stdout, prints_problem if is_checked else prints_unchecked)
            if not is_checked:
                eventually(lambda: site.run("doctor").stdout, prints_unchecked)
