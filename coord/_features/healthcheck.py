"""The application's health check. A coordinator keeps its session only while the check passes.

`coord._client.session` handles missed heartbeats. The checks for HTTP probes are in `health.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from contextvars import Context
from typing import TYPE_CHECKING

from coord._concurrency.callback_scope import call_in_scope
from coord._concurrency.threads import ReentrantEvent
from coord._features.usage.callbacks import check_result
from coord._logs.logs import Log
from coord._platform.own_threads import new_thread
from coord._text.passwords import without_passwords
from coord.errors import CoordError

if TYPE_CHECKING:
    from coord._client.loop import Loop
    from coord._features.session import Session

_log = Log("coord.session")


def watch_health(session: Session, loop: Loop, healthcheck: Callable[[], object]) -> None:
    """Renew the session only while `healthcheck()` returns a true value in time.

    The check runs on a dedicated thread until the loop ends.
    """
    options = loop.engine.options
    ended = ReentrantEvent()
    loop.at_end.append(ended.set)
    session.beat(options.session_ttl)

    def work() -> None:
        before = ""
        while not ended.wait(options.keepalive):
            problem = Context().run(_problem, healthcheck)  # a request may have started this thread
            if ended.is_set():  # a heartbeat would now apply to the next lifetime, or start it
                return
            if problem != before:
                _log.warning(
                    "%s: %s",
                    loop.name,
                    f"the session is not being renewed, because {problem}" if problem else "healthy again",
                )
            before = problem
            if not problem:
                try:
                    session.beat(options.session_ttl)
                except CoordError:
                    return

    new_thread(work, name=f"coord-health-{loop.name}").start()


def _problem(healthcheck: Callable[[], object]) -> str:
    """Run the health check. Return the reason for its failure, or "" if it passed."""
    try:
        healthy = check_result(call_in_scope(healthcheck), "healthcheck")
        if isinstance(healthy, Future):
            return "the health check returned a future instead of its result"
        return "" if healthy else "the health check failed"
    except Exception as error:
        return without_passwords(f"the health check raised {error!r}")
