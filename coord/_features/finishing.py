"""Finishes a coordinator's work before it stops: runs of jobs, leader hooks and shard functions, then open blocks."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from coord._features.calls.caller import Caller, CallerVar
from coord._features.elections.candidate import Candidate, begin_close_all
from coord._features.elections.term import Term
from coord._features.jobs.timer import TIMER
from coord._features.locks import closing
from coord._features.recipes.shards.worker import WORKERS
from coord._platform.logs import Log
from coord._process import stop_limits
from coord._process.exit_threads import has_children
from coord._process.shutdown import grace_seconds
from coord._records.names import job_of_lock, shown_job

_log = Log("coord.jobs")

#: When `finish` was first called. A later `stop` continues that grace period.
_STARTED_AT: CallerVar[float | None] = CallerVar(lambda: None, per_run=True)
#: The candidates that were closed for the stop, each with its term.
_CLOSING: CallerVar[list[tuple[Candidate, Term | None]]] = CallerVar(list, per_run=True)
#: Whether `begin_finishing` has been called, after which runs are rejected permanently.
_IS_FINISHING: CallerVar[bool] = CallerVar(bool, per_run=True)


@contextmanager
def draining(caller: Caller) -> Iterator[Callable[[float], None]]:
    """End the background work for an exit. Yields a function that waits for the work, given a timeout in seconds.

    Exit handlers may still use the coordinator. New runs are therefore rejected only until the block ends, and
    candidates without work stay open.
    """
    jobs = caller.jobs
    try:
        _signal_work(caller, keep_idle=True)
        _warn_if_children_keep_running(caller)
        yield partial(_await_drained, caller)
    finally:
        with jobs.condition:
            jobs.stopping = _IS_FINISHING.get(caller)


def _warn_if_children_keep_running(caller: Caller) -> None:
    """Warn later if the process is a supervisor whose main thread has only started its children, as in django-q."""
    had_work = TIMER.get(caller) is not None or WORKERS.get(caller) or _CLOSING.get(caller)
    if had_work and caller.serving.active and has_children():
        loop = caller.running_loop()
        message = (
            "%s no longer runs its schedules, leader hooks and shard functions, because its main thread has ended. The "
            "process is only waiting for its child processes. To keep the work running, join them in the main thread."
        )
        loop.later(stop_limits.CHILDREN_SECONDS, partial(_log.warning, message, loop.name))


def _await_drained(caller: Caller, timeout: float) -> None:
    if caller.jobs.timed_out:
        return
    loop = caller.running_loop()
    started = loop.clock()
    _await_work(caller, started + timeout)
    closing.await_calls(caller, started + stop_limits.for_calls(timeout))
    if names := _awaited_jobs(caller):
        _log.warning(
            "%s: these jobs delayed the exit by %g s, and are still running: %s. Exit handlers run only after this "
            "wait, and after all tasks of executors have ended. To end a job sooner, signal it before the main "
            "thread ends.",
            loop.name,
            round(timeout, 1),
            names,
        )


def begin_finishing(caller: Caller) -> None:
    """Set `stopping` for all leader hooks and shard functions, and reject new runs. Idempotent, and does not block."""
    _IS_FINISHING.set(caller, True)
    _signal_work(caller, keep_idle=False)


def _signal_work(caller: Caller, *, keep_idle: bool) -> None:
    with caller.jobs.condition:
        caller.jobs.stopping = True
    if (timer := TIMER.get(caller)) is not None:
        timer.begin_close()
    for worker in WORKERS.get(caller)[:]:
        worker.begin_close()
    _CLOSING.get(caller).extend(begin_close_all(caller, keep_idle=keep_idle))


def finish(caller: Caller, timeout: float) -> None:
    """Finish the running work ahead of the application's own teardown, which can still take locks."""
    started = caller.running_loop().clock()
    if _STARTED_AT.get(caller) is None:
        _STARTED_AT.set(caller, started)
    _finish_work(caller, timeout)
    closing.await_calls(caller, started + stop_limits.for_calls(timeout))


def _finish_work(caller: Caller, timeout: float) -> bool:
    """Call `begin_finishing`, and wait for the running work.

    Returns False if work is still running after `timeout` seconds, or if the caller is part of that work. The work's
    lock must then be kept. Once a wait has timed out, later calls return False immediately.
    """
    loop = caller.running_loop()
    jobs = caller.jobs
    if jobs.timed_out:
        return False
    deadline = loop.clock() + timeout
    begin_finishing(caller)
    finished = _await_work(caller, deadline)
    if not finished and (names := _awaited_jobs(caller)):
        if loop.engine.lease.is_valid(loop.clock()):
            advice = "To wait longer, use `coord worker --grace` or call stop(timeout=...)."
        else:
            advice = "Their functions may have ended, but no result can be recorded without a valid session."
        _log.error(
            "%s is stopping, but these jobs did not finish within %g s and may run again elsewhere: %s. %s",
            loop.name,
            round(timeout, 1),
            names,
            advice,
        )
    if (timer := TIMER.get(caller)) is not None:
        timer.await_withdrawals(deadline)
    jobs.timed_out = not finished and loop.clock() >= deadline
    return finished


def _await_work(caller: Caller, deadline: float) -> bool:
    loop = caller.running_loop()
    jobs = caller.jobs
    finished = True
    for candidate, term in dict(_CLOSING.get(caller)).items():
        finished &= candidate.stuck.await_tasks(term, deadline - loop.clock())
    for worker in WORKERS.get(caller)[:]:
        finished &= worker.wait_stopped(deadline)
    with jobs.condition:
        if jobs.threads and threading.get_ident() not in jobs.threads.values():
            loop.wait_for(jobs.condition, lambda: not jobs.threads, max(0.0, deadline - loop.clock()))
        return finished and not jobs.threads


def _awaited_jobs(caller: Caller) -> str:
    """Return the names of the running jobs, or "" if this thread runs a job and so has not waited."""
    jobs = caller.jobs
    with jobs.condition:
        if threading.get_ident() in jobs.threads.values():
            return ""
        return ", ".join(sorted(shown_job(job_of_lock(lock), quoted=False) for lock, _ in jobs.executing))


def finish_for_stop(caller: Caller, timeout: float | None, close_seconds: float) -> tuple[bool, float]:
    """Finish the work and the open blocks for `stop(timeout)`.

    Returns whether all have ended, so that the session may be closed, and the seconds left for closing.

    close_seconds: the time for closing if `timeout` is None and no work is running.
    """
    clock = caller.running_loop().clock
    started = clock()
    earlier = _STARTED_AT.get(caller)
    seconds = grace_seconds(0.0 if earlier is None else started - earlier) if timeout is None else timeout
    closing.exempt_enclosing(caller)  # another thread may be stopping the coordinator too
    finished = _finish_work(caller, seconds)
    closing.await_calls(caller, started + stop_limits.for_calls(seconds))
    closing.refuse_locks(caller)
    if finished:
        begin_finishing(caller)  # another thread may have started a campaign during those waits
        finished = _await_work(caller, started + seconds)
    finished &= closing.end_blocks(caller, started + seconds)
    return finished, stop_limits.for_closing(timeout, clock() - started, close_seconds)
