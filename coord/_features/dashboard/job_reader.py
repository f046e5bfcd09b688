"""Lists all jobs repeatedly, without decoding their whole history each time."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from operator import attrgetter
from typing import Any, cast

from coord._client.view import ConfigReader
from coord._consensus.machine.job_selection import RECENT
from coord._consensus.machine.records import KeyRecord
from coord._features.calls.config_writes import Entry, entry_of
from coord._features.jobs.listing import list_jobs
from coord._features.jobs.records import RECORDS, RUNNING, timestamp
from coord._features.jobs.selection import select_records
from coord._features.jobs.store import JobStore
from coord._records.job_attempts import Attempt
from coord._records.job_state import JobHolder, StoredRun, read_run, recent_runs
from coord._reporting.job_status import JobStatus
from coord.errors import UnstorableValue

#: The number of attempts that are kept for each job.
ATTEMPTS_MAX = 20

Holders = Callable[[], dict[str, JobHolder]]
_Rows = Iterable[tuple[str, KeyRecord]]


class JobReader:
    """Calls `list_jobs` with only those records that affect its result. Only one thread may use it at a time."""

    def __init__(self) -> None:
        #: The revision and the content of each record, by config key.
        self._runs: dict[str, tuple[int, StoredRun | None]] = {}
        #: For each job: the revisions of its records, the keys that decide its state, and its attempts.
        self._jobs: dict[str, tuple[list[int], list[str], list[Attempt]]] = {}

    def read(self, config: ConfigReader, holders: Holders, host: str | None = None) -> dict[str, JobStatus]:
        """Return the status of each job, with its latest attempts. See `JobStore` for `holders` and `host`."""
        rows = dict(select_records(config, RECORDS, RECENT))
        self._runs = {key: self._decode(key, record) for key, record in rows.items()}
        by_job: dict[str, dict[StoredRun, str]] = defaultdict(dict)
        for key, (_, run) in self._runs.items():
            if run is not None:
                by_job[run.summary.name][run] = key
        known, wanted = {}, []
        for name, keys in by_job.items():
            revisions = [run.revision for run in keys]
            is_parallel = any(run.has_own_lock and run.summary.state == RUNNING for run in keys)
            if name in self._jobs and self._jobs[name][0] == revisions and not is_parallel:
                known[name] = self._jobs[name]
                wanted += known[name][1]
            else:
                latest = sorted(keys, key=attrgetter("order"))[-ATTEMPTS_MAX:]
                deciding = [keys[run] for run in recent_runs(list(keys))]
                known[name] = revisions, deciding, []
                wanted += {*deciding, *(keys[run] for run in latest)}
        store = _ListedStore(config, [(key, rows[key]) for key in sorted(wanted)], holders, host)
        jobs = list_jobs(cast(JobStore, store))
        for name, job in jobs.items():
            # Without parallel runs, only the latest attempt depends on the holder of the lock.
            attempts = known[name][2] if name in known and name not in store.reread else []
            attempts[:] = job.attempts[:1] + (attempts or job.attempts)[1:ATTEMPTS_MAX]
            job.attempts = list(attempts)
        self._jobs = known
        return jobs

    def _decode(self, key: str, record: KeyRecord) -> tuple[int, StoredRun | None]:
        if (known := self._runs.get(key)) is not None and known[0] == record.revision:
            return known
        for entry in _entries([(key, record)]):
            return record.revision, read_run(key, entry.value, entry.revision, entry.created, entry.version)
        return record.revision, None


class _ListedStore:
    """The part of `JobStore` that `list_jobs` uses."""

    errors: tuple[type[Exception], ...] = ()

    def __init__(self, config: ConfigReader, records: _Rows, holders: Holders, host: str | None) -> None:
        self._config = config
        self._records = records
        self._holders = holders
        self.host = host
        #: The jobs that changed during the listing, and whose records were therefore read again.
        self.reread: set[str] = set()

    def now(self) -> float:
        return timestamp()

    def read(self, path: str, linearizable: bool) -> tuple[Any, int]:
        record = self._config.get(path)
        return (None, 0) if record is None else (entry_of(path, record).value, record.revision)

    def items(self, prefix: str) -> Iterable[tuple[str, Any]]:
        return [(entry.key, entry.value) for entry in _entries(self._config.range(prefix)[1])]

    def recent_records(self, prefix: str) -> Iterable[Entry]:
        return _entries(self._records if prefix == RECORDS else select_records(self._config, prefix, RECENT))

    def holders(self, prefix: str = "") -> dict[str, JobHolder]:
        return {name: holder for name, holder in self._holders().items() if name.startswith(prefix)}

    def holder(self, name: str) -> JobHolder | None:
        self.reread.add(name)
        return self.holders().get(name)


def _entries(rows: _Rows) -> Iterable[Entry]:
    for key, record in rows:
        with suppress(UnstorableValue):  # any writer can create keys under the prefixes of jobs
            yield entry_of(key, record)
