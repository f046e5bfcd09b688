"""Validates and performs the actions of the admin page, with the operations of the `coord` command."""

import json
from collections.abc import Callable
from datetime import datetime
from functools import partial
from typing import Any, NamedTuple

from coord._consensus.machine.commands import OWNER_BYTES_MAX
from coord._consensus.names import ELECTION_NAME_BYTES_MAX, item_job, shown_job
from coord._durations import deadline_after
from coord._extensions.dashboard.job_cache import JOB_CACHE
from coord._extensions.jobs import operations, triggers
from coord._extensions.jobs.controls import RUN_TRIGGERED, SCHEDULE_NAMES
from coord._extensions.jobs.listing import find_job, list_jobs
from coord._extensions.jobs.records import DONE, PAUSED, RUNNING, check_duration
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import Caller
from coord._features.elections.transfers.listing import list_elections
from coord._features.elections.transfers.operation import transfer
from coord._features.usage.arguments import NAME_BYTES_MAX, check_name
from coord._records.stored_values import TEXT_LENGTH_MAX
from coord._reporting.job_status import JobStatus
from coord.errors import CoordError, ErrorKind, OutcomeUnknown, kind_of

#: An action waits this many seconds for the group, and "run" waits as long for the result.
_SECONDS = 4.0
_TRANSFER = "transfer"
#: A transfer waits this many seconds for the successor, which is well below the request timeouts of web servers.
_TRANSFER_SECONDS = 10.0

type Reply = dict[str, Any]


class UnknownJob(CoordError):
    """The job has neither a schedule nor a record."""


class Action(NamedTuple):
    action: str
    name: str
    reason: str = ""
    duration: float | None = None
    #: Repeat a completed run.
    again: bool = False
    #: The next leader of an election.
    to: str | None = None
    #: An item of the set `name`.
    item: str | None = None
    #: The due time to run, in ISO 8601.
    due: str | None = None
    #: The `run_id` of the run to cancel.
    run: str | None = None
    #: The start of the pause to end, as a Unix timestamp.
    since: float | None = None
    #: The token of the leadership to transfer. JavaScript would round it as a number.
    token: str | None = None

    @property
    def job(self) -> str:
        return self.name if self.item is None else item_job(self.name, self.item)

    @property
    def subject(self) -> str:
        return "election" if self.action == _TRANSFER else "job"


def parse_action(body: bytes) -> Action:
    """Return the action that a request's body describes. Raises ValueError, TypeError or ConfigurationError."""
    try:
        fields = json.loads(body)
        action = Action(**{field: value for field, value in fields.items() if value is not None})
    except ValueError, TypeError, AttributeError, RecursionError:
        raise ValueError(
            'The body is invalid. Send a JSON object with "action" and "name". Only "reason", "duration", "again", '
            '"item", "due", "run", "since", "token" and "to" may be added.'
        ) from None
    if action.action not in (known := [*_ACTIONS, _TRANSFER]):
        raise ValueError(f"The action {action.action!r:.50} is unknown. Send one of: {', '.join(known)}.")
    is_transfer = action.action == _TRANSFER
    check_name(action.name, action.subject, ELECTION_NAME_BYTES_MAX if is_transfer else NAME_BYTES_MAX)
    if action.to is not None:
        check_name(action.to, "candidate", OWNER_BYTES_MAX)
        if not is_transfer:
            raise ValueError('Only "transfer" accepts "to".')
    if action.item is not None:
        check_name(action.item, "item", NAME_BYTES_MAX)
        if action.action not in ("run", "cancel"):
            raise ValueError('Only "run" and "cancel" accept "item".')
    if _due_of(action) is not None and action.action != "run":
        raise ValueError('Only "run" accepts "due".')
    if action.action == "cancel" and not isinstance(action.run, str):
        raise ValueError('The request does not name the "run" to cancel. Nothing was changed. Reload the page.')
    if action.run is not None and action.action != "cancel":
        raise ValueError('Only "cancel" accepts "run".')
    if action.since is not None and (action.action != "resume" or type(action.since) not in (int, float)):
        raise ValueError('Only "resume" accepts "since", which must be a number.')
    if action.token is not None and not (is_transfer and isinstance(action.token, str)):
        raise ValueError('Only "transfer" accepts "token", which must be a string.')
    check_duration("duration", action.duration)
    reason = action.reason
    if (
        not isinstance(reason, str)
        or len(reason) > TEXT_LENGTH_MAX
        or reason.encode(errors="ignore").decode() != reason
    ):
        raise ValueError(f"The reason is invalid. Send text of up to {TEXT_LENGTH_MAX} characters.")
    if not isinstance(action.again, bool):
        raise TypeError('"again" is invalid. Send true or false.')
    if (action.duration is not None and action.action != "pause") or (action.again and action.action != "run"):
        raise ValueError('Only "pause" accepts a duration, and only "run" accepts "again".')
    return action


def _due_of(action: Action) -> datetime | None:
    try:
        return None if action.due is None else datetime.fromisoformat(action.due)
    except ValueError, TypeError:
        raise ValueError('"due" is invalid. Send a time such as "2026-12-20T02:00:00+00:00".') from None


def perform(caller: Caller, action: Action, user: str) -> Reply:
    """Perform the action, and return a reply with a `message`. Blocks for a few seconds, and raises CoordError.

    If the message describes a state, the reply has that `state` too. The page shows the message only while it lasts.
    """
    caller.await_start(_SECONDS)
    if action.action == _TRANSFER:
        store = CoordinatorStore(caller, timeout=_SECONDS)
        lookup = partial(list_elections, caller, timeout=_SECONDS)
        handover = transfer(store, lookup, action.name, action.to, _TRANSFER_SECONDS, action.token)
        return {"message": handover.describe(), "state": {"leader": handover.leader}}
    store = CoordinatorStore(caller)
    store.deadline = deadline_after(store.clock(), _SECONDS)
    job = list_jobs(store, action.name).get(action.name)
    # Inside `coord.testing.in_memory`, a schedule is not stored before its first run.
    if job is None and action.name not in SCHEDULE_NAMES.get(caller):
        raise UnknownJob(f"There is no job {action.name!r} with a schedule or a recorded run.")
    if action.item is not None:
        job = find_job(store, action.job)
    if job is not None and action.action in ("run", "cancel"):
        operations.refuse_set(job, action.action)
    try:
        return _ACTIONS[action.action](_Request(caller, store, action, job or JobStatus(), user))
    finally:
        JOB_CACHE.get(caller).expire()


class _Request(NamedTuple):
    caller: Caller
    store: CoordinatorStore
    action: Action
    job: JobStatus
    user: str


def _pause(request: _Request) -> Reply:
    _, store, action, job, user = request
    pause = operations.pause(store, action.name, user, action.duration, action.reason, replace=False)
    run = f" Its run in {job.summary.by} was not cancelled." if job.summary and job.summary.state == RUNNING else ""
    if job.set is not None:
        run = " Its runs in progress were not cancelled." if job.set.counts[RUNNING] else ""
    return {"message": f"{action.name} is paused.{run}", "state": {"paused_since": pause.since}}


def _resume(request: _Request) -> Reply:
    name = request.action.name
    is_resumed = operations.resume(request.store, name, request.user, request.action.since)
    message = f"{name} was resumed." if is_resumed else f"{name} was not paused."
    return {"message": message, "state": {"paused_since": None}}


def _cancel(request: _Request) -> Reply:
    _, store, action, _, user = request
    name = shown_job(action.job, quoted=False)
    worker, key = operations.cancel(store, action.job, user, run=action.run)
    if key:
        name += f" for {key!r}"
    return {"message": f"The run of {name} in {worker} was cancelled, and counts as failed. {operations.CANCEL_EFFECT}"}


def _run(request: _Request) -> Reply:
    caller, store, action, job, user = request
    name = shown_job(action.job, quoted=False)
    due = _due_of(action)
    is_declared = action.item is not None or action.name in SCHEDULE_NAMES.get(caller)
    paused = " It remains paused." if job.state == PAUSED else ""
    try:
        if (run_in_memory := RUN_TRIGGERED.get(caller)) is not None and is_declared:
            has_run = run_in_memory(caller, action.job, due, action.again, _SECONDS).outcome != DONE
        else:
            store.deadline = deadline_after(store.clock() + triggers.WITHDRAW_SECONDS, _SECONDS)
            attempt = triggers.trigger(store, action.job, user, due, action.again, _SECONDS)[1]
            if attempt is not None and attempt.state != DONE:
                cause = attempt.error or "it was interrupted"
                raise CoordError(f"Job {shown_job(action.job)} failed in {attempt.worker}: {cause}")
            has_run = attempt is not None
    except OutcomeUnknown as error:
        if kind_of(error) != ErrorKind.STILL_RUNNING:
            raise
        return {"message": f"{name} has started, and was still running after {_SECONDS:g} s.{paused}"}
    if not has_run:
        which = "its latest due time" if due is None else "that due time"
        return {"message": f"{name} was not run, because {which} has already completed.", "completed": True}
    return {"message": f"{name} ran successfully.{paused}"}


_ACTIONS: dict[str, Callable[[_Request], Reply]] = {"pause": _pause, "resume": _resume, "run": _run, "cancel": _cancel}
