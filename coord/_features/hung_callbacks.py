"""Logs the stack of a callback that keeps later calls waiting. Callbacks run in order, so none can be skipped."""

import weakref

from coord._client.loop import Loop
from coord._concurrency.threads import RunningCallback
from coord._features.calls.caller import Caller, CallerVar
from coord._features.stacks import stack_of
from coord._logs.logs import Log

_log = Log("coord.host")

_WARNING_SECONDS = 10.0

#: The callbacks that `coord.aio` is running. The loop thread checks them, because they may block their event loop.
ASYNC_CALLBACKS: CallerVar[set[RunningCallback]] = CallerVar(set, per_lifetime=False)


def check_callbacks(loop: Loop, find: weakref.ref[Caller]) -> None:
    """Check the running callbacks of a coordinator. This is a periodic task of its loop."""
    if (running := loop.dispatcher.running) is not None:
        _check(loop, running, "No other watch or callback on this coordinator's callback thread can run")
    if (caller := find()) is not None:
        for running in ASYNC_CALLBACKS.get(caller).copy():
            _check(loop, running, "The callback receives no further events")


def _check(loop: Loop, running: RunningCallback, consequence: str) -> None:
    if running.is_reported:
        return
    now = loop.clock()
    if not running.has_backlog():
        running.backlog_since = None
    elif running.backlog_since is None:
        running.backlog_since = now
    elif now - running.backlog_since >= _WARNING_SECONDS:
        running.is_reported = True
        _log.warning(
            "%s: a callback has kept later calls waiting for %.0f s. %s until it returns. Add timeouts to its blocking "
            "calls, or move slow work out of the callback.",
            loop.name,
            now - running.backlog_since,
            consequence,
            stack=stack_of(running.thread, running.coroutine),
        )
