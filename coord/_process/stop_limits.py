"""The time limits of a stop and of an exit, in seconds. Each step calls its function when it begins.

A stop first gives the running work and the open blocks a *grace period*. It then has a further time for *closing*: for
ending its session, and for stopping its member. tests/pure/process/test_stop_limits.py has the results as a table.

Any task may resume a suspended async generator, so the wait for a block inside it depends on the task that entered it:

- If that task is calling `stop` outside the generator, for example after a `break`, the stop does not cancel it, and
  waits for `DAEMON_SECONDS`. A block that was entered through `lead` or another context manager cannot be
  distinguished from a block around `stop`, so its task is cancelled.
- If the task has failed or was cancelled, the stop waits for `DAEMON_SECONDS`.
- If the task has ended normally, as a task that fetches one item does, the stop waits for the whole grace period.
- If the task is still running, the stop cancels it, and then waits for `DAEMON_SECONDS`.

`DAEMON_SECONDS` does not apply while asyncio is closing a dropped generator, which runs its `finally` clauses, or to an
`aclose` that starts during the stop.
"""

from __future__ import annotations

#: The default grace period, and the default time for closing. Together they stay below the 30 s that gunicorn and
#: Kubernetes allow by default.
GRACE_SECONDS = 20.0
CLOSE_SECONDS = 5.0
#: An exit closes all coordinators within this time. When all workers exit together, one may first have to take the
#: member over, and under gevent start a helper process for it.
EXIT_CLOSE_SECONDS = CLOSE_SECONDS
#: If a member has to leave an elastic group, closing may last until this long after the start of the stop.
LEAVE_SECONDS = 20.0
#: Each wait still gets this long after the grace period, because an exit handler may have just signalled the work.
LAST_SECONDS = 2.0
#: The least time for closing. A member needs it to transfer its Raft leadership and to close its files.
FINAL_SECONDS = 1.0
#: The wait for code that may never end: on a daemon thread, or in a block that its task has abandoned.
DAEMON_SECONDS = 2.0
#: After SIGTERM in `wait()`, the wait for releases in flight. Any lock that remains is kept until the process dies.
RELEASE_SECONDS = 1.0
#: The wait for the deletion of the keys of withdrawn timetables.
WITHDRAW_SECONDS = 2.0
#: The wait for the requests of a member's clients. A client that has written no register gets the shorter time.
CLIENTS_SECONDS = 2.0
IDLE_CLIENT_SECONDS = 0.1
#: The member's process waits this long for the host's other processes to start their stops. A server signals its
#: workers at about the same time, and without the wait each of them would take the member over in turn.
LINGER_SECONDS = 1.0
#: A member abandons its final snapshot after this long.
SNAPSHOT_SECONDS = 0.25
#: The time for the stop after a failed start.
FAILED_START_SECONDS = 5.0
#: The wait of a `stop` without a timeout for the end of a start that it has aborted.
ABORT_SECONDS = GRACE_SECONDS
#: For this long after the start of an exit, another `sys.exit(0)` counts as a duplicate of the same signal. So does
#: SIGTERM in a uWSGI worker.
DUPLICATE_SECONDS = 1.0
#: An exit waits this long for busy executors. After that, their tasks count as threads of the application.
EXECUTOR_SECONDS = 3.0
#: An exit that waits longer than this for child processes is reported. gunicorn and Kubernetes would have killed it.
CHILDREN_SECONDS = 30.0

#: The share of the grace period for `leader_only` calls. The application's teardown and the open blocks need the rest.
_CALLS_SHARE = 0.5
#: The share of the lock-delay that a `leader_only` call gets at a stop. It gets the same time in a partition.
_DELAY_SHARE = 0.5
#: The share of the time for closing that is kept for leaving an elastic group, because an unresponsive group could
#: otherwise use up all of that time.
_LEAVE_SHARE = 0.5
_LEAVE_RESERVE_MAX = 10.0
#: The shares of the time for closing by which a host's member must have transferred its Raft leadership, and the
#: session must have ended. The member needs the rest for its own stop.
_HANDOVER_SHARE = 0.3
_SESSION_SHARE = 0.8
#: The largest shares that a step gets of a short timeout, so that the following steps have time too.
_CLIENTS_SHARE = 0.5
_DEMOTION_SHARE = 0.6
_FINAL_SHARE = 0.2
_LINGER_SHARE = 0.1
_SNAPSHOT_SHARE = 0.5


def grace(waited: float) -> float:
    """Return the rest of the default grace period, of which earlier steps have used `waited` seconds."""
    return max(LAST_SECONDS, GRACE_SECONDS - waited) if waited else GRACE_SECONDS


def for_calls(grace_seconds: float) -> float:
    """Return for how much of a grace period `leader_only` calls can still acquire locks."""
    return grace_seconds * _CALLS_SHARE


def for_call(lock_delay: float) -> float:
    """Return the time that a `leader_only` call gets even on a daemon thread."""
    return max(DAEMON_SECONDS, lock_delay * _DELAY_SHARE)


def for_closing(timeout: float | None, elapsed: float, default: float) -> float:
    """Return the time for closing after `elapsed` seconds of `stop(timeout)`. `default` is that of the backend."""
    if timeout is None:
        return max(CLOSE_SECONDS, default - elapsed)
    return max(min(timeout, FINAL_SECONDS), timeout - elapsed)


def for_closing_at_exit(*, has_elastic_member: bool) -> float:
    """Return the time in which an exit closes all coordinators that are not in an elastic group."""
    return EXIT_CLOSE_SECONDS * (1 - _LEAVE_SHARE) if has_elastic_member else EXIT_CLOSE_SECONDS


def for_closing_worker(grace_left: float) -> float:
    """Return the time for closing in `coord worker`. Without a majority, closing would use up a long `--grace`."""
    return min(max(FINAL_SECONDS, grace_left), LEAVE_SECONDS)


def for_aborted_start(timeout: float | None) -> float:
    """Return how long `stop(timeout)` waits for a start that it has aborted. Even `stop(0)` waits briefly."""
    return ABORT_SECONDS if timeout is None else max(timeout, 0.5)


# The following functions divide `timeout`, which is the remaining time for closing.


def for_handover(timeout: float) -> float:
    """Return the time for transferring the Raft leadership of a host's member."""
    return timeout * _HANDOVER_SHARE


def kept_for_member(timeout: float, *, is_elastic: bool) -> float:
    """Return the time that a worker's session must leave for the stop of the host's member."""
    return min(timeout * _LEAVE_SHARE, _LEAVE_RESERVE_MAX) if is_elastic else (1 - _SESSION_SHARE) * timeout


def for_lingering(timeout: float) -> float:
    return min(LINGER_SECONDS, timeout * _LINGER_SHARE)


def for_clients(timeout: float) -> float:
    return min(CLIENTS_SECONDS, timeout * _CLIENTS_SHARE)


def for_demotion(timeout: float) -> float:
    """Return the time in which a member with `leave_on_stop` becomes a learner."""
    return timeout * _DEMOTION_SHARE


def kept_for_final_step(timeout: float) -> float:
    """Return the time reserved for a member's stop, after it has waited for `coord lock run` or left its group."""
    return min(FINAL_SECONDS, timeout * _FINAL_SHARE)


def for_snapshot(timeout: float) -> float:
    return min(SNAPSHOT_SECONDS, timeout * _SNAPSHOT_SHARE)
