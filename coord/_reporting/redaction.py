"""Removes the application's error messages and config keys from the data that is served without a login.

A message can contain any secret, so no masking is complete. Only the exception's type and coord's own reasons remain.
"""

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from coord._consensus.names import UPDATE, UPDATE_LOCKS_LABEL
from coord._records.cancelled_run import CancelledRun
from coord._records.job_summary import JobSummary
from coord._records.work_failure import WorkFailure
from coord._reporting.job_status import JobStatus
from coord._reporting.rows import LockRow

#: The reasons that any release stores in place of an exception. A reason that is missing here is hidden.
_OWN_REASON = re.compile(
    r"cancelled( by .*)?"
    r"|exceeded its time_limit of \S+ s"
    r"|exit code -?\d+"
    r"|interrupted: the worker died or lost the job's lock"
    r"|skipped, because its process stopped leading election .* as the run started"
    r"|terminated by coord"
    r"|The event loop has not run for \S+ s"
    r"|The work did not stop within \S+ s after "
    r"(a transfer was requested|the leader resigned|the leadership was lost|the item was due to move)"
    r"(, so the process aborted)?"
)
#: A stored error is "Type(arguments)", "Type: message" or "Type". Releases up to 0.10.0 also store the result of any
#: custom `__repr__`, so a first word without a parenthesis counts as a type only if it has the form of a class name.
_CLASS_NAME = r"_*[A-Z]\w*[a-z]{2}"
_TYPE = re.compile(rf"(\w+)\(|({_CLASS_NAME})(?:: |\Z)|<({_CLASS_NAME})[ :>]")
#: The reason of a stopped background thread ends with the exception that stopped it.
_INTERNAL_ERROR = re.compile(r"(?<=Please report this bug: ).*", re.DOTALL)


def redacted_error(error: str) -> str:
    """Return a stored error if it is coord's own reason, and otherwise the type of its exception."""
    if not error or _OWN_REASON.fullmatch(error):
        return error
    found = _TYPE.match(error)
    return "an exception" if found is None else next(filter(None, found.groups()))


def redacted_reason(reason: str) -> str:
    """Return the reason of a failed probe, or of an outdated report."""
    return _INTERNAL_ERROR.sub(lambda found: redacted_error(found[0]), reason)


def redacted_job(job: JobStatus) -> JobStatus:
    """Return a copy of `job`, or `job` itself if it has nothing to hide."""
    summary = job.summary and _summary(job.summary)
    if job.set is None and summary == job.summary and not any(one.error or one.traceback for one in job.attempts):
        return job
    attempts = [one._replace(error=redacted_error(one.error), traceback="") for one in job.attempts]
    job = replace(job, summary=summary, attempts=attempts)
    if job.set is not None:
        # A set can have thousands of items, but only the errors of these two fields are ever shown.
        troubled = [item._replace(run=item.run and _summary(item.run)) for item in job.set.troubled]
        job.set = job.set._replace(troubled=troubled)
        job.items = {name: redacted_job(item) for name, item in job.items.items()}
    return job


def _summary(summary: JobSummary) -> JobSummary:
    if summary.keys is not None:
        summary = summary._replace(keys=summary.keys._replace(last_error=redacted_error(summary.keys.last_error)))
    return summary._replace(error=redacted_error(summary.error)) if summary.error else summary


def redacted_failure(failure: WorkFailure) -> WorkFailure:
    # A shard's item is either a number or a config key.
    item = failure.item if failure.item.isdecimal() else ""
    return failure._replace(error=redacted_error(failure.error), traceback="", item=item)


def redacted_cancelled_run(run: CancelledRun) -> CancelledRun:
    return run._replace(locks="a lock") if UPDATE in run.locks else run


def redacted_report(report: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of the status report of any release and backend, before its problems and failures are added."""
    shown = {name: value for name, value in report.items() if name != "keys"}
    shown["problem"] = redacted_reason(report["problem"])
    if "jobs" in report:
        shown["jobs"] = [job | {"error": redacted_error(job["error"])} for job in report["jobs"]]
    if "locks" in report:
        shown["locks"] = [_lock(lock) for lock in report["locks"]]
    if "shards" in report:
        shown["shards"] = [shards | {"prefix": None} for shards in report["shards"]]
    return shown


def _lock(lock: LockRow) -> LockRow:
    shown = lock.copy()
    shown["name"] = _lock_name(lock["name"])
    if "cycle" in lock:
        shown["cycle"] = lock["cycle"].copy()
        shown["cycle"]["locks"] = [_lock_name(name) for name in lock["cycle"]["locks"]]
    return shown


def _lock_name(name: str) -> str:
    """Return the name without the config key that the queue of `ConfigMap.update` is named after."""
    return UPDATE_LOCKS_LABEL if name.startswith(UPDATE) else name
