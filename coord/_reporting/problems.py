"""Turns the facts about a group into its list of problems. No I/O and no clocks."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from coord._reporting.job_status import JobStatus
from coord._reporting.member_problems import member_problems
from coord._reporting.problem_kinds import CRITICAL, HOST, KINDS, NOTICE, PROCESS, WARNING, Problem
from coord._reporting.work_problems import work_problems

#: A report or a log has at most this many problems.
LISTED_MAX = 50
_STATUS_LISTS = "problems", "elections", "failures"
_STATUS_COUNTS = "problem_count", "election_count"


def find_problems(
    report: Mapping[str, Any], jobs: Mapping[str, JobStatus], unserved: Iterable[str] = (), outdated: str = ""
) -> list[Problem]:
    """Return all problems, worst first.

    report: the status report, which may lack any field except `group`.
    unserved: descriptions of the work that this process declares and that no process serves.
    outdated: why the report or `jobs` may be out of date.
    """
    found = [*_of_group(report, outdated), *work_problems(report, jobs, unserved)]
    if why_outdated(report):  # the other hosts may be running every schedule and election
        found = [problem for problem in found if problem.kind not in ("overdue", "no candidate")]
    return sorted(found, key=lambda problem: (problem.severity != CRITICAL, KINDS.index(problem.kind)))


def why_outdated(report: Mapping[str, Any]) -> str:
    """Return why the member that made the report may not have the group's current state, or ""."""
    facts = report.get("health")
    if not (facts["leader"] if facts else report.get("quorum_ok", True)):
        return "This host has no contact with a leader."
    return "This host is behind its leader." if facts and facts["is_outdated"] else ""


def problem_fields(problems: Sequence[Problem]) -> dict[str, Any]:
    """Return the fields `problems` and `problem_count` of a report."""
    return {"problems": [problem._asdict() for problem in problems[:LISTED_MAX]], "problem_count": len(problems)}


def problems_in(report: Mapping[str, Any]) -> list[Problem]:
    """Return the problems that a report lists. Those of 0.5.0 have only a kind, a name and a text."""
    problems = []
    for row in report.get("problems", ()):
        defaults = {"remedy": "", "severity": CRITICAL if row["kind"] in ("unreachable", "quorum") else WARNING}
        problems.append(Problem(**defaults | {field: row[field] for field in Problem._fields if field in row}))
    return problems


def status_fields(report: Mapping[str, Any]) -> dict[str, Any]:
    """Return the part of a report that `coord status` shows."""
    fields = {field: report.get(field, []) for field in _STATUS_LISTS}
    fields |= {field: report.get(field, 0) for field in _STATUS_COUNTS}
    if "health" in report:
        assessment = report["health"]["assessment"] or {}
        fields["failure_tolerance"] = assessment.get("tolerance")
        fields["conditions"] = assessment.get("conditions", {})
    return fields


def grant_delay(group: str, seconds: float) -> Problem:
    text = (
        f"No lock is granted and no job starts for up to {math.ceil(seconds)} s more. The group is new, restored or "
        "restarted, and waits until any earlier lock holder has timed out."
    )
    return Problem("delayed", group, text, "No action is needed.", NOTICE)


def _of_group(report: Mapping[str, Any], outdated: str) -> Iterator[Problem]:
    group = report["group"]
    if report.get("problem"):
        remedy = "Check this process's log, and run `coord doctor`."
        yield Problem("unreachable", group, report["problem"], remedy, CRITICAL, PROCESS)
    else:
        yield from _of_members(group, report)
        if outdated:
            text = f"{outdated} This list may be incomplete, and the other data is this host's old view."
            yield Problem("stale", group, text, "Retry, or check another host.", WARNING, HOST)
    if to := report.get("moved_to"):
        text = f"The group is moving or has moved to {to}, so no job starts here."
        yield Problem("moved", group, text, "Give every process that address.", CRITICAL)
    # A delay that has run out is reported as one nanosecond until a running process ends it.
    if (delay := report.get("grants_delayed_s", 0.0)) > 0.001:
        yield grant_delay(group, delay)


def _of_members(group: str, report: Mapping[str, Any]) -> Iterator[Problem]:
    if "health" in report:
        yield from member_problems(group, report["health"])
    elif not report.get("quorum_ok", True):
        text = f"Member {report['node']!r} has no known leader."
        yield Problem("quorum", group, text, "Run `coord status` on each host.", CRITICAL, HOST)
    elif len(report.get("members", ())) > 1:
        text = f"Member {report['node']!r} runs coord 0.5.0 or earlier, so the health of the members is unknown here."
        yield Problem("unknown", group, text, "Finish the upgrade.", NOTICE, HOST)
