"""Summarizes each job from the job records in a member's copy of the config map.

The summaries are computed when they are requested, so writes cost nothing extra. Decoding every record would be too
slow, so the result for each block of the key index is kept until a record in that block changes.
"""

from __future__ import annotations

import threading
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterator
from itertools import accumulate
from operator import attrgetter
from typing import NamedTuple, Protocol

from coord._consensus.machine.config_store import ConfigStore, unpack
from coord._consensus.machine.state_machine import Machine
from coord._consensus.machine.values import decode_value
from coord._consensus.wire.job_summary import (
    DONE,
    INTERRUPTED,
    LOCK,
    RECORDS,
    RUNNING,
    JobSummary,
    record_path,
    summarize,
)
from coord.errors import UnstorableValue

#: Approximate limit on the records decoded per call, so that a call never blocks the event loop for long.
_DECODED_MAX = 4096

_began = attrgetter("began")


class _JobRuns(NamedTuple):
    """The data needed to summarize one job. It covers only the records in one block of the key index."""

    last: JobSummary
    last_success: float
    #: When each run that is not done started, in ascending order.
    started: list[float]
    #: `failures[i]` counts the failed attempts of the runs from `started[i]` onward. The last element is 0.
    failures: list[int]


class _JobBlock:
    """The decoded records of one block of the key index."""

    def __init__(self, store: ConfigStore, keys: tuple[str, ...]) -> None:
        self._keys, self._rows = keys, store.packed_rows(keys)
        #: The rows that can change in place. A record that is done is final until it is deleted.
        self._unfinished: dict[str, bytes | None] = {}
        by_name: dict[str, list[JobSummary]] = defaultdict(list)
        for path, row in zip(keys, self._rows, strict=True):
            run = None if row is None else _decode(path, unpack(row)[0])
            if run is not None:
                by_name[run.name].append(run)
            if run is None or run.state != DONE:
                self._unfinished[path] = row
        self.runs = {name: _reduce(sorted(runs, key=_began)) for name, runs in by_name.items()}
        #: Final for each job that has no records in other blocks.
        self.summaries = {name: _summary([runs]) for name, runs in self.runs.items()}

    def is_current(self, store: ConfigStore, keys: tuple[str, ...]) -> bool:
        """Return whether the decoded records are still up to date. `keys` is the current block of the key index."""
        if keys is self._keys:
            return store.packed_rows(self._unfinished) == list(self._unfinished.values())
        return keys == self._keys and store.packed_rows(keys) == self._rows


class JobIndex:
    """Caches the job summaries of a store. Any thread may use it."""

    def __init__(self, store: ConfigStore) -> None:
        self._store = store
        self._updating = threading.Lock()
        #: By first key.
        self._blocks: dict[str, _JobBlock] = {}
        #: The steps that remain of the current scan, and the store's revision when that scan started.
        self._scan: Iterator[bool] = iter(())
        self._revision = 0
        self._summaries: list[JobSummary] = []

    def summaries(self) -> list[JobSummary]:
        """Advance the scan unless another thread is already doing so, then return the last complete scan's result."""
        if self._updating.acquire(blocking=False):
            try:
                if not next(self._scan, False) and self._revision != self._store.revision:
                    self._revision, self._scan = self._store.revision, self._steps()
                    next(self._scan, False)
            finally:
                self._updating.release()
        return self._summaries

    def _steps(self) -> Iterator[bool]:
        """Scan all records and update the summaries. Yield each time the decoding limit for one call is reached."""
        blocks, decoded = {}, 0
        for keys in self._store.key_blocks(RECORDS):
            block = self._blocks.get(keys[0])
            if block is None or not block.is_current(self._store, keys):
                if decoded >= _DECODED_MAX:
                    yield True
                    decoded = 0
                block, decoded = _JobBlock(self._store, keys), decoded + len(keys)
            blocks[keys[0]] = block
        if decoded or len(blocks) != len(self._blocks):
            self._blocks, self._summaries = blocks, _merge(blocks.values())


class JobMember(Protocol):
    @property
    def machine(self) -> Machine: ...

    @property
    def job_index(self) -> JobIndex: ...


def job_summaries(replica: JobMember) -> list[JobSummary]:
    """Return a summary of each job, the most recently started first. Any thread may call this, and it never waits.

    If thousands of records are new, as after a start, reading them takes several calls. Until then, the result is based
    on the previous scan, and is empty at first.
    """
    return [
        job._replace(state=INTERRUPTED, failures=job.failures + 1)
        if job.state == RUNNING and _is_interrupted(job, replica.machine)
        else job
        for job in replica.job_index.summaries()
    ]


def _is_interrupted(job: JobSummary, machine: Machine) -> bool:
    if machine.locks.holders(LOCK + job.name):
        return False
    # A run that ends normally updates its record before it releases the lock, so read the record second.
    path = record_path(job.name, job.key)
    current = _decode(path, machine.store.value(path))
    return current is not None and (current.state, current.began) == (RUNNING, job.began)


def _decode(path: str, value: bytes | None) -> JobSummary | None:
    try:
        return None if value is None else summarize(path, decode_value(value))
    except UnstorableValue:
        return None


def _reduce(runs: list[JobSummary]) -> _JobRuns:
    not_done = [run for run in runs if run.state != DONE]
    failures = list(accumulate((run.unsuccessful_tries for run in reversed(not_done)), initial=0))
    return _JobRuns(runs[-1], max(run.last_success for run in runs), [run.began for run in not_done], failures[::-1])


def _merge(blocks: Collection[_JobBlock]) -> list[JobSummary]:
    summaries: dict[str, JobSummary] = {}
    spread: set[str] = set()
    for block in blocks:
        spread.update(filter(summaries.__contains__, block.summaries))
        summaries.update(block.summaries)
    parts: dict[str, list[_JobRuns]] = defaultdict(list)
    for block in blocks:
        for name in spread.intersection(block.runs):
            parts[name].append(block.runs[name])
    summaries.update({name: _summary(runs) for name, runs in parts.items()})
    return sorted(summaries.values(), key=_began, reverse=True)


def _summary(parts: list[_JobRuns]) -> JobSummary:
    """Combine the records of one job into a summary.

    The latest record alone is not enough. It omits runs that were given a different period key explicitly, and it
    contains no history if an older release wrote it.
    """
    last = max((part.last for part in parts), key=_began)
    last_success = max(part.last_success for part in parts)
    failures = sum(part.failures[bisect_right(part.started, last_success)] for part in parts)
    if last.last_success == last_success:
        # Its own count includes the runs whose records have expired.
        failures = max(failures, last.failures)
    return last._replace(last_success=last_success, failures=failures)
