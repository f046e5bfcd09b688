"""Pauses, resumes, cancels and removes jobs, for `coord job` and the methods of a job.

All functions block until the group responds. `by` names the person or process that asked.
"""

from contextlib import suppress
from itertools import batched
from typing import NamedTuple

from coord._consensus.names import has_item, item_of, items_prefix, key_job, parse_job, shown_job
from coord._extensions.jobs.cleanup import DELETES_MAX
from coord._extensions.jobs.listing import Record, entries_of, find_job, list_jobs, records_of
from coord._extensions.jobs.recorder import record_cancellation
from coord._extensions.jobs.records import NEWEST, RECORDS, RETRY_DELAYS, RUNNING, check_duration, check_key
from coord._extensions.jobs.rules import Failure
from coord._extensions.jobs.sets.store import commit_for
from coord._extensions.jobs.store import JobStore
from coord._features.calls.config_writes import Entry
from coord._records.job_attempts import attempts_in
from coord._records.job_items import COMPLETED, timetable_path
from coord._records.job_pause import Pause, expired_pause_path, is_pause_path, pause_path, read_pause
from coord._records.job_record import RunRecord
from coord._records.job_state import JobHolder, exclusive_holders, read_run, run_id
from coord._records.job_summary import record_path
from coord._records.stored_values import TEXT_LENGTH_MAX
from coord._records.timetable import SCHEDULES
from coord._records.update import Put, Update
from coord._reporting.job_status import JobStatus
from coord.errors import ConfigurationError, Conflict, CoordError

#: A pause stays on record for this many seconds after its end.
_KEEP_SECONDS = 7 * 86_400.0
#: The config map accepts no TTL of a billion seconds or more.
_TTL_MAX = 1e9 - 1
#: The group does not know what kind of function a run has, so this text must be true for every kind.
CANCEL_EFFECT = (
    "It has lost the job's lock. Async code stops at its next await, but synchronous Python code continues until it "
    "returns."
)
_CANCELLED = "cancelled by "


class Cancelled(NamedTuple):
    worker: str
    #: The period key; None if the run had no record, because it had not started yet or the record had expired.
    key: str | None


def pause(store: JobStore, name: str, by: str, duration: float | None, reason: str, *, replace: bool = True) -> Pause:
    """Prevent new runs, for `duration` seconds or until a resume.

    Unless `replace` is set, raises CoordError if the job is already paused. `name` must then not be an item.
    """
    check_duration("duration", duration)
    if not isinstance(reason, str) or len(reason) > TEXT_LENGTH_MAX:
        raise ConfigurationError(f"The reason is invalid. Pass a string of up to {TEXT_LENGTH_MAX} characters.")
    now = store.now()
    paused = Pause(name, by, reason, now, None, None if duration is None else now + duration)
    if duration is None:
        puts = [Put(pause_path(name), paused.as_json())]
    else:
        puts = [
            Put(pause_path(name), paused.as_expiring(store.only_host), duration),
            Put(expired_pause_path(name), paused.as_json(), min(duration + _KEEP_SECONDS, _TTL_MAX)),
        ]
    if replace:
        commit_for(store, name, puts)
    else:
        _replace_pause(store, name, None, puts)
    return paused


def _replace_pause(store: JobStore, name: str, since: float | None, puts: list[Put]) -> None:
    """Commit `puts`, or raise CoordError if the job has an active pause that did not start at `since`."""
    path, conflicted = pause_path(name), None
    while True:
        value, revision = store.read(path, True)
        current = read_pause(path, value, store.host)
        if current is not None and current.is_active(store.now()) and current.since != since:
            reason = f" ({current.reason})" if current.reason else ""
            raise CoordError(
                f"Job {shown_job(name)} was paused by {current.by or 'another client'} in the meantime{reason}. "
                "Nothing was changed. Review that pause."
            )
        try:
            return store.commit(Update({path: revision}, puts))
        except Conflict:
            if revision == conflicted:
                raise
            conflicted = revision


def _history(store: JobStore, name: str) -> list[Record]:
    """Return the job's recent records, the latest last."""
    return sorted(records_of(store, name).get(name, ()), key=lambda record: record.run.order)


def resume(store: JobStore, name: str, by: str, since: float | None = None) -> bool:
    """End the job's pause. Return False if it was not paused.

    With `since`, raises CoordError if the pause started at another time. `name` must then not be an item.
    """
    path, now = pause_path(name), store.now()
    paused = read_pause(path, store.read(path, True)[0], store.host)
    if paused is None or paused.resumed_by:
        return False
    # A deadline that has passed by this machine's clock may still be ahead on another machine.
    resumed = paused._replace(ends=min(now, paused.until or now), resumed_by=by)
    puts = [Put(path, resumed.as_json(), _KEEP_SECONDS)]
    if since is None:
        commit_for(store, name, puts)
    else:
        _replace_pause(store, name, since, puts)
    with suppress(*store.errors):  # the resume has taken effect, and the key expires anyway
        store.delete(expired_pause_path(name))
    return paused.is_active(now)


def refuse_set(job: JobStatus, command: str) -> None:
    """Raise CoordError if `job` is a schedule set, because `command` applies to one item."""
    if job.set is not None:
        raise CoordError(
            f"Cannot {command} {job.set.name!r}, because it is a schedule set. Nothing was changed. Select an item "
            f"with `coord job {command} NAME --item ITEM`."
        )


def cancel(store: JobStore, name: str, by: str, key: str | None = None, *, run: str | None = None) -> Cancelled:
    """Record the running attempt as failed, and revoke its hold. Raises CoordError unless exactly one run matches.

    `run` selects an attempt by its `run_id`. No other attempt is affected, even if it starts during the call: the
    record is changed only while it describes that attempt, and the revocation names the attempt's token.
    """
    lock, holder, record = _find_run(store, name, None if key is None else check_key(key), run)
    if record is not None and record.run.summary.state == RUNNING:
        # No hold has this token. A missing permission or an older group must fail before the record is changed.
        store.revoke(lock, holder.session, 1)
        record_cancellation(store, record.path, RunRecord(record.value), Failure(_CANCELLED + by))
    is_cancelled = store.revoke(lock, holder.session, holder.token)
    if record is not None:
        errors = {one.number: one.error for one in attempts_in(record.path, store.read(record.path, True)[0])}
        is_cancelled = errors.get(record.run.summary.tries, "").startswith(_CANCELLED)
    if not is_cancelled:
        raise CoordError(
            f"The run of job {shown_job(name)} ended before it was cancelled. `coord job show` has its result."
        )
    return Cancelled(holder.owner, record and record.run.summary.key)


def _find_run(store: JobStore, name: str, key: str | None, wanted: str | None) -> tuple[str, JobHolder, Record | None]:
    """Return the exclusive lock of the run in progress, its holder, and the run's record if it has one."""
    store.read(NEWEST + name, True)  # this member may not have seen the start of the run yet
    records = _history(store, name)
    holder = store.holder(name)
    if wanted is not None:
        holder = _only_run(name, holder, wanted)
    if holder is None:
        refuse_set(find_job(store, name), "cancel")
        raise CoordError(f"Job {shown_job(name)} is not running. Nothing was changed.")
    if not holder.keys:
        record = records[-1] if records and records[-1].run.belongs_to(holder) else None
        if key is None or (record is not None and record.run.summary.key == key):
            return name, holder, record
    # The name of a lock has only the digest of a long key.
    known = {key_job(name, one.run.summary.key): one.run.summary.key for one in records}
    running = {known.get(lock, parse_job(lock).part): lock for lock in holder.keys}
    if key is None and len(running) > 1:
        raise CoordError(
            f"Job {shown_job(name)} is running for {len(running)} keys, including "
            f"{', '.join(map(repr, list(running)[:5]))}. Nothing was changed. Select one with `coord job cancel NAME "
            "--run KEY`."
        )
    key = key or next(iter(running))
    if (lock := running.get(key, key_job(name, key))) not in holder.keys:
        raise CoordError(f"Job {shown_job(name)} is not running for key {key!r}. Nothing was changed.")
    value, revision = store.read(path := record_path(name, key), False)
    run = read_run(path, value, revision)
    # The record is that of the key's next attempt if the lock has passed on since its holder was read.
    _only_run(name, store.holder(name), run_id(lock, holder.keys[lock]))
    return lock, holder.keys[lock], Record(run, path, value) if run is not None and run.belongs_to(holder) else None


def _only_run(name: str, holder: JobHolder | None, wanted: str) -> JobHolder:
    """Return `holder` without the keys of other runs than `wanted`. Raises CoordError if that run has ended."""
    if holder is not None:
        for lock, own in exclusive_holders(name, holder).items():
            if run_id(lock, own) == wanted:
                return holder._replace(keys={lock: own}) if holder.keys else holder
    raise CoordError(f"That run of job {shown_job(name)} has already ended. Nothing was changed.")


def remove(store: JobStore, name: str) -> None:
    """Delete all keys of a job. Raises CoordError if the job is running, or if a live worker serves it."""
    if item_of(name):
        return _remove_item(store, name)
    # The keys are read before the checks. If a run or a worker starts later, its write makes a delete fail.
    newest = store.read(NEWEST + name, True)[1]
    entries = [entry for prefix in (RETRY_DELAYS, SCHEDULES, RECORDS) for entry in entries_of(store, prefix, name)]
    # A stale timetable is not listed, but would still catch up on a missed run if it were declared again.
    job = list_jobs(store, name).get(name, JobStatus()) if entries else find_job(store, name)
    # A schedule that has never been served has nothing to delete, and would still be listed.
    if workers := job.workers or ([] if entries or job.set else job.declared_by):
        raise CoordError(
            f"Job {shown_job(name)} was not removed, because these workers still declare it: "
            f"{', '.join(workers[:5])}. Remove the schedule from the code and deploy first. To stop the job until "
            "then, pause it." + (" To remove one item, pass --item." if job.set else "")
        )
    if (job.summary and job.summary.state == RUNNING) or (job.set and job.set.counts[RUNNING]):
        raise CoordError(
            f"Job {shown_job(name)} was not removed, because it is running. Wait for the run, or cancel it."
        )
    if job.set is not None:
        # The timetables go last, so that the set remains known if the removal has to be repeated.
        for prefix in (COMPLETED, NEWEST, RECORDS, RETRY_DELAYS, SCHEDULES):
            entries += store.entries(prefix + items_prefix(name))
    if newest:
        _delete_one(store, name, NEWEST + name, newest)
    # The records and the pause go last, so that the job remains known if the removal has to be repeated.
    _delete(store, name, sorted(entries, key=lambda entry: is_pause_path(entry.key) and not has_item(entry.key)))


def _remove_item(store: JobStore, name: str) -> None:
    """Delete the keys of a set's item, starting with its timetable."""
    if not any(store.read(path, True)[1] for path in (timetable_path(name), NEWEST + name, COMPLETED + name)):
        find_job(store, name)
    # Every write of a run requires the timetable, so no key is added after this.
    store.delete(timetable_path(name))
    for prefix in (RETRY_DELAYS, SCHEDULES, RECORDS):
        _delete(store, name, entries_of(store, prefix, name))
    store.delete(COMPLETED + name)
    store.delete(NEWEST + name)


def _delete(store: JobStore, name: str, entries: list[Entry]) -> None:
    """Delete `entries` in order. Raises CoordError at the first key that has been written since it was read."""
    for some in batched(entries, DELETES_MAX):
        batch = {entry.key: entry.revision for entry in some}
        try:
            store.delete_together(batch)
        except store.errors:
            # A key has expired or changed, or the member cannot take the batch. Single deletes find out which.
            for path, revision in batch.items():
                _delete_one(store, name, path, revision)


def _delete_one(store: JobStore, name: str, path: str, revision: int) -> None:
    try:
        store.delete(path, revision)
    except store.errors as error:
        current = store.read(path, True)[1]
        if current == revision:
            raise
        if current:
            raise CoordError(
                f"Job {shown_job(name)} was not removed completely, because it is still in use: {path} has just "
                "changed. Stop the processes that run the job, and repeat the command."
            ) from error
