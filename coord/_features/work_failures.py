"""Stores the last failure of each election and shard set in the config map, for the dashboard and `coord status`.

Only a failure is written, so healthy work costs nothing. Failed work is always retried, so readers infer its recovery
from the absence of a newer failure. That also holds if the successor runs an older release, or if the work was removed.
"""

from __future__ import annotations

import math
import threading
from contextlib import suppress
from typing import NamedTuple

from coord._client.loop import Loop
from coord._client.view import ConfigReader
from coord._consensus.machine.records import KeyRecord
from coord._consensus.machine.values import decode_value
from coord._consensus.wire.job_summary import number_in, text_in
from coord._features.calls.caller import Caller, CallerVar
from coord._features.config_map import ConfigMap
from coord._features.jobs.attempts import stored_error, stored_traceback
from coord._features.jobs.stacks import describe, traceback_of
from coord._features.leadership import Leadership
from coord._features.work import Work
from coord._platform.logs import Log
from coord.errors import Conflict, CoordError, Unavailable, UnstorableValue

_log = Log("coord.dashboard")

#: Followed by "election/NAME" or "shard/NAME".
FAILURES = "coord/failures/"
#: A group keeps this many records, each for this many seconds.
RECORDS_MAX = 100
_KEEP_SECONDS = 86_400.0
_RETRIES_MAX = 10
#: The limits of `WorkFailure.probation`. Failures that are further apart than the maximum are unrelated.
_PROBATION_SECONDS_MIN = 15.0
_PROBATION_SECONDS_MAX = 600.0
#: The write delays the release of the lock by at most this many seconds.
_WRITE_SECONDS = 2.0
#: A process records shard failures that are this close together only once. Must be well below the shortest probation.
_BURST_SECONDS = 5.0


class WorkFailure(NamedTuple):
    """The last failure of an election or a shard set. Times are Unix timestamps from the worker's clock."""

    error: str
    traceback: str
    by: str
    #: The fencing token of the failed term, in decimal.
    token: str
    #: The shard's item, or "" for an election.
    item: str
    at: float
    #: The number of failures that were recorded since the work last recovered.
    failures: int
    #: For the workers that failed recently, the time at which their retry delay ends.
    retries: dict[str, float]
    #: For how many seconds the work must run to count as recovered. A crashing loop also runs between its crashes.
    probation: float

    @property
    def retry_at(self) -> float:
        """The time by which all failed work is due to have started again."""
        return max(self.retries.values(), default=self.at)

    @property
    def recovers_at(self) -> float:
        return self.retry_at + self.probation

    def following(self, previous: WorkFailure | None) -> WorkFailure:
        """Return the record that replaces `previous`."""
        if previous is None or self.at > previous.retry_at + _PROBATION_SECONDS_MAX:
            return self
        retries = previous.retries | {self.by: max(self.retry_at, previous.retries.get(self.by, 0.0))}
        return self._replace(
            failures=1 if self.at >= previous.recovers_at else previous.failures + 1,
            retries=_latest(retries),
            probation=max(self.probation, previous.probation),
        )


def read_failures(config: ConfigReader) -> dict[Work, WorkFailure]:
    """Return the valid records, newest first. May block, and raises CoordError."""
    found = {}
    for key, record in _newest_first(config)[:RECORDS_MAX]:
        kind, _, name = key.removeprefix(FAILURES).partition("/")
        if kind in ("election", "shard") and (failure := _decode(record)):
            found[Work("shard" if kind == "shard" else "election", name)] = failure
    return found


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
) -> None:
    """Record that `work` raised `error` after `ran` seconds, and will be retried in `retry` seconds.

    Blocks briefly, but not beyond the lease, when the work would count as stuck. Logs a write that fails.
    """
    if not leadership.held():
        return  # the loss probably caused the error, and a successor may already be working
    now = loop.wall_clock()
    failure = WorkFailure(
        error=stored_error(describe(error)),
        traceback=stored_traceback(traceback_of(error)),
        by=caller.name,
        token=str(leadership.token),
        item=text_in(item),
        at=now,
        failures=1,
        retries={caller.name: now + retry},
        probation=_probation_after(ran),
    )
    writer = _WRITER.get(caller)
    if work.kind == "shard" and not writer.starts_burst(work, failure):
        return
    try:
        _write(caller, loop, work, failure, loop.clock() + min(_WRITE_SECONDS, leadership.remaining()))
    except CoordError as refusal:
        if writer.logged is not type(refusal):
            writer.logged = type(refusal)
            _log.warning(
                "%s: the failure of %s %r was not recorded, so the dashboard and `coord status` may not show it: %s",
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


_WRITER: CallerVar[_Writer] = CallerVar(_Writer, per_run=True)


def _probation_after(ran: float) -> float:
    if ran > _PROBATION_SECONDS_MAX:
        return _PROBATION_SECONDS_MIN
    return min(max(2 * ran, _PROBATION_SECONDS_MIN), _PROBATION_SECONDS_MAX)


def _write(caller: Caller, loop: Loop, work: Work, failure: WorkFailure, deadline: float) -> None:
    def time_left() -> float:
        if (seconds := deadline - loop.clock()) <= 0:
            raise Unavailable("The group did not respond in time.")
        return seconds

    key = f"{FAILURES}{work.kind}/{work.name}"
    while True:
        record = caller.config_as_of(True, time_left()).get(key)
        others = [] if record else _newest_first(caller.config_as_of(False, time_left()))
        transaction = ConfigMap(caller).transaction(timeout=time_left())
        transaction.require_revision(key, record.revision if record else 0)
        transaction.put(key, failure.following(_decode(record) if record else None)._asdict(), ttl=_KEEP_SECONDS)
        # Concurrent writers can exceed the limit. The next new record removes the excess, as far as a transaction can.
        for oldest, _ in others[RECORDS_MAX - 1 :][-RECORDS_MAX:]:
            if oldest != key:
                transaction.delete(oldest)
        with suppress(Conflict):  # another worker of the shard set came first
            transaction.commit()
            return


def _newest_first(config: ConfigReader) -> list[tuple[str, KeyRecord]]:
    return sorted(config.range(FAILURES)[1], key=lambda row: -row[1].revision)


def _latest(retries: object) -> dict[str, float]:
    """Return the valid entries of `WorkFailure.retries` that end last."""
    entries = retries.items() if isinstance(retries, dict) else ()
    ordered = sorted((number_in(end) or 0.0, text_in(worker)) for worker, end in entries)
    return {worker: end for end, worker in ordered[-_RETRIES_MAX:]}


def _decode(record: KeyRecord) -> WorkFailure | None:
    """Return the failure in `record`, or None if it is malformed. Any writer can create keys under the prefix."""
    try:
        fields = decode_value(record.value)
    except UnstorableValue:
        return None
    if not isinstance(fields, dict) or (at := number_in(fields.get("at"))) is None:
        return None
    return WorkFailure(
        error=text_in(fields.get("error")),
        traceback=stored_traceback(str(fields.get("traceback", ""))),
        by=text_in(fields.get("by")),
        token=text_in(fields.get("token")),
        item=text_in(fields.get("item")),
        at=at,
        failures=int(number_in(fields.get("failures")) or 1),
        retries=_latest(fields.get("retries")),
        probation=number_in(fields.get("probation")) or 0.0,
    )
