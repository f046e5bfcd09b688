"""Warns about a run that its worker never ended, and that is not repeated."""

from collections import deque

from coord._consensus.names import shown_job
from coord._extensions.jobs.records import RECORDS, RUNNING, job_of
from coord._extensions.jobs.rules import Period
from coord._extensions.jobs.store import JobStore
from coord._features.calls.caller import CallerVar
from coord._records.job_record import RunRecord
from coord._records.job_trigger import run_command
from coord._records.timetable import is_due_key
from coord._records.update import Update

#: The config keys of the latest runs that this process has reported as cut off or abandoned.
REPORTED_RUNS: CallerVar[deque[str]] = CallerVar(lambda: deque(maxlen=100), per_lifetime=True)


class CutOffRuns:
    """Inspects records for a caller that holds the job's lock, so that no recorded run can still be in progress.

    With `lock_per_key`, the lock proves nothing about other keys, and a skipped key has its own warning.
    """

    def __init__(self, store: JobStore, period: Period, reported: deque[str]) -> None:
        self._store = store
        self._period = period
        self._reported = reported

    def on_start(self, update: Update) -> None:
        """Report the run that the committed `update` has superseded. Only one worker can commit that update."""
        for put in update.puts:
            if put.key != self._period.path and put.key.startswith(RECORDS):
                key = job_of(put.key)[1]
                remedy = "If its work is still needed, run the job with that key."
                if self._period.is_scheduled and is_due_key(key):
                    remedy = f"If its work is still needed, `{run_command(self._period.name, key)}` runs it."
                self._report(put.key, put.value, f"{self._period.label} has started. {remedy}")

    def on_given_up(self) -> None:
        """Report the period's own last attempt. A schedule's timer reports that run as abandoned."""
        if not self._period.is_scheduled:
            path = self._period.path
            reason = "it has no attempts left. To allow another attempt, raise `attempts`."
            self._report(path, self._store.read(path, False)[0], reason)

    def _report(self, path: str, value: object, reason: str) -> None:
        record = RunRecord(value)
        if record.state == RUNNING and not self._period.has_own_lock and path not in self._reported:
            self._reported.append(path)
            key = job_of(path)[1]
            self._store.warn(
                f"Job {shown_job(self._period.name)} was cut off in its run for {self._period.noun_for(key)} {key!r}, "
                f"because its worker {record.by or '(unknown)'} died or lost the job's lock. The run is not repeated, "
                f"because {reason}"
            )
