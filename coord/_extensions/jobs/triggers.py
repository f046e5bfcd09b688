"""Asks a serving worker to run a schedule now.

A *trigger* is a config key that all serving workers watch. One worker replaces it with an answer, in the transaction
that starts the run, so a trigger runs at most once. The requester then polls the run's record.
"""

import math
from contextlib import suppress
from datetime import datetime
from typing import Any

from coord._consensus.names import item_of, set_of, shown_job
from coord._extensions.jobs.listing import serving_workers
from coord._extensions.jobs.records import DONE, RUNNING, record_path
from coord._extensions.jobs.sets.store import completed_dues, find_item
from coord._extensions.jobs.store import JobStore
from coord._extensions.jobs.successes import due_of
from coord._records.job_attempts import Attempt, attempts_in
from coord._records.job_record import RunRecord
from coord._records.job_state import read_run
from coord._records.job_summary import INTERRUPTED
from coord._records.job_trigger import new_trigger_path, trigger_fields
from coord._records.update import Put, Update
from coord.errors import ConfigurationError, CoordError, ErrorKind, OutcomeUnknown, with_kind

#: Seconds to wait for a worker to start the run, and for a worker that has just started to list its schedules.
_START_SECONDS, _ANNOUNCE_SECONDS = 15.0, 5.0
#: The requester gives up on a run after the group has been unreachable for this many seconds.
_OUTAGE_SECONDS = 60.0
_POLL_SECONDS = 0.2
#: Seconds that the requester may take beyond its timeout to withdraw a trigger.
WITHDRAW_SECONDS = 2.0


def trigger(
    store: JobStore, name: str, by: str, due: datetime | None, again: bool, seconds: float
) -> tuple[str, Attempt | None]:
    """Have a worker run the job, and wait up to `seconds`. A naive `due` is in the schedule's time zone.

    Returns the period key and the finished attempt, which is None if the run had already completed. Raises
    ConfigurationError for an invalid `due`, CoordError if no worker starts the run, and OutcomeUnknown on timeout.
    """
    started_at = store.clock()
    if item_of(name):
        find_item(store, name)
    while set_of(name) not in serving_workers(store):
        if store.clock() >= started_at + min(seconds, _ANNOUNCE_SECONDS):
            raise CoordError(
                f"Job {shown_job(name)} was not run, because no live worker declares it as a schedule. Start a worker "
                "that serves it. A `once` job runs only when it is called."
            )
        store.sleep(_POLL_SECONDS)
    request = trigger_fields(by, due, again)
    answer = _request(store, name, request, started_at + min(seconds, _START_SECONDS))
    if "error" in answer:
        raise ConfigurationError(answer["error"])
    key, number = answer["key"], answer.get("tries")
    return key, None if number is None else _wait_for_end(store, name, key, number, started_at + seconds)


def _request(store: JobStore, name: str, request: dict[str, Any], deadline: float) -> Any:
    """Write a trigger, and return its answer. A trigger that has none by `deadline` is withdrawn."""
    path = new_trigger_path(name)
    try:
        store.commit(Update({}, [Put(path, request, 2 * _START_SECONDS)]))
        while True:
            store.sleep(_POLL_SECONDS)
            is_late = store.clock() >= deadline
            try:
                value, revision = store.read(path, False)
                if revision and value != request:
                    return value
                if is_late and revision:
                    store.delete(path, revision)
                    break
            except store.errors as error:
                # A worker has answered just now, or the member is restarting.
                if store.clock() >= deadline + WITHDRAW_SECONDS:
                    raise OutcomeUnknown(
                        f"The request to run job {shown_job(name)} could not be withdrawn, so the job may still run. "
                        "Check `coord job show`."
                    ) from error
            else:
                if is_late:
                    raise OutcomeUnknown(
                        f"The request to run job {shown_job(name)} has expired. Check `coord job show`."
                    )
    finally:
        with suppress(*store.errors):  # it expires anyway
            store.delete(path)
    if (holder := store.holder(name)) is not None:
        raise CoordError(
            f"Job {shown_job(name)} was not run, because it is running in {holder.owner}. Wait, or cancel that run."
        )
    slots = " Its set may have max_running runs already." if item_of(name) else ""
    raise CoordError(
        f"Job {shown_job(name)} was not run, because no worker started it in time.{slots} Check the workers' logs."
    )


def _wait_for_end(store: JobStore, name: str, key: str, number: int, deadline: float) -> Attempt:
    path = record_path(name, key)
    failing_since = math.inf
    problem: str | None = None
    resumes_by = -math.inf
    began = store.now()
    while True:
        try:
            # The run has started, so the holder can be read first. The record is then final if the run lost the lock.
            holder, (record, revision) = store.holder(name), store.read(path, False)
            attempt = next((one for one in attempts_in(path, record) if one.number == number), None)
            if attempt is not None and attempt.state != RUNNING:
                return attempt
            if attempt is None and item_of(name) and due_of(key) in completed_dues(store, name)[0]:
                # The success of a single run has deleted its record.
                return Attempt(key, number, DONE, "a worker", began, store.now(), "", "", "")
            is_interrupted = (run := read_run(path, record, revision)) and not run.belongs_to(holder)
            if (
                attempt is not None
                and is_interrupted
                and not (RunRecord(record).is_resumable and store.clock() < resumes_by)
            ):
                return attempt._replace(state=INTERRUPTED)
            # A run that outlives its record's TTL writes the record again when it ends.
            if attempt is None and (revision or holder is None):
                problem = "its record has been deleted"
                break
            failing_since = math.inf
            problem = None
        except store.errors as error:
            failing_since, problem = min(failing_since, store.clock()), str(error)
            resumes_by = store.clock() + _OUTAGE_SECONDS
        if store.clock() >= min(deadline, failing_since + _OUTAGE_SECONDS):
            break
        store.sleep(_POLL_SECONDS)
    if problem is None:
        raise with_kind(ErrorKind.STILL_RUNNING, _unknown_result(name, "it is still running"))
    raise _unknown_result(name, problem)


def _unknown_result(name: str, why: str) -> OutcomeUnknown:
    return OutcomeUnknown(
        f"Job {shown_job(name)} has started, but its result is unknown: {why}. Check `coord job show`."
    )
