"""Lets `coord._extensions.jobs.listing` list all jobs repeatedly, without decoding their whole history each time."""

from collections import defaultdict
from collections.abc import Iterable
from operator import attrgetter
from typing import NamedTuple

from coord._client.view import ConfigReader
from coord._consensus.machine.job_selection import RECENT
from coord._consensus.machine.records import KeyRecord
from coord._extensions.jobs.config_source import ConfigSource, valid_entries
from coord._extensions.jobs.listing import JobRuns, Record, statuses_of, with_holders
from coord._extensions.jobs.selection import select_records
from coord._features.calls.config_writes import entry_of
from coord._records.job_attempts import PlacedAttempt, newest_first, placed_attempts
from coord._records.job_record import RUNNING
from coord._records.job_state import StoredRun, read_run, recent_runs
from coord._records.job_summary import RECORDS
from coord._records.key_failures import KeyResult, key_results
from coord._reporting.job_status import JobStatus

#: The number of attempts that are listed for each job.
ATTEMPTS_MAX = 20


class _History(NamedTuple):
    """The part of a job's history that is listed. It depends only on the records, and not on the job's lock."""

    revisions: list[int]
    #: The config keys of the runs that decide the job's state, or whose own state depends on the lock.
    current: list[tuple[str, StoredRun]]
    #: The latest attempts of the other runs.
    older: list[PlacedAttempt]
    older_keys: list[KeyResult]


class HistoryCache:
    """Caches the decoded job records. Only one thread may use it at a time."""

    def __init__(self) -> None:
        #: The revision and the content of each record, by config key.
        self._runs: dict[str, tuple[int, StoredRun | None]] = {}
        self._histories: dict[str, _History] = {}

    def list_jobs(self, source: ConfigSource) -> dict[str, JobStatus]:
        """Return the result of `listing.list_jobs`, with at most `ATTEMPTS_MAX` attempts for each job."""
        jobs = statuses_of(source, None, with_holders(source, None, self._recorded(source.config)))
        for job in jobs.values():
            del job.attempts[ATTEMPTS_MAX:]
        return jobs

    def _recorded(self, config: ConfigReader) -> dict[str, JobRuns]:
        rows = dict(select_records(config, RECORDS, RECENT))
        self._runs = {key: self._decode(key, record) for key, record in rows.items()}
        by_job: dict[str, dict[str, StoredRun]] = defaultdict(dict)
        for key, (_, run) in self._runs.items():
            if run is not None:
                by_job[run.summary.name][key] = run
        self._histories = {name: self._history(name, runs, rows) for name, runs in by_job.items()}
        return {
            name: JobRuns(_records(one.current, rows), None, one.older, one.older_keys)
            for name, one in self._histories.items()
        }

    def _decode(self, key: str, record: KeyRecord) -> tuple[int, StoredRun | None]:
        if (known := self._runs.get(key)) is not None and known[0] == record.revision:
            return known
        for entry in valid_entries([(key, record)]):
            return record.revision, read_run(key, entry.value, entry.revision, entry.created, entry.version)
        return record.revision, None

    def _history(self, name: str, runs: dict[str, StoredRun], rows: dict[str, KeyRecord]) -> _History:
        revisions = [run.revision for run in runs.values()]
        if (known := self._histories.get(name)) is not None and known.revisions == revisions:
            return known
        latest = set(sorted(runs.values(), key=attrgetter("order"))[-ATTEMPTS_MAX:])
        parallel = [run for run in runs.values() if run.has_own_lock and run.summary.state == RUNNING]
        needed = {*recent_runs(list(runs.values())), *parallel}
        current = [(key, run) for key, run in runs.items() if run in needed]
        finished = [(key, run) for key, run in runs.items() if run in latest and run not in needed]
        older = newest_first(placed_attempts(_records(finished, rows)))[:ATTEMPTS_MAX]
        return _History(revisions, current, older, key_results(run for run in runs.values() if run not in needed))


def _records(runs: Iterable[tuple[str, StoredRun]], rows: dict[str, KeyRecord]) -> list[Record]:
    return [Record(run, key, entry_of(key, rows[key]).value) for key, run in runs]
