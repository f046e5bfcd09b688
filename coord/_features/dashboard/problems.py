"""Finds the problems of a group, for the dashboard and `coord status`."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from coord._consensus.wire.shard_layout import PLANNER
from coord._features.dashboard.job_rows import last_error, state_of
from coord._features.jobs.listing import LATE_SECONDS, JobStatus
from coord._features.jobs.records import PAUSED, RUNNING

#: Waiting for a lock becomes a problem after this many seconds.
LONG_WAIT_SECONDS = 60.0
#: A shard set's planner gets this many seconds to assign the items. It first waits up to 30 s for more workers.
PLANNING_SECONDS = 45.0
_LISTED_MAX = 50
#: Worst first.
_KINDS = "unreachable", "quorum", "moved", "stale", "delayed", "failing", "unserved", "overdue", "lock wait", PAUSED


class Problem(NamedTuple):
    kind: str
    name: str
    #: One or more sentences, which do not repeat the kind or the name.
    text: str


def find_problems(
    report: Mapping[str, Any], jobs: Mapping[str, JobStatus], unserved: Iterable[str] = (), outdated: str = ""
) -> dict[str, Any]:
    """Return the fields `problems` and `problem_count` for a report.

    report: the status report, which may lack any field except `group`.
    unserved: descriptions of the work that this process declares and that no process serves.
    outdated: the reason why `jobs` is outdated or incomplete, or "".
    """
    found = [*_of_group(report, outdated), *filter(None, (_of_job(name, job) for name, job in jobs.items()))]
    found += [_of_failure(failure) for failure in report.get("failures", ()) if failure["failing"]]
    # A schedule that has never been served is not stored in the group.
    listed = {repr(problem.name) for problem in found}
    found += [
        Problem("unserved", work, "No process serves it. The workers' logs give the reason.")
        for work in unserved
        if work.partition(" ")[2] not in listed
    ]
    found.sort(key=lambda problem: _KINDS.index(problem.kind))
    return {"problems": [problem._asdict() for problem in found[:_LISTED_MAX]], "problem_count": len(found)}


def status_fields(report: Mapping[str, Any]) -> dict[str, Any]:
    """Return the part of a report that `coord status` shows on every backend."""
    lists = {field: report.get(field, []) for field in ("problems", "elections", "failures")}
    return lists | {field: report.get(field, 0) for field in ("problem_count", "election_count")}


def grant_delay_text(seconds: float) -> str:
    return (
        f"No lock is granted and no job starts for up to {math.ceil(seconds)} s more. The group is new, restored or "
        "restarted, and waits until any earlier lock holder has timed out. No action is needed."
    )


def _of_group(report: Mapping[str, Any], outdated: str) -> Iterator[Problem]:
    if report.get("problem"):
        yield Problem("unreachable", report["group"], report["problem"])
    elif not report.get("quorum_ok", True):
        yield Problem("quorum", report["group"], "The group has no quorum, so no job starts and no lock is granted.")
    elif outdated:
        yield Problem("stale", report["group"], f"This list may be incomplete. {outdated}")
    if to := report.get("moved_to"):
        text = f"The group is moving or has moved to {to}, so no job starts here. Give every process that address."
        yield Problem("moved", report["group"], text)
    # A delay that has run out is reported as one nanosecond until a running process ends it.
    if (delay := report.get("grants_delayed_s", 0.0)) > 0.001:
        yield Problem("delayed", report["group"], grant_delay_text(delay))
    for shards in report.get("shards", ()):
        if shards["unowned"] and not _is_being_planned(shards, report):
            yield Problem("unserved", shards["name"], f"{shards['unowned']} of {shards['items']} shards have no owner.")
    # The report lists neither elections nor shards as locks. Their waiters are standbys.
    for lock in report.get("locks", ()):
        waiter = max(lock["queue"], key=lambda waiter: waiter["waited"], default=None)
        if waiter is not None and waiter["waited"] >= LONG_WAIT_SECONDS:
            holders = ", ".join(holder["owner"] for holder in lock["holders"][:3]) or "a lock-delay"
            others = f" The queue has {lock['queue_count']} waiters." if lock["queue_count"] > 1 else ""
            text = f"{waiter['owner']} has waited {duration_text(waiter['waited'])} for {holders}.{others}"
            yield Problem("lock wait", lock["name"], text)


def _is_being_planned(shards: Mapping[str, Any], report: Mapping[str, Any]) -> bool:
    """Return whether the shard set has workers, and its planner is about to be elected or was elected recently."""
    if not shards["owner_count"]:
        return False
    elections = report["elections"]
    planner = next((one for one in elections if one["name"] == PLANNER + shards["name"]), None)
    if planner is None:
        return bool(len(elections) == report.get("election_count"))  # a shortened list may omit the planner
    return all(hold["held"] < PLANNING_SECONDS for hold in planner["holders"])


def _of_failure(failure: Mapping[str, Any]) -> Problem:
    if failure["kind"] == "shard":
        name = f"shards '{failure['name']}'"
        what = f"Its function failed, most recently for item {failure['item']}"
    else:
        name = f"election '{failure['name']}'"
        count = failure["failures"]
        what = f"Its hook failed {count} times, most recently" if count > 1 else "Its hook failed"
    return Problem("failing", name, f"{what} in {failure['by']}: {failure['error']}")


def _of_job(name: str, job: JobStatus) -> Problem | None:
    state, run = state_of(job), job.summary
    overdue = job.schedule.overdue if job.schedule else 0.0
    if state == PAUSED and job.pause is not None:
        return Problem(
            PAUSED, name, f"Paused by {job.pause.by}" + (f": {job.pause.reason}" if job.pause.reason else ".")
        )
    # A job still counts as failing during its retry.
    if run is not None and (state == "failing" or (state == RUNNING and run.failures)):
        count = f"The last {run.failures} attempts failed" if run.failures > 1 else "The last attempt failed"
        workers = "No live worker serves it. " if job.schedule and not job.workers else ""
        return Problem("failing", name, f"{workers}{count}: {last_error(job) or 'its record has expired'}")
    if state == "unserved":
        return Problem(state, name, "No live worker serves it. Start a worker, or use `coord job remove`.")
    if overdue > LATE_SECONDS:
        cause = f" Its run in {run.by} has not ended." if run and state == RUNNING else ""
        return Problem("overdue", name, f"It is {duration_text(overdue)} late.{cause}")
    return None


def duration_text(seconds: float) -> str:
    for unit, length in ("d", 86_400), ("h", 3600), ("min", 60):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} s"
