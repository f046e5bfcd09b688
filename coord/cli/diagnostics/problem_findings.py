"""Presents the group's problems as findings of `coord doctor`."""

from collections.abc import Iterator, Mapping
from typing import Any

from coord._reporting.member_problems import tolerance_text
from coord._reporting.problem_fields import problems_in, unchecked_line
from coord._reporting.problem_kinds import CRITICAL, MEMBER_KINDS, NOTICE
from coord.cli.diagnostics.checks import ERROR, PASSED, SKIPPED, WARNING, Finding

#: Seconds to wait for the jobs to be read.
PROBLEM_SECONDS = 10.0
_WHY = "`coord status`, the status page and the admin page list the same problems."
_WHY_COVERAGE = "A problem in these parts would not be listed."
#: A member that has restarted often may be healthy now, as after several quick deployments.
_FAILING_KINDS = set(MEMBER_KINDS) - {"member unstable"}
#: These kinds are unchecked only if the members, the store or the jobs could not be read. Other gaps do not cause a
#: warning, because some backends can never check everything.
_EXPECTED_KINDS = {"link", "writes", "paused"}


def problem_findings(status: Mapping[str, Any]) -> Iterator[Finding]:
    """Yield a finding for each problem. A problem of the application's own work is only a warning."""
    problems = problems_in(status)
    for problem in problems:
        has_failed = problem.severity == CRITICAL or (problem.kind in _FAILING_KINDS and problem.severity != NOTICE)
        found = str(problem._replace(remedy=""))
        yield Finding("health", ERROR if has_failed else WARNING, found, _WHY, problem.remedy)
    line = unchecked_line(status)
    if not problems:
        tolerance = status.get("failure_tolerance")
        found = "no problems in the parts that were checked" if line else "no problems"
        yield Finding("health", PASSED, found + (f". {tolerance_text(tolerance)}" if tolerance else ""), _WHY)
    if any(_EXPECTED_KINDS.intersection(row["kinds"]) for row in status.get("unchecked", ())):
        yield incomplete(line)
    elif line:
        yield Finding("coverage", SKIPPED, line, _WHY_COVERAGE)


def incomplete(found: str) -> Finding:
    """Return the warning that a part of the group could not be read."""
    fix = "Fix any other problem, and retry. If this lasts, check the network, the permissions and the releases."
    return Finding("coverage", WARNING, found, _WHY_COVERAGE, fix)
