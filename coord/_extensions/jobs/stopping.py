"""The jobs' part of a stop: closes the timer, waits for the runs, and logs those that remain."""

import threading
from collections import Counter

from coord._client.stop_state import StopPhase
from coord._consensus.names import job_of_lock, shown_job
from coord._extensions.jobs.invocation import JobInvocation
from coord._extensions.jobs.records import RAN
from coord._extensions.jobs.timer import TIMER
from coord._features.calls.caller import Caller
from coord._features.locks.timeouts import has_outage
from coord._logs.logs import Log

_log = Log("coord.jobs")

_WAIT_LONGER = "To wait longer, use `coord worker --grace` or call stop(timeout=...)."


class JobWork:
    """The schedules and the running jobs of a coordinator. Implements `BackgroundWork`."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self._loop = caller.running_loop()

    def begin_close(self, phase: StopPhase) -> bool:
        # The phase itself rejects new runs, and a running job gets no signal.
        if (timer := TIMER.get(self._caller)) is not None:
            timer.begin_close()
        return timer is not None

    def wait_stopped(self, phase: StopPhase, started_at: float, deadline: float) -> bool:
        loop, jobs = self._loop, self._caller.jobs
        with jobs.condition:
            if jobs.threads and threading.get_ident() not in jobs.threads.values():
                loop.wait_for(jobs.condition, lambda: not jobs.threads, max(0.0, deadline - loop.clock()))
            has_ended = not jobs.threads
        if not has_ended:
            _log_unfinished(self._caller, loop.clock() - started_at, is_drain=phase is StopPhase.DRAINING)
        if phase is StopPhase.FINISHING and (timer := TIMER.get(self._caller)) is not None:
            timer.await_withdrawals(deadline)
        return has_ended


def _log_unfinished(caller: Caller, waited: float, *, is_drain: bool) -> None:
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
