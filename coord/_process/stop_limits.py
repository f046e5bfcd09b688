"""The time limits of a stop and of an exit, in seconds. Deployments have tuned their own timeouts to these values.

A stop has two deadlines. The first ends the *grace period* of the running work and the open blocks. The second is for
*closing*: for ending the session, and for stopping the member. The backend divides that time among its own steps.
"""

#: The default grace period, and the default time for closing. Together they stay below the 30 s that gunicorn and
#: Kubernetes allow by default.
GRACE_SECONDS = 20.0
CLOSE_SECONDS = 5.0
#: If a member has to leave an elastic group, closing may last until this long after the start of the stop.
LEAVE_SECONDS = 20.0
#: Each wait still gets this long after the grace period, because an exit handler may have just signalled the work.
LAST_SECONDS = 2.0
#: The least time for closing. A member needs it to transfer its Raft leadership and to close its files.
FINAL_SECONDS = 1.0
#: The wait for code that may never end: on a daemon thread, or in a block that its task has abandoned.
DAEMON_SECONDS = 2.0
#: For this long after the start of an exit, another `sys.exit(0)` counts as a duplicate of the same signal. So does
#: SIGTERM in a uWSGI worker.
DUPLICATE_SECONDS = 1.0
#: An exit waits this long for busy executors. After that, their tasks count as threads of the application.
EXECUTOR_SECONDS = 3.0


def grace(waited: float) -> float:
    """Return the rest of the default grace period, of which earlier steps have used `waited` seconds."""
    return max(LAST_SECONDS, GRACE_SECONDS - waited) if waited else GRACE_SECONDS
