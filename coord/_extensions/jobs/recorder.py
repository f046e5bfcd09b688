"""Records one run of a job according to `coord._extensions.jobs.rules`.

The library and `coord once run` share this module.
"""

from collections import deque
from contextlib import suppress
from functools import cache

from coord._consensus.names import has_item, shown_job
from coord._extensions.jobs import rules
from coord._extensions.jobs.cut_off import CutOffRuns
from coord._extensions.jobs.key_history import KeyHistory, KeyUse
from coord._extensions.jobs.records import FAILED, GIVEN_UP, NEWEST, RAN, RESTING, RETRY_SECONDS
from coord._extensions.jobs.store import JobStore
from coord._records.job_record import RunRecord
from coord._records.job_summary import job_of
from coord._records.update import Update
from coord.errors import Conflict

NO_RETRY = "This run will not be retried, because the next run is due before the retry delay ends."


class RunRecorder:
    """Reads and writes the records of one call of a job. All methods block until the group responds."""

    def __init__(self, store: JobStore, period: rules.Period, history: KeyHistory | None = None) -> None:
        """Create a recorder. `history` holds the period keys that the job's key function returned earlier."""
        self._store, self._period, self._history = store, period, history
        self._key_use = KeyUse.NEW if history is None else history.observe(period.name, period.key)
        #: The record that `begin` has committed; empty until then.
        self.record = RunRecord({})

    def is_done(self) -> bool:
        """Return whether the period is known to be done, without taking the lock. May renew its record."""
        read = cache(self._store.read)
        check = self._check(read)
        if self._history is not None and not check.key_reused:
            self._history.accept(self._period.name, self._period.key)
        if check.done:
            self._renew(check, read)
        return check.done

    def begin(self, reported: deque[str] | None = None) -> str:
        """Record the start of the run and return RAN, or return why it must not start. Needs the job's lock.

        `reported` is the process's `REPORTED_RUNS`. A command, which makes only one call, omits it.
        """
        store, period, conflicted = self._store, self._period, None
        cut_off = CutOffRuns(store, period, deque() if reported is None else reported)
        while True:
            start = rules.begin(period, store.read, store.name, store.now(), store.host)
            if isinstance(start, str):
                self._renew(self._check(store.read), store.read)
                if start == GIVEN_UP:
                    cut_off.on_given_up()
                return start
            try:
                store.commit_start(period, start.update)
                break
            except Conflict:
                if start.update.revisions == conflicted:
                    raise  # No other write came first, so a retry cannot help.
                conflicted = start.update.revisions
        if start.record.state == FAILED:
            written = start.record
            delay = written.retry or 0.0
            is_retried = store.now() + delay < period.next_start
            outlook = f"The next attempt can start in {delay:g} s." if is_retried else NO_RETRY
            store.warn(
                f"Job {shown_job(period.name)} was interrupted {written.crashes} times in its run for "
                f"{period.label}, most recently in {written.by or 'an unknown process'}. The job may be crashing its "
                f"process, for example by running out of memory. {outlook}"
            )
            return RESTING
        self.record = start.record
        cut_off.on_start(start.update)
        return RAN

    def end(self, failure: rules.Failure | None, now: float, extra: Update | None = None) -> None:
        """Record that the run ended at the time `now`. Needs the job's lock, and is idempotent.

        `extra` is committed in the same transaction.
        """
        update = rules.end(self._period, self._store.read, self.record, failure, now)
        if extra is not None:
            update = update._replace(revisions=update.revisions | extra.revisions, puts=update.puts + extra.puts)
        try:
            self._store.commit(update, fenced=True)
        except Conflict as conflict:
            newest = NEWEST + self._period.name
            if conflict.key != newest or self._store.read(newest, True)[1] == update.revisions[newest]:
                raise
            self.end(failure, now, extra)  # a parallel run has started another period

    def _check(self, read: rules.Read) -> rules.Check:
        return rules.check(self._period, read, self._store.now(), self._key_use)

    def _renew(self, check: rules.Check, read: rules.Read) -> None:
        if check.key_reused and (self._history is None or self._history.reject(self._period.name, self._period.key)):
            self._store.warn(rules.key_reused_warning(self._period))
        with suppress(*self._store.errors):  # the outcome stays the same, and the next call repeats the renewal
            if check.renewal is not None:
                self._store.commit(check.renewal)
            elif (renewal := rules.key_renewal(self._period, read, self._store.now())) is not None:
                self._store.commit_unchecked(renewal, self._period.renewal_wait)


def record_cancellation(store: JobStore, path: str, started: RunRecord, failure: rules.Failure) -> None:
    """Record an attempt as failed, unless it has ended. It wrote `started` to the config key `path` at its start.

    Call this before the job's lock is released. The next holder would otherwise repeat the run without a retry delay.
    """
    conflicted = None
    while True:
        value, revision = store.read(path, True)
        record = RunRecord(value)
        if not revision and not has_item(path):  # an item's record is deleted with the item
            record = started  # the run has outlived its record's TTL
        if not record.is_still_running(started):
            return
        period = rules.Period(*job_of(path), retry=record.delay_or(RETRY_SECONDS) or 0.0)
        period = period._replace(keep=record.keep or period.keep)
        update = rules.end(period, store.read, record, failure, store.now())
        try:
            store.commit(update._replace(revisions={path: revision}))
            return
        except Conflict:
            if revision == conflicted:
                raise
            conflicted = revision
