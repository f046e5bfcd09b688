"""Summarizes each job from its records and its lock, in a member's copy of the state.

The summaries are computed when they are requested, so writes cost nothing extra. Decoding every record would be too
slow, so the result for each block of the key index is kept until a record in that block changes.
"""

import threading
from collections import defaultdict
from collections.abc import Collection, Iterator
from functools import partial
from itertools import accumulate
from operator import attrgetter
from typing import Protocol

from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.config_store import ConfigStore, unpack
from coord._consensus.machine.lock_table import HoldRecord
from coord._consensus.machine.state_machine import Machine
from coord._consensus.machine.values import decode_value
from coord._consensus.names import JOB, job_of_lock
from coord._consensus.wire.owner_names import shown
from coord._platform.gil import yield_gil
from coord._platform.interrupts import call_locked
from coord._records import job_state
from coord._records.job_attempts import Attempt, attempts_in
from coord._records.job_record import RUNNING
from coord._records.job_summary import INTERRUPTED, RECORDS, JobSummary, record_path
from coord._records.key_failures import KeyResult, key_results, latest_results, with_key_counts
from coord.errors import UnstorableValue

#: Approximate limit on the records decoded per call, so that a call never blocks the event loop for long.
_DECODED_MAX = 4096
#: Seconds to wait for another thread's scan. A signal handler may have interrupted that thread.
_BUSY_SECONDS = 5.0


class _JobBlock:
    """The decoded records of one block of the key index."""

    def __init__(self, keys: tuple[str, ...], rows: list[bytes | None]) -> None:
        self.keys, self.rows = keys, rows
        by_name: dict[str, list[job_state.StoredRun]] = defaultdict(list)
        for run in filter(None, map(_decode, keys, rows, strict=True)):
            by_name[run.summary.name].append(run)
        self.runs = {name: job_state.recent_runs(runs) for name, runs in by_name.items()}
        #: Final for each job that has no records in other blocks.
        self.latest = {name: job_state.latest_run(runs) for name, runs in self.runs.items()}
        self.key_results = {name: results for name, runs in by_name.items() if (results := key_results(runs))}


class JobIndex:
    """Caches the latest run of each job in a store. Any thread may use it."""

    def __init__(self, store: ConfigStore) -> None:
        self._store = store
        self._updating = threading.Lock()
        #: By first key.
        self._blocks: dict[str, _JobBlock] = {}
        #: The steps that remain of the current scan, and the store's revision when the last complete scan started.
        self._scan: Iterator[int] = iter(())
        self._revision = 0
        self._latest: list[job_state.StoredRun] = []
        #: The `latest_results` of each job whose keys are identifiers, as of the last complete scan.
        self.key_results: dict[str, list[KeyResult]] = {}

    def latest_runs(self, *, complete: bool = False) -> list[job_state.StoredRun]:
        """Advance the scan unless another thread is already doing so, then return the last complete scan's result.

        complete: block until the result is current. Never set this on the event loop.
        """
        call_locked(self._updating, lambda: self._update(complete), _BUSY_SECONDS if complete else 0)
        return self._latest

    def _update(self, complete: bool) -> None:
        if self._advance(complete) and self._revision != self._store.revision:
            self._scan = self._steps()
            self._advance(complete)

    def _advance(self, complete: bool) -> bool:
        """Continue the current scan, and return whether it has finished."""
        for decoded in accumulate(self._scan):
            if complete:
                yield_gil()
            elif decoded >= _DECODED_MAX:
                return False
        return True

    def _steps(self) -> Iterator[int]:
        """Scan all records and update the result. After decoding a block, yield its number of records."""
        revision = self._store.revision
        blocks = {}
        has_changed = False
        for keys in self._store.key_blocks(RECORDS):
            block = self._blocks.get(keys[0])
            rows = self._store.packed_rows(keys)
            if block is None or (block.keys, block.rows) != (keys, rows):
                block = _JobBlock(keys, rows)
                has_changed = True
                yield len(keys)
            blocks[keys[0]] = block
        if has_changed or len(blocks) != len(self._blocks):
            self.key_results = _keep_latest_results(blocks.values())
            self._blocks, self._latest = blocks, _merge(blocks.values())
        self._revision = revision  # last, so that an interrupted scan is repeated


class JobMember(Protocol):
    @property
    def machine(self) -> Machine: ...

    @property
    def job_index(self) -> JobIndex: ...

    def group_time(self) -> int: ...


def job_summaries(replica: JobMember, now: float, *, complete: bool = False) -> list[JobSummary]:
    """Return the state of each job, the most recently active first. `now` is a Unix timestamp.

    By default, any thread may call this, and it never waits. If thousands of records are new, as after a start, reading
    them takes several calls. Until then, the result is based on the previous scan, and is empty at first.

    complete: block until all records are read. Never set this on the event loop.
    """
    runs = replica.job_index.latest_runs(complete=complete)
    holders = job_holders(replica)
    jobs: list[JobSummary | None] = []
    for run in runs:
        job: JobSummary | None = run.summary
        if (holder := holders.pop(run.summary.name, None)) or run.summary.state == RUNNING:
            is_outdated = run.state(holder) == INTERRUPTED and _has_changed(run, replica.machine.store)
            job = job if is_outdated else job_state.job_state(run.summary.name, run, holder, now)
        if job is not None and run.has_identifier:
            results = replica.job_index.key_results.get(job.name, ())
            job = with_key_counts(job, results, partial(_is_interrupted, holder, replica.machine.store), now)
        jobs.append(job)
    return list(
        filter(None, [*(job_state.job_state(name, None, holder, now) for name, holder in holders.items()), *jobs])
    )


def latest_attempts(store: ConfigStore, job: JobSummary) -> list[Attempt]:
    """Return the attempts at the latest run of `job`, newest first."""
    path = record_path(job.name, job.key)
    record = store.get(path)
    try:
        attempts = [] if record is None else attempts_in(path, decode_value(record.value))[::-1]
    except UnstorableValue:
        return []
    if attempts and attempts[0].state == RUNNING and job.state == INTERRUPTED:
        attempts[0] = attempts[0]._replace(state=INTERRUPTED)
    return attempts


def job_holders(replica: JobMember) -> dict[str, job_state.JobHolder]:
    now = replica.group_time()
    return job_state.holders_by_job(
        (job_of_lock(lock.name), job_holder(hold, now))
        for lock in list(replica.machine.locks.records())
        if lock.name.startswith(JOB)
        for hold in list(lock.holders.values())
    )


def job_holder(hold: HoldRecord, now: int) -> job_state.JobHolder:
    """Describe a hold of a job's lock at the cluster time `now`."""
    held = max(0, now - hold.granted_at) / NANOSECONDS
    return job_state.JobHolder(shown(hold.owner), hold.session, hold.token, held, hold.granted)


def _is_interrupted(holder: job_state.JobHolder | None, store: ConfigStore, run: job_state.StoredRun) -> bool:
    return run.state(holder) == INTERRUPTED and not _has_changed(run, store)


def _has_changed(run: job_state.StoredRun, store: ConfigStore) -> bool:
    current = store.get(record_path(run.summary.name, run.summary.key))
    return current is None or current.revision != run.revision


def _decode(path: str, row: bytes | None) -> job_state.StoredRun | None:
    if row is None:
        return None
    value, revision, created, version, *_ = unpack(row)
    try:
        return job_state.read_run(path, decode_value(value), revision, created, version)
    except UnstorableValue:
        return None


def _keep_latest_results(blocks: Collection[_JobBlock]) -> dict[str, list[KeyResult]]:
    """Return the `latest_results` of each job. Drop the others from the blocks, so that later scans stay cheap."""
    every: dict[str, list[KeyResult]] = defaultdict(list)
    for block in blocks:
        for name, results in block.key_results.items():
            every[name] += results
    latest = {name: latest_results(results) for name, results in every.items()}
    for block in blocks:
        for name, results in block.key_results.items():
            results[:] = [one for one in results if one.revision >= latest[name][-1].revision]
    return latest


def _merge(blocks: Collection[_JobBlock]) -> list[job_state.StoredRun]:
    latest: dict[str, job_state.StoredRun] = {}
    spread: set[str] = set()
    for block in blocks:
        spread.update(filter(latest.__contains__, block.latest))
        latest.update(block.latest)
    parts: dict[str, list[job_state.StoredRun]] = defaultdict(list)
    for block in blocks:
        for name in spread.intersection(block.runs):
            parts[name] += block.runs[name]
    latest.update({name: job_state.latest_run(runs) for name, runs in parts.items()})
    return sorted(latest.values(), key=attrgetter("position"), reverse=True)
