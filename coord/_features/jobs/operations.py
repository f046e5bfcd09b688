"""Pauses, resumes, cancels and removes jobs, for `coord job` and the methods of a job.

All functions block until the group responds. `by` names the person or process that asked.
"""

from __future__ import annotations

from contextlib import suppress

from coord._consensus.wire.job_pause import Pause, pause_path, read_pause
from coord._consensus.wire.job_summary import TEXT_LENGTH_MAX, summarize
from coord._consensus.wire.timetable import SCHEDULES
from coord._consensus.wire.version import active
from coord._features.jobs.attempts import Attempt, attempts_in
from coord._features.jobs.listing import find_job, items_of
from coord._features.jobs.recorder import record_cancellation
from coord._features.jobs.records import NEWEST, RECORDS, RETRY_DELAYS, RUNNING, check_duration, record_path
from coord._features.jobs.rules import Failure, Put, Update
from coord._features.jobs.store import JobStore
from coord.errors import ConfigurationError, CoordError

#: A pause stays on record for this many seconds after its end.
_KEEP_SECONDS = 7 * 86_400.0
#: This many of a job's latest runs are checked for workers that would ignore a pause.
_RECENT_RUNS = 20
_CANCELLED = "cancelled by "


def pause(store: JobStore, name: str, by: str, duration: float | None, reason: str) -> Pause:
    """Prevent new runs, for `duration` seconds or until a resume. Warn if an older worker would ignore this."""
    check_duration("duration", duration)
    if not isinstance(reason, str) or len(reason) > TEXT_LENGTH_MAX:
        raise ConfigurationError(f"The reason is invalid. Pass a string of up to {TEXT_LENGTH_MAX} characters.")
    now = store.now()
    paused = Pause(name, by, reason, now, None if duration is None else now + duration)
    ttl = None if duration is None else max(duration, _KEEP_SECONDS)
    store.commit(Update({}, [Put(pause_path(name), paused._asdict(), ttl)]))
    with suppress(*store.errors):  # the pause has taken effect, so the call must not fail
        if evidence := _older_workers(store, name):
            store.warn(
                f"Workers of coord 0.2.0 or earlier ignore the pause of {name!r}. {evidence} Stop or upgrade them."
            )
    return paused


def _older_workers(store: JobStore, name: str) -> str:
    """Return why the job may have workers of 0.2.0 or earlier, or ""."""
    if (version := store.protocol_version) and not active("paused jobs", version):
        return "The group still has such a member or worker."
    # Clients do not affect the cluster protocol version, but their records lack a newer field.
    runs = [(run, "delay" in item[1]) for item in items_of(store, RECORDS, name) if (run := summarize(*item))]
    is_current = {run.by: current for run, current in sorted(runs, key=lambda pair: pair[0].began)[-_RECENT_RUNS:]}
    older = sorted(worker for worker, current in is_current.items() if not current)
    return f"These workers ran the job recently with such a release: {', '.join(older)}." if older else ""


def resume(store: JobStore, name: str, by: str) -> bool:
    """End the job's pause. Return False if it was not paused."""
    path, now = pause_path(name), store.now()
    paused = read_pause(path, store.read(path, True)[0])
    if paused is None or not paused.is_active(now):
        return False
    store.commit(Update({}, [Put(path, paused._replace(until=now, resumed_by=by)._asdict(), _KEEP_SECONDS)]))
    return True


def cancel(store: JobStore, name: str, by: str) -> Attempt:
    """Record the running attempt as failed, revoke its hold, and return it. Raises CoordError if none is running."""
    store.read(NEWEST + name, True)  # this member may not have seen the start of the run yet
    holder = store.holder(name)
    attempt = next(iter(find_job(store, name).attempts), None)
    # An earlier cancel may have been interrupted after it changed the record.
    is_current = attempt is not None and (attempt.state == RUNNING or attempt.error.startswith(_CANCELLED))
    if holder is None or attempt is None or not is_current or holder != store.holder(name):
        raise CoordError(f"Job {name!r} is not running. Nothing was changed.")
    # No hold has this token. A missing permission or an older group must fail before the record is changed.
    store.revoke(name, holder.session, 1)
    path = record_path(name, attempt.key)
    record_cancellation(store, path, attempt.began, Failure(_CANCELLED + by))
    store.revoke(name, holder.session, holder.token)
    errors = {one.began: one.error for one in attempts_in(path, store.read(path, True)[0])}
    if not errors.get(attempt.began, "").startswith(_CANCELLED):
        raise CoordError(f"The run of job {name!r} ended before it was cancelled. `coord job show` has its result.")
    return attempt


def remove(store: JobStore, name: str) -> None:
    """Delete all keys of a job. Raises CoordError if the job is running, or if a live worker serves it."""
    job = find_job(store, name)
    if job.workers:
        raise CoordError(
            f"Job {name!r} was not removed, because these workers still declare it: {', '.join(job.workers[:5])}. "
            "Remove the schedule from the code and deploy first. To stop the job until then, pause it."
        )
    if job.attempts and job.attempts[0].state == RUNNING:
        raise CoordError(f"Job {name!r} was not removed, because it is running. Wait for the run, or cancel it.")
    if evidence := _older_workers(store, name):
        store.warn(f"A worker of coord 0.2.0 may still declare {name!r}, and would create it again. {evidence}")
    # The records and the pause go last, so that the job remains known if the removal has to be repeated.
    paths = [path for prefix in (RETRY_DELAYS, SCHEDULES, RECORDS) for path, _ in items_of(store, prefix, name)]
    for path in [NEWEST + name, *paths, pause_path(name)]:
        store.delete(path)
