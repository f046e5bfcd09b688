"""The problems of the application's jobs, elections, shards and locks."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from coord._platform.strings import first_line
from coord._records.job_items import SLOTS, item_of
from coord._records.job_summary import PAUSED, RUNNING
from coord._records.set_summary import SetSummary
from coord._records.shard_layout import PLANNER
from coord._reporting.job_status import LATE_SECONDS, JobStatus, last_error, state_of
from coord._reporting.problem_kinds import NOTICE, PROCESS, Problem

#: Waiting for a lock becomes a problem after this many seconds.
LONG_WAIT_SECONDS = 60.0
#: Callers of a lock count as still timing out for at least this many seconds after the last one did.
_TIMEOUT_SECONDS = 120.0
_TIMEOUTS_MIN = 3
#: A shard set's planner gets this many seconds to assign the items. It first waits up to 30 s for more workers.
PLANNING_SECONDS = 45.0
#: An election may have no candidate for this many seconds, as during a restart.
VACANT_SECONDS = 10.0

_START_WORKERS = "Check that its workers are running, and check their logs."


def work_problems(report: Mapping[str, Any], jobs: Mapping[str, JobStatus], unserved: Iterable[str]) -> list[Problem]:
    """Return the problems in no particular order. See `find_problems` for the arguments."""
    found = [*_of_shards(report), *filter(None, (_of_job(name, job) for name, job in jobs.items()))]
    # The report lists neither elections nor shards as locks. Their waiters are standbys.
    found += filter(None, map(_of_lock, report.get("locks", ())))
    found += [_of_failure(failure) for failure in report.get("failures", ()) if failure["failing"]]
    # A schedule that has never been served is not stored in the group.
    listed = {repr(problem.name) for problem in found}
    found += [
        Problem("unserved", work, "No process serves it.", "The workers' logs give the reason.", scope=PROCESS)
        for work in unserved
        if work.partition(" ")[2] not in listed
    ]
    # The candidates of a failing election leave it during their retry delay.
    explained = {problem.name for problem in found}
    return found + [problem for problem in _of_vacancies(report) if problem.name not in explained]


def _of_vacancies(report: Mapping[str, Any]) -> Iterator[Problem]:
    remedy = f"{_START_WORKERS} If you have removed the election, this problem ends within an hour."
    for election in report.get("vacant_elections", ()):
        if election["vacant"] >= VACANT_SECONDS:
            text = "It has lost all its candidates, so no process does its work."
            yield Problem("no candidate", f"election '{election['name']}'", text, remedy)


def _of_lock(lock: Mapping[str, Any]) -> Problem | None:
    if lock["name"].endswith(SLOTS):
        return None  # waiting for a slot is normal, and a set reports its own delays
    waiter = max(lock["queue"], key=lambda waiter: waiter["waited"], default=None)
    timeouts = lock.get("timeouts")
    holders = ", ".join(holder["owner"] for holder in lock["holders"][:3]) or "a lock-delay"
    if waiter is not None and waiter["waited"] >= LONG_WAIT_SECONDS:
        others = f" The queue has {lock['queue_count']} waiters." if lock["queue_count"] > 1 else ""
        text = f"{waiter['owner']} has waited {duration_text(waiter['waited'])} for {holders}.{others}"
    elif timeouts and _keep_timing_out(timeouts):
        text = f"{timeouts['count']} calls in {duration_text(timeouts['first'])} have timed out waiting for {holders}."
    else:
        return None
    remedy = "If the holder hangs, restart its process or use `coord lock release`."
    return Problem("lock wait", lock["name"], text, remedy)


def _keep_timing_out(timeouts: Mapping[str, float]) -> bool:
    span = timeouts["first"] - timeouts["last"]
    if timeouts["count"] < _TIMEOUTS_MIN or span < LONG_WAIT_SECONDS:
        return False
    # The problem must not clear between two calls of an infrequent caller.
    return timeouts["last"] < max(_TIMEOUT_SECONDS, 2 * span / timeouts["count"])


def _of_shards(report: Mapping[str, Any]) -> Iterator[Problem]:
    for shards in report.get("shards", ()):
        if shards["unowned"] and not _is_being_planned(shards, report):
            text = f"{shards['unowned']} of {shards['items']} shards have no owner."
            yield Problem("unserved", shards["name"], text, _START_WORKERS)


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
    text = f"{what} in {failure['by']}: {failure['error']}"
    return Problem("failing", name, text, "That worker's log has the traceback.")


def _of_job(name: str, job: JobStatus) -> Problem | None:
    state = state_of(job)
    run = job.summary
    overdue = job.schedule.overdue if job.schedule else 0.0
    if state == PAUSED and job.pause is not None:
        text = f"Paused by {job.pause.by}" + (f": {job.pause.reason}" if job.pause.reason else ".")
        return Problem(PAUSED, name, text, "`coord job resume` ends the pause.", NOTICE)
    if job.set is not None and job.set.troubled and state != "unserved":
        return _of_set(job.set, is_served=bool(job.workers))
    # A job still counts as failing during its retry.
    if run is not None and (state == "failing" or (state == RUNNING and run.failures)):
        count = f"The last {run.failures} attempts failed" if run.failures > 1 else "The last attempt failed"
        workers = "No live worker serves it. " if job.schedule and not job.workers else ""
        error = last_error(job) or first_line(run.error)
        text = workers + count + (f": {error}" if error else ".")
        return Problem("failing", name, text, "`coord job show` has the details.")
    if state == "unserved":
        return Problem(state, name, "No live worker serves it.", "Start a worker, or use `coord job remove`.")
    if run is not None and state == RUNNING and overdue > LATE_SECONDS:
        text = f"It is {duration_text(overdue)} late. Its run in {run.by} has not ended."
        return Problem("overdue", name, text, "If the run hangs, use `coord job cancel`.")
    if state == "overdue":
        return Problem(state, name, f"It is {duration_text(overdue)} late.", "Check the logs of its workers.")
    return None


def _of_set(summary: SetSummary, *, is_served: bool) -> Problem:
    counts = summary.counts
    worst = summary.troubled[0]
    amounts = " and ".join(f"{counts[state]} {state}" for state in ("failing", "overdue") if counts[state])
    text = "" if is_served else "No live worker serves it. "
    text += f"Items: {amounts} of {counts['items']}, including {item_of(worst.schedule.name)!r}"
    text += f": {first_line(worst.run.error)}" if worst.run and worst.run.error else "."
    remedy = "`coord job show` lists the items."
    if counts["overdue"]:
        remedy += " If runs hang, use `coord job cancel`. If they wait too long for a slot, raise `max_running`."
    return Problem(worst.state, summary.name, text, remedy)


def duration_text(seconds: float) -> str:
    for unit, length in ("d", 86_400), ("h", 3600), ("min", 60):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} s"
