"""Takes a coordinator through the phases of a stop, which `coord._client.stop_state` defines.

`draining` (DRAINING) is the first step of an exit. `finish` (FINISHING) precedes the application's teardown, and is
called by plugins and by the exit. `finish_for_stop` (FINISHING, then CLOSING) is the first half of every `stop`.
Each step waits for jobs, leader hooks and shard functions. Only `finish_for_stop` ends the open blocks of locks.
If anything is still running after that, the session is left open. It ends when it expires, or as soon as a member on
the same machine finds that the process has exited.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from coord._features.calls.caller import Caller, CallerVar
from coord._features.elections.candidate import Candidate, begin_close_all
from coord._features.elections.term import Term
from coord._features.jobs.invocation import JobInvocation
from coord._features.jobs.records import RAN
from coord._features.jobs.timer import TIMER
from coord._features.locks import closing
from coord._features.locks.lock import has_outage
from coord._features.recipes.shards.worker import WORKERS
from coord._logs.logs import Log
from coord._process import stop_limits
from coord._process.exit_threads import has_children
from coord._process.shutdown import grace_seconds
from coord._records.names import job_of_lock, shown_job

_log = Log("coord.jobs")

_WAIT_LONGER = "To wait longer, use `coord worker --grace` or call stop(timeout=...)."

#: The candidates that were closed for the stop, each with its term.
_CLOSED_CANDIDATES: CallerVar[list[tuple[Candidate, Term | None]]] = CallerVar(list, per_lifetime=True)


@contextmanager
def draining(caller: Caller) -> Iterator[Callable[[float], None]]:
    """End the background work for an exit. Yields a function that waits for the work, given a timeout in seconds.

    Exit handlers may still use the coordinator. New runs are therefore rejected only until the block ends, and
    candidates without work stay open.
    """
    stop = caller.running_loop().stop_state
    try:
        with caller.jobs.condition:
            stop.is_draining = True
        _signal_work(caller, keep_idle=True)
        _warn_if_children_keep_running(caller)
        yield partial(_await_drained, caller)
    finally:
        stop.is_draining = False


def _warn_if_children_keep_running(caller: Caller) -> None:
    """Warn later if the process is a supervisor whose main thread has only started its children, as in django-q."""
    had_work = TIMER.get(caller) is not None or WORKERS.get(caller) or _CLOSED_CANDIDATES.get(caller)
    if had_work and caller.serving.active and has_children():
        loop = caller.running_loop()
        message = (
            "%s no longer runs its schedules, leader hooks and shard functions, because its main thread has ended. The "
            "process is only waiting for its child processes. To keep the work running, join them in the main thread."
        )
        loop.later(stop_limits.CHILDREN_SECONDS, partial(_log.warning, message, loop.name))


def _await_drained(caller: Caller, timeout: float) -> None:
    loop = caller.running_loop()
    if loop.stop_state.has_work_timed_out:
        return
    started = loop.clock()
    _await_work(caller, started + timeout)
    closing.await_calls(caller, started + stop_limits.for_calls(timeout))
    running, recording = _awaited_jobs(caller)
    if running:
        _log.warning(
            "%s: these jobs delayed the exit by %g s, and are still running: %s. Exit handlers run only after this "
            "wait, and after all tasks of executors have ended. To end a job sooner, signal it before the main "
            "thread ends.",
            loop.name,
            _seconds_waited(caller),
            running,
        )
    if recording:
        _log.warning("%s: %s", loop.name, _describe_unrecorded(caller, recording))
    if not running and not recording:
        loop.stop_state.work_signalled_at = None  # exit handlers may start other jobs much later


def begin_finishing(caller: Caller) -> None:
    """Set `stopping` for all leader hooks and shard functions, and reject new runs. Idempotent, and does not block."""
    stop = caller.running_loop().stop_state
    with caller.jobs.condition:
        stop.is_finishing = True
    _signal_work(caller, keep_idle=False)


def _signal_work(caller: Caller, *, keep_idle: bool) -> None:
    loop = caller.running_loop()
    if loop.stop_state.work_signalled_at is None:
        loop.stop_state.work_signalled_at = loop.clock()
    if (timer := TIMER.get(caller)) is not None:
        timer.begin_close()
    for worker in WORKERS.get(caller)[:]:
        worker.begin_close()
    _CLOSED_CANDIDATES.get(caller).extend(begin_close_all(caller, keep_idle=keep_idle))


def finish(caller: Caller, timeout: float) -> None:
    """Finish the running work ahead of the application's own teardown, which can still take locks."""
    loop = caller.running_loop()
    started = loop.clock()
    if loop.stop_state.grace_started_at is None:
        loop.stop_state.grace_started_at = started
    _signal_and_await_work(caller, timeout)
    closing.await_calls(caller, started + stop_limits.for_calls(timeout))


def _signal_and_await_work(caller: Caller, timeout: float) -> bool:
    """Call `begin_finishing`, and wait for the running work.

    Returns False if work is still running after `timeout` seconds, or if the caller is part of that work. The work's
    lock must then be kept. Once a wait has timed out, later calls return False immediately.
    """
    loop = caller.running_loop()
    if loop.stop_state.has_work_timed_out:
        return False
    deadline = loop.clock() + timeout
    begin_finishing(caller)
    finished = _await_work(caller, deadline)
    running, recording = ("", "") if finished else _awaited_jobs(caller)
    if running:
        if loop.local.own.lease.is_valid(loop.clock()):
            advice = _WAIT_LONGER
        else:
            advice = "Their functions are still running, and no result can be recorded without a valid session."
        _log.error(
            "%s is stopping, but these jobs did not finish within %g s and may run again elsewhere: %s. %s",
            loop.name,
            _seconds_waited(caller),
            running,
            advice,
        )
    if recording:
        _log.error("%s is stopping, but %s", loop.name, _describe_unrecorded(caller, recording))
    if (timer := TIMER.get(caller)) is not None:
        timer.await_withdrawals(deadline)
    loop.stop_state.has_work_timed_out = not finished and loop.clock() >= deadline
    return finished


def _await_work(caller: Caller, deadline: float) -> bool:
    loop = caller.running_loop()
    jobs = caller.jobs
    finished = True
    for candidate, term in dict(_CLOSED_CANDIDATES.get(caller)).items():
        finished &= candidate.stuck.await_tasks(term, deadline - loop.clock())
    for worker in WORKERS.get(caller)[:]:
        finished &= worker.wait_stopped(deadline)
    with jobs.condition:
        if jobs.threads and threading.get_ident() not in jobs.threads.values():
            loop.wait_for(jobs.condition, lambda: not jobs.threads, max(0.0, deadline - loop.clock()))
        return finished and not jobs.threads


def _seconds_waited(caller: Caller) -> float:
    loop = caller.running_loop()
    since = loop.stop_state.work_signalled_at
    return 0.0 if since is None else round(loop.clock() - since, 1)


def _describe_unrecorded(caller: Caller, names: str) -> str:
    loop = caller.running_loop()
    advice = _WAIT_LONGER  # a short timeout can end during an ordinary commit
    if has_outage(caller) or not loop.local.own.lease.is_valid(loop.clock()):
        advice = f"Keep the group available until its workers' jobs have ended. Cause: {caller.view.why_no_answer()}."
    return (
        f"after {_seconds_waited(caller):g} s, the group has not confirmed the records of these jobs, whose functions "
        f"are not running: {names}. They may run again. {advice}"
    )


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


def finish_for_stop(caller: Caller, timeout: float | None, close_seconds: float) -> tuple[bool, float]:
    """Finish the work and the open blocks for `stop(timeout)`.

    Returns whether all have ended, so that the session may be closed, and the seconds left for closing.

    close_seconds: the time for closing if `timeout` is None and no work is running.
    """
    loop = caller.running_loop()
    started = loop.clock()
    earlier = loop.stop_state.grace_started_at
    seconds = grace_seconds(0.0 if earlier is None else started - earlier) if timeout is None else timeout
    closing.exempt_enclosing(caller)  # another thread may be stopping the coordinator too
    finished = _signal_and_await_work(caller, seconds)
    closing.await_calls(caller, started + stop_limits.for_calls(seconds))
    loop.stop_state.is_closing = True
    if finished:
        begin_finishing(caller)  # another thread may have started a campaign during those waits
        finished = _await_work(caller, started + seconds)
    finished &= closing.end_blocks(caller, started + seconds)
    return finished, stop_limits.for_closing(timeout, loop.clock() - started, close_seconds)
