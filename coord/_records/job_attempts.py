"""The attempts that a job record describes: its latest attempt, and a few earlier ones of the same period."""

from collections.abc import Iterable, Iterator
from operator import itemgetter
from typing import NamedTuple

from coord._logs.tracebacks import without_library_frames
from coord._records.job_record import CRASHED, RUNNING, RunRecord
from coord._records.job_state import StoredRun
from coord._records.job_summary import INTERRUPTED, JobSummary, summarize
from coord._text.passwords import without_passwords
from coord._text.strings import shortened, shortened_lines

#: A record keeps this many characters of each error and traceback.
ERROR_LENGTH_MAX = 200
TRACEBACK_LENGTH_MAX = 2000


class Attempt(NamedTuple):
    """One start of a job. Times are Unix timestamps from the worker's clock."""

    key: str
    #: 1 for the first attempt of a period.
    number: int
    #: "running", "done", "failed" or "interrupted".
    state: str
    worker: str
    began: float
    ended: float | None
    error: str
    traceback: str
    #: Who asked for the attempt, or "".
    triggered_by: str
    #: The end of the retry delay, if this is the latest attempt of its period, and may be retried. A triggered attempt
    #: that has not ended has the delay of the failure before it.
    retry_at: float | None = None
    #: Whether this is the latest attempt of its period, and `attempts` allows no more. 0.3.0 does not record it.
    is_last: bool = False
    #: With `grace`: the time after which no retry starts. 0.6.0 does not record it.
    grace_end: float | None = None


#: An attempt, after a sort key for its place in the job's history.
type PlacedAttempt = tuple[tuple[int, int, float, int], Attempt]


def known_end(run: Attempt | JobSummary) -> float | None:
    """Return when the run ended, or None if it is running or was interrupted at an unknown time."""
    return None if run.error == CRASHED else run.ended


def stored_error(text: str) -> str:
    """Return an error's description as a record stores it: bounded, and without passwords."""
    return shortened(_storable(text), ERROR_LENGTH_MAX)


def stored_traceback(text: str) -> str:
    """Like `stored_error`, for a traceback. The frames of libraries are omitted first."""
    return shortened_lines(without_library_frames(_storable(text), TRACEBACK_LENGTH_MAX), TRACEBACK_LENGTH_MAX)


def _storable(text: str) -> str:
    # An exception's text may contain lone surrogates, as file names do.
    return without_passwords(text).encode(errors="backslashreplace").decode()


def attempts_in(path: str, value: object) -> list[Attempt]:
    """Return the attempts of the record at the config key `path`, oldest first. Malformed attempts are skipped."""
    return [attempt for _, attempt in _attempts(path, RunRecord(value))]


def placed_attempts(records: Iterable[tuple[StoredRun, str, object]]) -> list[PlacedAttempt]:
    """Return the attempts of one job. Each record is passed as its run, its config key and its value."""
    found = []
    for run, path, value in records:
        record = RunRecord(value)
        position = run.created  # earlier releases store no revision with an attempt
        for fields, attempt in _attempts(path, record):
            position = min(run.position, run.position if fields is record else max(position, fields.revision))
            found.append(((position, *run.order[1:], attempt.number), attempt))
    return found


def newest_first(attempts: Iterable[PlacedAttempt]) -> list[PlacedAttempt]:
    return sorted(attempts, key=itemgetter(0), reverse=True)


def _attempts(path: str, record: RunRecord) -> Iterator[tuple[RunRecord, Attempt]]:
    for fields in [*map(RunRecord, record.earlier), record]:
        if (run := summarize(path, fields.stored)) is not None:
            state = INTERRUPTED if run.state == RUNNING and fields is not record else run.state
            retry_at = None if fields.is_last else fields.retry_at
            details = run.error, stored_traceback(fields.traceback), fields.triggered_by, retry_at, fields.is_last
            yield fields, Attempt(run.key, run.tries, state, run.by, run.began, run.ended, *details, fields.grace_end)
