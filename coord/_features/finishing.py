"""Finishes a coordinator's work before it stops: runs of jobs, leader hooks and shard functions."""

from __future__ import annotations

import threading

from coord._consensus.wire.job_summary import LOCK
from coord._features.calls.caller import Caller, CallerVar
from coord._features.candidate import Candidate
from coord._features.election import begin_close_all
from coord._features.election_term import Term
from coord._features.jobs.timer import TIMER
from coord._features.recipes.shards.worker import WORKERS
from coord._platform.logs import Log
from coord._platform.shutdown import FINISH_SECONDS, STOP_SECONDS

_log = Log("coord.jobs")

#: Seconds for closing after the work has used up an explicit timeout. A member needs them to leave its group.
_CLOSE_SECONDS = 1.0
#: The candidates that were closed for the stop, each with its term.
_CLOSING: CallerVar[list[tuple[Candidate, Term | None]]] = CallerVar(list, per_run=True)


def begin_finishing(caller: Caller) -> None:
    """Set `stopping` for all leader hooks and shard functions, and reject new runs. Idempotent, and does not block."""
    with caller.jobs.condition:
        caller.jobs.stopping = True
    if (timer := TIMER.get(caller)) is not None:
        timer.begin_close()
    for worker in WORKERS.get(caller)[:]:
        worker.begin_close()
    _CLOSING.get(caller).extend(begin_close_all(caller))


def finish(caller: Caller, timeout: float) -> bool:
    """Call `begin_finishing`, and wait for the running work.

    Returns False if work is still running after `timeout` seconds, or if the caller is part of that work. The work's
    lock must then be kept. Once a wait has timed out, later calls return False immediately.
    """
    loop, jobs, closing = caller.running_loop(), caller.jobs, _CLOSING.get(caller)
    if jobs.timed_out:
        return False
    deadline, finished = loop.clock() + timeout, True
    begin_finishing(caller)
    for candidate, term in dict(closing).items():
        finished &= candidate.has_stopped(term, deadline - loop.clock())
    for worker in WORKERS.get(caller)[:]:
        finished &= worker.wait_stopped(deadline)
    with jobs.condition:
        if jobs.threads and threading.get_ident() not in jobs.threads.values():
            loop.wait_for(jobs.condition, lambda: not jobs.threads, max(0.0, deadline - loop.clock()))
            if names := sorted(lock.removeprefix(LOCK) for lock, _ in jobs.executing):
                _log.error(
                    "%s is stopping, but these jobs did not finish within %g s and may run again elsewhere: %s. To "
                    "wait longer, call stop(timeout=...).",
                    *(loop.name, round(timeout, 1), ", ".join(names)),
                )
        finished &= not jobs.threads
    if (timer := TIMER.get(caller)) is not None:
        timer.await_withdrawals(deadline)
    jobs.timed_out = not finished and loop.clock() >= deadline
    return finished


def finish_for_stop(caller: Caller, timeout: float | None, close_seconds: float) -> tuple[bool, float]:
    """Call `finish` on behalf of `stop(timeout)`. Returns its result, and the seconds left for closing.

    close_seconds: the time for closing if `timeout` is None and no work is running.
    """
    clock = caller.running_loop().clock
    started = clock()
    finished = finish(caller, FINISH_SECONDS if timeout is None else timeout)
    total, least = (close_seconds, STOP_SECONDS) if timeout is None else (timeout, min(timeout, _CLOSE_SECONDS))
    return finished, max(least, started + total - clock())
