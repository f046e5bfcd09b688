"""Writes and reads the problems in the JSON of the status report and of `coord status`."""

from collections.abc import Mapping
from typing import Any

from coord._reporting.facts import Facts
from coord._reporting.problem_kinds import LISTED_MAX, Problem, Subject
from coord._reporting.problems import find_problems, find_unchecked

_PROBLEM_FIELDS = "kind", "name", "text", "remedy", "severity", "scope"
_STATUS_LISTS = "problems", "unchecked", "elections", "failures"
_STATUS_COUNTS = "problem_count", "election_count"


def problem_fields(facts: Facts) -> dict[str, Any]:
    """Return the fields `problems`, `problem_count` and `unchecked` of a report."""
    problems = find_problems(facts)
    return {
        "problems": [{field: getattr(one, field) for field in _PROBLEM_FIELDS} for one in problems[:LISTED_MAX]],
        "problem_count": len(problems),
        "unchecked": [{"kinds": list(one.kinds), "what": one.what} for one in find_unchecked(facts)],
    }


def with_problems_of(report: Mapping[str, Any], facts: Facts) -> dict[str, Any]:
    """Return `report` with the problems of `facts` before its own. If it has a list `unchecked`, that list stays."""
    added = problem_fields(facts)
    return {
        **report,
        "problems": [*added["problems"], *report.get("problems", ())][:LISTED_MAX],
        "problem_count": added["problem_count"] + report.get("problem_count", 0),
        "unchecked": report.get("unchecked", added["unchecked"]),
    }


def problems_in(report: Mapping[str, Any]) -> list[Problem]:
    """Return the problems that a report lists."""
    return [
        Problem(row["kind"], Subject("unknown", row["name"]), row["text"], row["remedy"], row["severity"], row["scope"])
        for row in report.get("problems", ())
    ]


def unchecked_line(report: Mapping[str, Any]) -> str:
    """Return one line that names everything that a report has not checked, or ""."""
    topics = ", ".join(row["what"] for row in report.get("unchecked", ()))
    return topics and f"not checked: {topics}"


def status_fields(report: Mapping[str, Any]) -> dict[str, Any]:
    """Return the part of a report that `coord status` shows."""
    fields = {field: report.get(field, []) for field in _STATUS_LISTS}
    fields |= {field: report.get(field, 0) for field in _STATUS_COUNTS}
    if "health" in report:
        assessment = report["health"]["assessment"] or {}
        fields["failure_tolerance"] = assessment.get("tolerance")
        fields["conditions"] = assessment.get("conditions", {})
    return fields
