"""Deletes old job records when TTL expiry alone is too slow. Both the library and `coord once run` use this module.

A job with short periods adds records faster than they expire. In addition, TTLs are measured in cluster time, which
barely advances if short-lived processes run the group's only member.
"""

import zlib
from collections.abc import Callable
from itertools import batched
from typing import NamedTuple

from coord._consensus.machine.job_selection import SAMPLE, SAMPLE_MAX
from coord._consensus.machine.records import KeyRecord
from coord._consensus.names import job_lock, shown_job
from coord._extensions.jobs import rules
from coord._extensions.jobs.records import NEWEST, RECORDS, RETRY_DELAYS, job_of, record_path
from coord._extensions.jobs.rules import Period
from coord._extensions.jobs.selection import select_records
from coord._features.calls.caller import Caller, CallerVar
from coord._features.calls.config_writes import Entry, entry_of
from coord._features.config.config_map import ConfigMap
from coord._logs.logs import Log
from coord._records.job_pause import is_pause_path
from coord.errors import Conflict, CoordError, QuotaExceeded

_log = Log("coord.jobs")


#: How many records of superseded periods a job keeps, unless it has `attempts=1`: a deleted key could run again.
PERIODS_MAX = 1000
#: A cleanup lists all of the job's records, so on average it runs only once in this many periods.
_PERIODS_PER_CLEANUP = 64
#: Deletes per transaction. With their conditions, they must fit into etcd's limit on operations.
DELETES_MAX = 50
_NAMES_MAX = 10_000

#: The jobs whose next run in this process need not search for records that have expired by the machine's clock.
_SWEPT: CallerVar[set[str]] = CallerVar(set, per_lifetime=True)


class _JobEntries(NamedTuple):
    """The config entries of one job. The record for the upcoming run is not included."""

    #: The least recently written first.
    records: list[Entry]
    #: The keys of retry delays, by the config key of their record.
    delays: dict[str, Entry]
    #: Whether the job may have further records.
    is_partial: bool


def commit_start[T](caller: Caller, period: Period, commit: Callable[[], T], *, in_batch: bool = False) -> T:
    """Call `commit` to record the start of `period`. If a cleanup is due, first delete the job's old records.

    If the commit exceeds a quota, more records are deleted and the commit is retried. The caller must hold the job's
    lock. A run in a batch skips the cleanup of a process's first run, whose reads would delay the other runs.
    """
    try:
        _clean_up(caller, period, full=False, by_clock=not in_batch)
    except CoordError as error:
        _log.warning("Could not delete the old records of job %s: %s", shown_job(period.name), error)
    while True:
        try:
            return commit()
        except QuotaExceeded as error:
            if not _clean_up(caller, period, full=True):
                raise QuotaExceeded(
                    f"Job {shown_job(period.name)} was not started, because there is no room for its record: "
                    f"{str(error).removesuffix('.')}. "
                    "The job has no old records left that can be deleted. Raise the limit, or use fewer job names. "
                    "A lower `keep` helps only later, because the existing records keep their expiry."
                ) from None


def _clean_up(caller: Caller, period: Period, *, full: bool, by_clock: bool = True) -> int:
    """Delete expired records and excess periods, and return how many were deleted.

    With `full`, half of the superseded periods count as excess. `period`, the current period, and explicit keys within
    `keep` are never deleted.
    """
    if period.explicit and period.attempts == 1 and not full:
        return 0  # The clock may have jumped, and a key whose record is deleted could run again.
    host = only_host(caller) if by_clock and _is_sweep_due(caller, period.name) else None
    is_capped = not period.explicit and period.attempts != 1
    is_due = is_capped and zlib.crc32(period.key.encode()) % _PERIODS_PER_CLEANUP == 0
    if not (full or is_due or host):
        return 0
    newest = ConfigMap(caller).get(NEWEST + period.name, linearizable=True)
    if newest is None and host is None:
        return 0  # All keys are explicit, and there may be very many.
    # A job that has both periods and explicit keys reads all of its records when it deletes superseded periods.
    listing = _list(caller, period, whole=newest is not None and (full or is_due))
    now = caller.running_loop().wall_clock()
    current = record_path(period.name, newest) if isinstance(newest, str) else None
    expired, periods = [], []
    for entry in listing.records:
        if entry.key == current:
            continue
        if host and rules.has_expired(period, entry, host, now):
            expired.append(entry)
        elif current and rules.is_period(entry):
            periods.append(entry)
    room = len(periods) // 2 if full and not expired else len(periods)
    if period.attempts != 1:
        room = min(room, PERIODS_MAX)
    doomed = expired + periods[: len(periods) - room]
    deleted = {entry.key for entry in doomed}
    if listing.is_partial:
        if expired:
            _SWEPT.get(caller).discard(period.name)  # the next run takes another sample
    else:
        deleted |= listing.delays.keys() - {entry.key for entry in listing.records}
    delete_entries(caller, doomed + [delay for path, delay in listing.delays.items() if path in deleted])
    return len(doomed)


def _is_sweep_due(caller: Caller, name: str) -> bool:
    names = _SWEPT.get(caller)
    if name in names:
        return False
    if len(names) >= _NAMES_MAX:
        names.clear()
    names.add(name)
    return True


def only_host(caller: Caller) -> str | None:
    """Return the name of this machine's member if it is the group's only member, and None otherwise.

    In a larger group, members keep running and TTLs are reliable, whereas a single machine's clock may be wrong.
    """
    host = caller.view.local_member()
    return host if host is not None and (caller.view.is_sole_copy or len(caller.status().members) == 1) else None


def _list(caller: Caller, period: Period, *, whole: bool) -> _JobEntries:
    """Return all records of the job, or a sample. The caller holds the job's lock, and so delays other calls."""
    config = caller.config()
    prefix = f"{RECORDS}{period.name}/"
    rows = config.range(prefix)[1] if whole else select_records(config, prefix, SAMPLE)
    delays = config.range(f"{RETRY_DELAYS}{period.name}/")[1]
    # A client that has just started does not know the cluster time yet, but the answer about a lock includes it.
    cluster_time = caller.view.lock(job_lock(period.name)).time if rows or delays else 0

    def entries(prefix: str, rows: list[tuple[str, KeyRecord]]) -> dict[str, Entry]:
        found = {}
        for key, stored in rows:
            path = RECORDS + key.removeprefix(prefix)
            if job_of(path)[0] == period.name and path != period.path and not is_pause_path(key):
                found[path] = entry_of(key, stored, cluster_time)
        return found

    return _JobEntries(
        sorted(entries(RECORDS, rows).values(), key=lambda entry: entry.revision),
        entries(RETRY_DELAYS, delays),
        is_partial=not whole and len(rows) >= SAMPLE_MAX // 2,
    )


def delete_entries(caller: Caller, entries: list[Entry], time_left: Callable[[], float | None] = lambda: None) -> None:
    """Delete those of `entries` that have not changed. `time_left` returns the timeout of each request."""
    for some in batched(entries, DELETES_MAX):
        batch = {entry.key: entry.revision for entry in some}
        while batch:
            try:
                with ConfigMap(caller).transaction(timeout=time_left()) as transaction:
                    for key, revision in batch.items():
                        transaction.require_revision(key, revision)
                        transaction.delete(key)
                break
            except Conflict as conflict:
                # The record has expired, or a host that is still in its period has renewed it.
                if conflict.key is None or batch.pop(conflict.key, None) is None:
                    raise
