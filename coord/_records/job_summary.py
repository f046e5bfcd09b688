"""Names the config keys of job records, and summarizes a job from its latest record."""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import quote, unquote

from coord._consensus.machine.job_usage import RECORDS as RECORDS
from coord._records.job_record import DONE, RUNNING, RunRecord

#: Never stored: the state of a run whose record is RUNNING although its worker no longer holds the job's lock.
INTERRUPTED = "interrupted"
#: Never stored: the state of a job that has an active pause, and the outcome of its calls.
PAUSED = "paused"

#: Percent-encoding can triple the length of a period key. Beyond this length, the config key has `_BASE64` and the
#: period key in base64 instead. Percent-encoding never produces that character.
_QUOTED_LENGTH_MAX, _BASE64 = 200, "="


class KeyCounts(NamedTuple):
    """The results of a job's keys in the last hour. See `coord._records.key_failures`."""

    #: The keys that failed or were interrupted, and are not done.
    failed: int
    total: int
    #: The number of failed keys if they make the job count as failing, and otherwise 0.
    failing: int
    #: The key that failed most recently, and the first line of its error.
    last_key: str
    last_error: str

    def as_json(self) -> dict[str, int]:
        return {"failed": self.failed, "total": self.total}

    def __str__(self) -> str:
        return f"{self.failed} of {self.total} failed in the last hour"


class JobSummary(NamedTuple):
    """A summary of a job's history and its last run. Times are Unix timestamps from the clock of the worker that ran
    the job."""

    name: str
    #: When the last successful run ended; 0.0 if none is known.
    last_success: float
    #: Runs that failed or were interrupted since then. A run in progress does not count.
    failures: int
    #: The period key of the last run.
    key: str
    state: str
    #: How often the job was started under `key`.
    tries: int
    by: str
    began: float
    ended: float | None
    error: str
    #: Only for a job whose keys are identifiers.
    keys: KeyCounts | None = None


def record_path(name: str, key: str) -> str:
    """Return the config key that stores the record of job `name` for the period `key`."""
    # Job names may contain slashes, so the last path component must not.
    last = quote(key, safe="")
    if len(last) > _QUOTED_LENGTH_MAX:
        last = _BASE64 + urlsafe_b64encode(key.encode()).decode()
    return f"{RECORDS}{name}/{last}"


def job_of(path: str) -> tuple[str, str]:
    """Return the job name and the period key that are encoded in the config key `path`."""
    name, _, key = path.removeprefix(RECORDS).rpartition("/")
    if key.startswith(_BASE64):
        with suppress(ValueError):  # any writer can create keys here
            return name, urlsafe_b64decode(key.removeprefix(_BASE64)).decode()
    return name, unquote(key)


def summarize(path: str, value: object) -> JobSummary | None:
    """Summarize a job from the record at the config key `path`. Return None if the value is not a job record."""
    if not path.startswith(RECORDS):
        return None
    name, key = job_of(path)
    record = RunRecord(value)
    state = record.state
    began = record.began
    if not name or state is None or began is None:
        return None
    tries = record.attempt_number
    ended = record.ended
    if state == DONE:
        last_success, failures = began if ended is None else ended, 0
    else:
        # Older releases write neither field. Their record still shows the failures of its own period.
        carried = record.failures
        last_success = record.last_success or 0.0
        failures = tries - (state == RUNNING) if carried is None else carried
    return JobSummary(name, last_success, failures, key, state, tries, record.by, began, ended, record.error)
