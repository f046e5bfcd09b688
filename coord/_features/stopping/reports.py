"""Logs the code that delays a stop, or that is still running after it."""

from __future__ import annotations

import threading
from collections import Counter
from functools import partial

from coord._features.calls.caller import Caller
from coord._features.jobs.invocation import JobInvocation
from coord._features.jobs.records import RAN
from coord._features.locks.lock import has_outage
from coord._logs.logs import Log
from coord._process.exit_threads import has_children
from coord._records.names import job_of_lock, shown_job

_log = Log("coord.jobs")
_locks_log = Log("coord.locks")

#: An exit that waits longer than this for child processes is reported. gunicorn and Kubernetes would have killed it.
_CHILDREN_SECONDS = 30.0
#: The number of blocks that a warning names.
_NAMED_MAX = 20

_WAIT_LONGER = "To wait longer, use `coord worker --grace` or call stop(timeout=...)."


def warn_if_children_keep_running(caller: Caller) -> None:
    """Warn later if the process is a supervisor whose main thread has only started its children, as in django-q."""
    if caller.serving.active and has_children():
        loop = caller.running_loop()
        message = (
            "%s no longer runs its schedules, leader hooks and shard functions, because its main thread has ended. The "
            "process is only waiting for its child processes. To keep the work running, join them in the main thread."
        )
        loop.later(_CHILDREN_SECONDS, partial(_log.warning, message, loop.name))


def log_unfinished_jobs(caller: Caller, waited: float, *, is_drain: bool) -> None:
    """Log the jobs that remain after `waited` seconds. After a drain they get more time, so that is only a warning."""
    loop = caller.running_loop()
    running, recording = _awaited_jobs(caller)
    waited = round(waited, 1)
    has_session = loop.local.own.lease.is_valid(loop.clock())
    if running and is_drain:
        message = (
            "%s: these jobs delayed the exit by %g s, and are still running: %s. Exit handlers run only after this "
            "wait, and after all tasks of executors have ended. To end a job sooner, signal it before the main "
            "thread ends."
        )
        _log.warning(message, loop.name, waited, running)
    elif running:
        message = "%s is stopping, but these jobs did not finish within %g s and may run again elsewhere: %s. %s"
        no_session = "Their functions are still running, and no result can be recorded without a valid session."
        _log.error(message, loop.name, waited, running, _WAIT_LONGER if has_session else no_session)
    if recording:
        advice = _WAIT_LONGER  # a short timeout can end during an ordinary commit
        if has_outage(caller) or not has_session:
            cause = caller.view.why_no_answer()
            advice = f"Keep the group available until its workers' jobs have ended. Cause: {cause}."
        message = (
            f"after {waited:g} s, the group has not confirmed the records of these jobs, whose functions are not "
            f"running: {recording}. They may run again. {advice}"
        )
        if is_drain:
            _log.warning("%s: %s", loop.name, message)
        else:
            _log.error("%s is stopping, but %s", loop.name, message)


def _awaited_jobs(caller: Caller) -> tuple[str, str]:
    """Return the names of the jobs whose functions are running, and of those that only wait for the group.

    Both are empty if this thread runs a job and so has not waited.
    """
    jobs = caller.jobs
    with jobs.condition:
        if threading.get_ident() in jobs.threads.values():
            return "", ""
        locks = Counter(lock for lock, _ in jobs.executing)
        runs = [run for run in jobs.threads if isinstance(run, JobInvocation)]
    idle = Counter(run.lock_name for run in runs if run.outcome != RAN or run.holds.losses.has_returned)
    return _job_names(locks - idle), _job_names(idle)


def _job_names(locks: Counter[str]) -> str:
    return ", ".join(sorted(shown_job(job_of_lock(lock), quoted=False) for lock in locks))


def warn_about_blocks(caller: Caller, descriptions: set[str]) -> None:
    names = sorted(descriptions)
    if len(names) > _NAMED_MAX:
        names[_NAMED_MAX:] = [f"{len(names) - _NAMED_MAX} more"]
    _locks_log.warning(
        "%s is stopping, but this code is still running: %s. The session is kept, so other processes may have to wait "
        "until it expires. For a faster handover, return when `hold.stopping` or `leadership.stopping` is set. "
        "Blocks get that signal only after all jobs and hooks have finished.",
        caller.running_loop().name,
        ", ".join(names),
    )
