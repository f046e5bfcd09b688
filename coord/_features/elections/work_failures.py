"""Stores the last failure of each election and shard set in the config map, for the dashboard and `coord status`.

Only a failure is written, so healthy work costs nothing. Readers infer a recovery from the absence of a newer failure.
That also holds if the work was removed. No retry delay depends on a record.
"""

import math
import threading
from contextlib import suppress
from functools import partial

from coord._client.loop import Loop
from coord._concurrency import strands
from coord._concurrency.strands import Procedure
from coord._features.calls.caller import Caller, CallerVar
from coord._features.config.config_map import ConfigMap
from coord._features.elections.leadership import Leadership
from coord._features.locks.hold_state import request_of
from coord._features.stacks import describe, traceback_of
from coord._logs.logs import Log
from coord._platform.interrupts import ignoring
from coord._process.exit_requests import is_clean_exit
from coord._records.job_attempts import stored_error, stored_traceback
from coord._records.stored_values import text_in
from coord._records.work import Work
from coord._records.work_failure import (
    FAILURES,
    KEEP_SECONDS,
    RECORDS_MAX,
    WorkFailure,
    decode_failure,
    probation_after,
)
from coord._reporting.failure_rows import newest_first
from coord._text.passwords import without_passwords
from coord.errors import Conflict, CoordError, Unavailable

_log = Log("coord.dashboard")

#: The write delays the release of the lock by at most this many seconds.
_WRITE_SECONDS = 2.0
#: A process records shard failures that are this close together only once. Must be well below the shortest probation.
_BURST_SECONDS = 5.0
#: Stuck work is recorded again after this many seconds. Must be below the shortest probation, or its problem flaps.
STUCK_REPEAT_SECONDS = 10.0


def record_failure(
    caller: Caller,
    loop: Loop,
    work: Work,
    leadership: Leadership,
    error: BaseException,
    *,
    ran: float,
    retry: float,
    item: str = "",
) -> Procedure[None]:
    """Record that `work` raised `error` after `ran` seconds, and will be retried in `retry` seconds.

    The write blocks briefly, but not beyond the lease, when the work would count as stuck. Logs a write that fails.
    """
    if not leadership.held():
        return  # the loss probably caused the error, and a successor may already be working
    failure = _new_failure(caller, loop, leadership, describe(error), traceback_of(error), item, ran=ran, retry=retry)
    yield from _storing(caller, loop, work, failure, min(_WRITE_SECONDS, leadership.remaining()), is_new=True)


def record_raised(caller: Caller, loop: Loop, work: Work, leadership: Leadership, error: BaseException) -> None:
    """Record that `work` raised `error`, which its caller is about to receive. Blocks like `record_failure`.

    The caller may handle the exception, so a write that fails is not logged, and only an interrupt is raised.
    A request to exit with status 0 is not a failure here, unlike in a hook, where it ends nothing and is retried.
    """
    if is_clean_exit(error):
        return
    with ignoring(Exception):
        failure = _new_failure(caller, loop, leadership, describe(error), traceback_of(error), "", ran=0.0, retry=0.0)
        deadline = loop.clock() + min(_WRITE_SECONDS, leadership.remaining())
        _write(caller, loop, work, failure._replace(raised=True), deadline, is_new=True)


def record_stuck(
    caller: Caller,
    loop: Loop,
    work: Work,
    leadership: Leadership,
    text: str,
    stack: str,
    *,
    item: str,
    is_new: bool,
    timeout: float,
) -> None:
    """Record that `work` has not stopped in time, even if it has lost its lock. Logs a write that fails."""
    failure = _new_failure(caller, loop, leadership, text, without_passwords(stack), item, ran=0.0, retry=0.0)
    strands.run(_storing(caller, loop, work, failure, min(_WRITE_SECONDS, timeout), is_new=is_new))


def record_blocked(
    caller: Caller, loop: Loop, work: Work, leadership: Leadership, text: str, stack: str, *, is_new: bool
) -> None:
    """Record that the event loop of `work` does not run. Blocks briefly, and logs a write that fails."""
    failure = _new_failure(caller, loop, leadership, text, stack, "", ran=0.0, retry=0.0)
    # The work can recover within its term, so the record must not name that term.
    strands.run(_storing(caller, loop, work, failure._replace(token=""), _WRITE_SECONDS, is_new=is_new))


def _new_failure(
    caller: Caller, loop: Loop, leadership: Leadership, text: str, stack: str, item: str, *, ran: float, retry: float
) -> WorkFailure:
    now = loop.wall_clock()
    return WorkFailure(
        error=stored_error(text),
        traceback=stored_traceback(stack),
        by=caller.name,
        token=str(request_of(leadership).token),
        item=text_in(item),
        at=now,
        failures=1,
        retries={caller.name: now + retry},
        probation=probation_after(ran),
    )


def _storing(
    caller: Caller, loop: Loop, work: Work, failure: WorkFailure, timeout: float, *, is_new: bool
) -> Procedure[None]:
    writer = _WRITER.get(caller)
    if work.kind == "shard" and not writer.starts_burst(work, failure):
        return
    try:
        yield partial(_write, caller, loop, work, failure, loop.clock() + timeout, is_new=is_new)
    except CoordError as refusal:
        if writer.logged is not type(refusal):
            writer.logged = type(refusal)
            _log.warning(
                "%s: the failure of %s %r was not recorded, so the admin page, the status page and `coord status` may "
                "not show it: %s",
                loop.name,
                work.kind,
                work.name,
                refusal,
            )
    else:
        writer.logged = None


class _Writer:
    """The state that all failing work of one coordinator shares."""

    def __init__(self) -> None:
        #: The type of the last error that was logged since a write succeeded.
        self.logged: type[CoordError] | None = None
        self._lock = threading.Lock()
        self._bursts: dict[Work, WorkFailure] = {}

    def starts_burst(self, work: Work, failure: WorkFailure) -> bool:
        """Return whether `failure` needs a write. Hundreds of items fail together if their database is down."""
        with self._lock:
            first = self._bursts.get(work)
            gap = math.inf if first is None else max(failure.at - first.at, failure.recovers_at - first.recovers_at)
            if gap < _BURST_SECONDS:
                return False
            self._bursts[work] = failure
            return True


_WRITER: CallerVar[_Writer] = CallerVar(_Writer, per_lifetime=True)


def _write(caller: Caller, loop: Loop, work: Work, failure: WorkFailure, deadline: float, *, is_new: bool) -> None:
    def time_left() -> float:
        if (seconds := deadline - loop.clock()) <= 0:
            raise Unavailable("The group did not respond in time.")
        return seconds

    key = f"{FAILURES}{work.kind}/{work.name}"
    while True:
        record = caller.config_as_of(True, time_left()).get(key)
        others = [] if record else newest_first(caller.config_as_of(False, time_left()))
        transaction = ConfigMap(caller).transaction(timeout=time_left())
        transaction.require_revision(key, record.revision if record else 0)
        previous = decode_failure(record) if record else None
        transaction.put(key, failure.following(previous, is_new=is_new)._asdict(), ttl=KEEP_SECONDS)
        # Concurrent writers can exceed the limit. The next new record removes the excess, as far as a transaction can.
        for oldest, _ in others[RECORDS_MAX - 1 :][-RECORDS_MAX:]:
            if oldest != key:
                transaction.delete(oldest)
        with suppress(Conflict):  # another worker of the shard set came first
            transaction.commit()
            return
