"""Triggers and retries jobs inside `coord.testing.in_memory`, where no timer is running."""

from __future__ import annotations

import math
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING

from coord._concurrency.threads import ReentrantEvent, wait_in_slices
from coord._consensus.names import item_of, set_of, shown_job
from coord._coordinator.coordinator import Coordinator
from coord._extensions.jobs.controls import RUN_TRIGGERED
from coord._extensions.jobs.definition import DECLARED, Schedule
from coord._extensions.jobs.once import execute
from coord._extensions.jobs.records import BUSY, RAN, RETRY_DELAYS, JobRun
from coord._extensions.jobs.sets.definition import SETS
from coord._extensions.jobs.sets.store import find_item
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import Caller, caller_of
from coord._features.config.config_map import ConfigMap
from coord._features.work import WorkCall
from coord._records.job_pause import read_pause
from coord._records.job_trigger import Trigger, new_trigger_path
from coord._records.work import Work
from coord.aio import coordinator as aio
from coord.aio.bridge import spawn
from coord.errors import ConfigurationError, CoordError, ErrorKind, OutcomeUnknown, with_kind

if TYPE_CHECKING:
    from coord._features.locks.hold import Hold


def skip_retry_delays(coordinator: Coordinator | aio.Coordinator) -> None:
    """End the retry delay of every failed job, so that the next call of the job is its retry.

    Attempt counts and pauses do not change. Call it without `await`, even for an async coordinator. Raises RuntimeError
    outside `in_memory`, and TypeError if the argument is not a coordinator.
    """
    handle = coordinator.sync if isinstance(coordinator, aio.Coordinator) else coordinator
    if not isinstance(handle, Coordinator):
        raise TypeError(f"skip_retry_delays expects the coordinator that was passed to in_memory, not {handle!r}.")
    caller = caller_of(handle)
    if RUN_TRIGGERED.get(caller) is None:
        raise RuntimeError(
            f"No retry delay was skipped, because {handle!r} uses its real group. Call skip_retry_delays inside "
            "coord.testing.in_memory, with the same coordinator."
        )
    config = ConfigMap(caller)
    for path, value in config.items(RETRY_DELAYS, linearizable=True):
        if read_pause(path, value) is None:
            config.delete(path)


def run_triggered(caller: Caller, name: str, due: datetime | None, again: bool, seconds: float) -> JobRun:
    """Implement `Job.trigger`. As in a serving worker, the run has its own thread, and `wrap_work` applies."""
    schedule = _schedule_of(caller, name)
    store = schedule.new_store()
    # No request is stored, so its revision is 0.
    trigger = Trigger(new_trigger_path(name), 0, store.name, due.isoformat() if due else "", again)
    try:
        at, run = schedule.prepare_triggered_run(store, trigger)
    except (ValueError, OverflowError) as error:
        raise ConfigurationError(str(error)) from None

    def call(hold: Hold) -> None:
        schedule.call(at, hold, run, WorkCall(caller, Work("schedule", set_of(name)), hold.check, run.log_failure))

    ended = ReentrantEvent()
    run.on_cancel = ended.set  # a cancelled run has ended, even if its function never returns
    result = spawn(partial(execute, schedule.job, run, call))
    result.add_done_callback(lambda _: ended.set())
    if not wait_in_slices(ended.wait, None if seconds == math.inf else seconds):
        message = f"Job {shown_job(name)} is still running after {seconds:g} s. Pass a longer timeout."
        raise with_kind(ErrorKind.STILL_RUNNING, OutcomeUnknown(message))
    if run.outcome == RAN and run.is_cancelled:
        raise CoordError(f"Job {shown_job(name)} failed in {store.name}: it exceeded its time_limit or was cancelled.")
    if run.outcome == RAN and (failure := result.exception()) is not None:
        raise CoordError(f"Job {shown_job(name)} failed in {store.name}: {failure!r}") from failure
    if run.is_skipped:
        raise CoordError(f"Job {shown_job(name)} was not run, because its leader_only or locked decorator skipped it.")
    if result.result().outcome == BUSY:
        raise CoordError(f"Job {shown_job(name)} was not run, because it is already running. Wait for that run.")
    return schedule.record_manual_run(at, JobRun(run.outcome, run.key))


def _schedule_of(caller: Caller, name: str) -> Schedule:
    if not item_of(name):
        return DECLARED.get(caller)[name]
    if (definition := SETS.get(caller).get(set_of(name))) is None:
        raise CoordError(f"Job {shown_job(name)} was not run, because this process has withdrawn its set.")
    return definition.item(name, find_item(CoordinatorStore(caller), name)[0])
