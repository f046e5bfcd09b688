"""The rules of `once`: when a job may run, and which records change. The library and `coord once run` share them.

Each rule reads records through the function that it is given, and returns the transaction to commit. It does no I/O of
its own and reads no clock.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Any, NamedTuple

from coord._consensus.names import shown_job
from coord._extensions.jobs import successes
from coord._extensions.jobs.key_history import KeyUse
from coord._extensions.jobs.records import (
    DAY_SECONDS,
    DONE,
    FAILED,
    GIVEN_UP,
    KEEP_SECONDS,
    NEWEST,
    PAUSED,
    REMEMBERED_DAYS,
    RESTING,
    RETRY_SECONDS,
    RUNNING,
    record_path,
)
from coord._records.job_attempts import stored_error, stored_traceback
from coord._records.job_keys import backfill_path, retry_path
from coord._records.job_pause import pause_path, pause_scopes, read_pause
from coord._records.job_record import CRASHED, RunRecord
from coord._records.job_state import position_of, read_run
from coord._records.job_summary import summarize
from coord._records.job_trigger import Trigger
from coord._records.timetable import is_due_key
from coord._records.update import Put, Update

if TYPE_CHECKING:
    from coord._features.calls.config_writes import Entry

#: `read(path, linearizable)` returns the value and the revision of a config key, or `(None, 0)` if it is absent.
type Read = Callable[[str, bool], tuple[Any, int]]

#: The config map rejects a TTL of 0.
_TTL_MIN = 0.001
#: A key counts as still in use if it is called again within this fraction of `keep` after it was superseded.
_ABSENCE = 0.25
#: The record of an explicit key is renewed once this fraction of its `keep` has passed.
_RENEWAL = 0.25
#: A growing retry delay stops at this many seconds.
_BACKOFF_SECONDS_MAX = 3600.0
#: The TTL of the answer to a trigger, in case its requester has died.
_ANSWER_SECONDS = 120.0


def answer_trigger(trigger: Trigger, **fields: object) -> Update:
    """Return the update that replaces a trigger with its answer."""
    return Update({trigger.path: trigger.revision}, [Put(trigger.path, fields, _ANSWER_SECONDS)])


class Failure(NamedTuple):
    error: str
    traceback: str = ""
    #: A decorator has skipped the function, so the attempt does not count, and has no retry delay.
    is_skip: bool = False


class Period(NamedTuple):
    """One period of a job, with the job's settings."""

    name: str
    key: str
    #: The caller chose the key, as in a backfill, so it does not become the job's current period.
    explicit: bool = False
    attempts: int | None = None
    retry: float = RETRY_SECONDS
    keep: float = KEEP_SECONDS
    #: Whether the retry delay doubles with each attempt.
    backoff: bool = False
    #: A triggered run starts despite a pause, a retry delay and `attempts`.
    trigger: Trigger | None = None
    #: Whether the period key is a due time. See `coord._extensions.jobs.successes`.
    is_scheduled: bool = False
    #: Whether the period has a lock of its own, so that other periods may run beside it.
    has_own_lock: bool = False
    #: Whether an attempt may continue after an outage. See `coord._extensions.jobs.resumption`.
    is_resumable: bool = False
    #: The time after which a schedule's timer starts no attempt. Only for display.
    grace_end: float = math.inf
    #: When the schedule's next run replaces this one. Only for display.
    next_start: float = math.inf
    #: Whether a call that finds its explicit key done renews the record. See `key_renewal`.
    renews: bool = False
    #: The seconds for which a call waits for that renewal.
    renewal_wait: float = 0.0
    #: Whether the record of an explicit key outlasts `keep` once the key is done, or has used up `attempts=1`.
    remembers: bool = False

    def delay(self, tries: int) -> float:
        """Return the retry delay in seconds if attempt number `tries` fails."""
        return _backoff(self.retry, tries) if self.backoff else self.retry

    @property
    def label(self) -> str:
        """The key as messages show it."""
        return f"{self.noun_for(self.key)} {self.key!r}"

    def noun_for(self, key: str) -> str:
        """Return the word for one of this job's keys. An identifier, such as an order number, is not a period."""
        if self.has_own_lock:
            return "key"
        return "due time" if self.is_scheduled and is_due_key(key) else "period"

    @property
    def path(self) -> str:
        """The config key of the period's record."""
        return record_path(self.name, self.key)

    @property
    def ttl(self) -> float:
        """The TTL of a past period's record. It is at least the retry delay, so that the attempt count is not lost."""
        return max(self.keep, self.retry, _TTL_MIN)


class RunStart(NamedTuple):
    """The decision to start a run. The job may run once `update` is committed. Pass `record` to `end` afterwards.

    If the record's state is FAILED, the update records a repeated crash instead, and the job must not run.
    """

    record: RunRecord
    update: Update


class Check(NamedTuple):
    """The result of `check`: whether a period has completed, and how to renew its record."""

    done: bool
    #: Makes the period the current one again, so that its record does not expire. If the period is not done, commit it
    #: only with the job's lock: a run in progress would overwrite it.
    renewal: Update | None = None
    #: The key has come back after a different one, so its record is not renewed.
    key_reused: bool = False


class _StoredRecord(NamedTuple):
    """The value and revision of a config key that is expected to contain a job record."""

    path: str
    value: Any
    revision: int

    @property
    def position(self) -> int:
        """The revision of the latest attempt. It is that of the last write if the record does not say."""
        return position_of(RunRecord(self.value), self.revision) or self.revision


def check(period: Period, read: Read, now: float, key_use: KeyUse = KeyUse.NEW) -> Check:
    """Check whether the period is known to be done, and whether its record needs renewing.

    The caller does not need to hold the job's lock.

    A backfill from the command line, or a host whose clock is in another period, supersedes a period that is still in
    use. If its renewal fails, the next call returns the renewal again.
    """
    record, revision = _read_record(period, read, linearizable=False)
    done = record.state == DONE
    if period.explicit or not record.stored:
        return Check(done)
    newest, newest_revision = read(NEWEST + period.name, False)
    if newest == period.key:
        return Check(done)
    # A process that has just started does not know its earlier keys. One long absence may be due to a backfill between
    # two rare calls, but a second one in a row means that the key recurs.
    age, long = now - record.last_change, _ABSENCE * period.ttl
    was_absent = key_use is KeyUse.NEW and age > long
    # If the record was superseded far in the future, the key has come back only because a clock was corrected.
    if (key_use is KeyUse.REUSED and age > -long) or (was_absent and record.was_absent):
        return Check(done and not _has_lapsed(period, record, now), key_reused=True)
    renewed = _touched(record, revision, now).updated(was_absent=was_absent)
    update = Update({period.path: revision, NEWEST + period.name: newest_revision}, [Put(period.path, renewed.stored)])
    _replace_newest(period, _read_newest(period, read, newest), update, now)
    return Check(done, update)


def key_renewal(period: Period, read: Read, now: float) -> Update | None:
    """Return the update that restarts the TTL of an explicit key that is done, or None if no renewal is due.

    The caller does not need to hold the job's lock.
    """
    if not (period.explicit and period.renews):
        return None
    record, revision = _read_record(period, read, linearizable=False)
    ttl = max(period.ttl, record.keep or 0.0)  # an earlier deployment may have promised more
    # The TTL runs even if the last writer's clock was ahead, so a time in the future must not postpone the renewal.
    if record.state != DONE or abs(now - (record.changed or record.last_change)) < _RENEWAL * ttl:
        return None
    newest, newest_revision = read(NEWEST + period.name, False)
    if newest == period.key:
        return None  # the current period's record has no TTL
    renewed = _remembered(period, _touched(record, revision, now).updated(changed=now, keep=ttl))
    revisions = {period.path: revision, NEWEST + period.name: newest_revision}
    return Update(revisions, [Put(period.path, renewed.stored, _ttl_of(renewed, ttl))])


def key_reused_warning(period: Period) -> str:
    """Return the warning to log when a job reuses an earlier period key."""
    return (
        f"Job {shown_job(period.name)} was not run, because its period key {period.key!r} was reused after a different "
        f"key. The earlier record will expire within {period.ttl:g} s. Use period keys that never repeat, for example "
        "by including the full date."
    )


def obstacle(period: Period, read: Read, record: RunRecord, host: str | None, now: float) -> str | None:
    """Return the reason why the period must not run (DONE, PAUSED, RESTING or GIVEN_UP), or None if it may run.

    `host` is the name of the member on the caller's machine, if any. `now` is a Unix timestamp.
    """
    if record.state == DONE and not (period.trigger and period.trigger.again):
        return DONE
    if period.trigger is not None:
        return None
    for path in map(pause_path, pause_scopes(period.name)):
        if (pause := read_pause(path, read(path, False)[0], host)) and pause.is_active(now):
            return PAUSED
    if record.state == FAILED and _is_in_retry_delay(period, read, record, host, now):
        return RESTING
    return GIVEN_UP if period.attempts is not None and record.tries >= period.attempts else None


def begin(period: Period, read: Read, by: str, now: float, host: str | None = None) -> RunStart | str:
    """Decide whether the period may run. Return a `RunStart` if it may, or else the reason from `obstacle`.

    `by` is the coordinator's name.

    The caller holds the job's lock, and the transaction must require that hold. After a conflict, call this again:
    renewals change records without the lock.
    """
    read = cache(read)  # the transaction must require the revisions that the decision was based on
    # After this read, plain reads also include everything that earlier holders of the lock wrote.
    previous, revision = _read_record(period, read, linearizable=True)
    own = _StoredRecord(period.path, previous.stored, revision)
    is_lapsed = not period.explicit and previous.is_written_on(host) and _has_lapsed(period, previous, now)
    if is_lapsed and read(NEWEST + period.name, False)[0] != period.key:
        previous = RunRecord({})
    if reason := obstacle(period, read, previous, host, now):
        return reason
    crashes = previous.crashes + (previous.state == RUNNING)
    if previous.state == RUNNING and crashes > 1 and period.retry and period.trigger is None:
        # One crash may have any cause. After more, the job itself may be killing each worker that takes it over.
        delayed = period._replace(retry=_backoff(period.retry, crashes - 1), backoff=False)
        update = end(delayed, read, previous.updated(crashes=crashes, host=host), Failure(CRASHED), now)
        return RunStart(RunRecord(update.puts[-1].value), update)
    newest, newest_revision = read(NEWEST + period.name, False)
    current = _read_newest(period, read, newest)
    record = _new_attempt(period, previous.tries + 1, by, now, host, _history(period, own, current))
    if period.is_scheduled:
        record = record.updated(last_due=successes.latest_in((before[:2] for before in (own, current) if before), now))
    if previous.stored:
        record = record.updated(crashes=crashes, earlier=previous.history_after(position_of(previous, revision)))
    ttl = _ttl_of(record, period.ttl) if period.explicit and newest != period.key else None
    if period.trigger is None:
        update = Update({path: read(path, False)[1] for path in map(pause_path, pause_scopes(period.name))}, [])
    else:
        record = record.updated(triggered_by=period.trigger.by)
        if (retry_at := previous.retry_at) is not None and retry_at > now:
            record = record.updated(delayed_until=retry_at)
        update = answer_trigger(period.trigger, key=period.key, tries=record.tries)
    update.revisions[period.path] = revision
    update.revisions.update(_newest_condition(period, newest_revision))
    update.puts.append(Put(period.path, record.stored, ttl))
    if not period.explicit and newest != period.key:
        if current is not None and (outgoing := RunRecord(current.value)).was_absent:
            # Keys that recur supersede each other by renewals. A new run, such as a backfill, is not a sign of that.
            current = current._replace(value=outgoing.updated(was_absent=False).stored)
        _replace_newest(period, current, update, now)
    return RunStart(record, update)


def _new_attempt(
    period: Period, tries: int, by: str, now: float, host: str | None, history: dict[str, Any]
) -> RunRecord:
    """Return the record of an attempt that starts now, with the job's settings. `history` comes from `_history`."""
    record = RunRecord({}).updated(state=RUNNING, tries=tries, by=by, began=now, ended=None, error="", **history)
    record = record.updated(explicit=period.explicit, keep=period.ttl, host=host, delay=period.delay(tries))
    if period.attempts is not None and tries >= period.attempts:
        record = record.updated(is_last=True)
    if period.attempts == 1:
        record = _remembered(period, record)  # from the start, because the worker may die
    if period.has_own_lock:
        record = record.updated(own_lock=True)
    if period.grace_end < math.inf:
        record = record.updated(grace_end=period.grace_end)
    if period.is_resumable:
        record = record.updated(resumable=True)
    return record


def _remembered(period: Period, record: RunRecord) -> RunRecord:
    """Mark a record that keeps its key from running again, if the job remembers such keys."""
    if not (period.explicit and period.remembers):
        return record
    # Only a running attempt needs `delay`. Without it, the mark does not make the record count more towards the quota.
    return (record if record.state == RUNNING else record.without("delay")).updated(days=REMEMBERED_DAYS)


def _ttl_of(record: RunRecord, keep: float) -> float:
    return max(keep, record.days * DAY_SECONDS)


def end(period: Period, read: Read, record: RunRecord, failure: Failure | None, now: float) -> Update:
    """Return the update that records the end of a run. `record` comes from `begin`, and `failure` is None on success.

    The transaction must require the hold of the job's lock. It is idempotent.
    """
    puts = []
    if failure is None:
        ended = _remembered(period, record.updated(state=DONE, error="", ended=now, last_success=now, failures=0))
        if period.is_scheduled and period.explicit:
            path = backfill_path(period.name)
            puts.append(Put(path, successes.latest([read(path, False)[0], successes.due_of(period.key)], now)))
    else:
        if failure.is_skip and period.trigger is None:  # the requester of a trigger waits for this attempt's number
            record = record.updated(tries=record.tries - 1).without("is_last", "days")
        delay = 0.0 if failure.is_skip else period.delay(record.tries)
        ended = record.updated(state=FAILED, ended=now, failures=(record.failures or 0) + 1, retry=delay)
        ended = ended.updated(error=stored_error(failure.error), traceback=stored_traceback(failure.traceback))
        if ended.days:
            ended = _remembered(period, ended)
        if delay:
            puts.append(Put(retry_path(period.name, period.key), record.tries, delay))
    update = _rewrite(period, read, ended.without("resumable", "delayed_until").stored)
    return update._replace(puts=puts + update.puts)


def resume(period: Period, read: Read, record: dict[str, Any], revision: int) -> Update:
    """Return the update that stores the `record` of a running attempt again, unless it has changed since `revision`."""
    update = _rewrite(period, read, record)
    update.revisions[period.path] = revision
    return update


def _rewrite(period: Period, read: Read, record: dict[str, Any]) -> Update:
    newest, revision = read(NEWEST + period.name, False)
    put = Put(period.path, record, None if newest == period.key else _ttl_of(RunRecord(record), period.ttl))
    return Update(_newest_condition(period, revision), [put])


def _newest_condition(period: Period, revision: int) -> dict[str, int]:
    """Require the current period if runs are parallel. A record that another run supersedes would lose its TTL."""
    return {NEWEST + period.name: revision} if period.has_own_lock and not period.explicit else {}


def displaced(period: Period, read: Read) -> list[RunRecord]:
    """Return the records of the resumable attempts that a run of `period` would repeat or supersede."""
    records = [_read_record(period, read, linearizable=True)[0]]
    is_serial = not (period.explicit or period.has_own_lock)
    if is_serial and (current := _read_newest(period, read, read(NEWEST + period.name, False)[0])):
        records.append(RunRecord(current.value))
    return [record for record in records if record.is_resumable]


def retry_delay(period: Period, read: Read, host: str | None) -> tuple[int, float]:
    """Return the period's number of attempts, and when their retry delay ends by the clock of `host`.

    That time is infinity if only the expiry of the delay's key ends it.
    """
    record, _ = _read_record(period, read, linearizable=False)
    ended = record.ended
    retry = record.retry_or(period.retry)
    if record.state != FAILED or ended is None or retry is None or not record.is_written_on(host):
        return record.tries, math.inf
    return record.tries, ended + retry


def retry_advice(period: Period, read: Read, host: str | None, now: float) -> str:
    """Return a sentence on when a call can start the period, which is paused or in its retry delay."""
    for path in map(pause_path, pause_scopes(period.name)):
        if (pause := read_pause(path, read(path, False)[0], host)) and pause.is_active(now):
            if pause.ends is None:
                return "Retry after the job has been resumed with `coord job resume`."
            return f"Retry in {math.ceil(max(0.0, pause.ends - now))} s."
    record, _ = _read_record(period, read, linearizable=False)
    delay = record.retry_or(period.retry) or 0.0
    elapsed = max(0.0, now - (record.ended or now))  # the clock of the failed run may be ahead
    return f"Retry in {math.ceil(max(0.0, delay - elapsed))} s."


def is_period(entry: Entry) -> bool:
    """Return True if `entry` definitely records a regular period. A run with an explicit key is not regular."""
    record = RunRecord(entry.value)
    if not record.is_dict:
        return False
    if not record.is_from_first_releases:
        return record.explicit is False
    # Older releases wrote a record at the start and the end of each try, and again only when it was superseded.
    return entry.version > 2 * max(1, record.tries)


def has_expired(period: Period, entry: Entry, host: str, now: float) -> bool:
    """Return whether the TTL of the record `entry` has passed. `now` is the current time on `host`."""
    record = RunRecord(entry.value)
    if entry.expires is None or summarize(entry.key, entry.value) is None or not record.is_written_on(host):
        return False
    # Older releases did not store `keep`, and theirs may have been longer than the caller's.
    keep = record.keep or max(period.ttl, entry.expires)
    return now - record.last_change >= _ttl_of(record, keep)


def _has_lapsed(period: Period, record: RunRecord, now: float) -> bool:
    """Return whether a superseded record is past its retention time (`keep`).

    This matters when the record's period key is used again. Such a record may still exist, because its TTL can pause
    while no member is running. Also, if all of the job's keys recur, no new run starts that would delete the record.
    """
    keep = record.keep or period.ttl
    return record.was_absent and now - record.last_change >= keep


def _is_in_retry_delay(period: Period, read: Read, record: RunRecord, host: str | None, now: float) -> bool:
    """Return whether a failed run is still in its retry delay.

    The delay ends when its key expires, regardless of wall clocks. That TTL can pause while no member is running, so
    the host that recorded the failure also measures the delay with its own clock.
    """
    ended = record.ended
    retry = record.retry_or(period.retry)
    # The difference is negative if the clock was set back. Waiting for it to catch up could take years.
    if ended is not None and retry is not None and record.is_written_on(host) and abs(now - ended) >= retry:
        return False
    return bool(read(retry_path(period.name, period.key), False)[1])


def _backoff(first: float, count: int) -> float:
    """Return delay number `count` of a series that starts with `first` and doubles."""
    return max(first, min(first * 2.0 ** min(count - 1, 32), _BACKOFF_SECONDS_MAX))


def _touched(record: RunRecord, revision: int, now: float) -> RunRecord:
    """Return a copy of the record for superseding or renewing it. `revision` is its current revision."""
    return record.updated(changed=max(now, record.last_change), revision=position_of(record, revision))


def _read_record(period: Period, read: Read, *, linearizable: bool) -> tuple[RunRecord, int]:
    """Return the period's record and its revision. A malformed value is treated as an empty record."""
    value, revision = read(period.path, linearizable)
    return RunRecord(value), revision


def _read_newest(period: Period, read: Read, newest: object) -> _StoredRecord | None:
    """Return the record of the job's current period, whose period key is `newest`.

    Return None if that period has no record, or if it is the same as `period`.
    """
    if not isinstance(newest, str) or newest == period.key:
        return None
    path = record_path(period.name, newest)
    value, revision = read(path, False)
    return _StoredRecord(path, value, revision) if revision else None


def _history(period: Period, *before: _StoredRecord | None) -> dict[str, Any]:
    """Return the fields that a new run inherits from the records `before`: the last success and the failure count.

    These records are about to be replaced or to expire.
    """
    latest_first = sorted(filter(None, before), key=lambda record: -record.position)
    if not (runs := [run for record in latest_first if (run := read_run(*record)) is not None]):
        return {"last_success": None, "failures": 0}
    # The current period does not know of a backfill's success. Earlier releases stored no revision of a success.
    is_comparable = runs[0].success or not runs[0].summary.last_success
    best = max(runs, key=lambda run: run.success) if is_comparable else runs[0]
    since = [run.summary for run in runs if run.summary.last_success == best.summary.last_success]
    # A run that is still recorded as running was interrupted, if the caller holds its lock.
    failures = max(
        summary.failures + (summary.state == RUNNING and (not period.has_own_lock or summary.key == period.key))
        for summary in since
    )
    return {"last_success": best.summary.last_success or None, "failures": failures, "success_revision": best.success}


def _replace_newest(period: Period, current: _StoredRecord | None, update: Update, now: float) -> None:
    """Extend the update so that it makes `period` the job's current period.

    The update also sets a TTL on the record of the outgoing period, which is passed as `current`.
    """
    update.puts.append(Put(NEWEST + period.name, period.key))
    if current is not None:
        update.revisions[current.path] = current.revision
        value = current.value
        if (record := RunRecord(value)).is_dict:
            value = _touched(record, current.revision, now).updated(keep=period.ttl).without("days").stored
        update.puts.append(Put(current.path, value, period.ttl))
