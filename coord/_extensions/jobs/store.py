"""The interface through which jobs are run and operated, and its implementation on a coordinator.

`coord.cli.connection.job_store` implements it on a command's control connection.
"""

import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

from coord._client.loop import Loop
from coord._consensus.machine import commands
from coord._consensus.machine.job_selection import RECENT
from coord._consensus.machine.job_usage import JOB_KEYS
from coord._consensus.names import job_lock, job_of_lock
from coord._durations import time_left
from coord._extensions.jobs.cleanup import commit_start, only_host
from coord._extensions.jobs.retention import Retention
from coord._extensions.jobs.rules import Period
from coord._extensions.jobs.selection import select_records
from coord._features.calls.caller import Caller
from coord._features.calls.config_writes import Entry, entry_of
from coord._features.calls.revocation import revoke
from coord._features.config.config_map import ConfigMap, Transaction, changes_of
from coord._features.locks.hold import Hold
from coord._logs.logs import Log
from coord._records.job_state import JobHolder, holders_by_job
from coord._records.job_summary import RECORDS
from coord._records.update import Update
from coord._reporting.job_index import job_holder
from coord.errors import CoordError, ErrorKind, Moved, QuotaExceeded, Unavailable, kind_of

_log = Log("coord.jobs")


class JobSource(Protocol):
    """Read access to the keys and locks of jobs. Methods block until the group responds."""

    #: The exceptions that the methods raise if the group rejects a request or does not respond.
    errors: tuple[type[Exception], ...]

    @property
    def host(self) -> str | None:
        """The name of the member on this machine, if the store uses it."""

    def now(self) -> float:
        """Return the current Unix timestamp."""

    def warn(self, text: str) -> None: ...

    def read(self, path: str, linearizable: bool) -> tuple[Any, int]:
        """Return the value and the revision of a config key, or `(None, 0)` if it is absent."""

    def items(self, prefix: str) -> Iterable[tuple[str, Any]]: ...

    def entries(self, prefix: str) -> Iterable[Entry]:
        """Like `items`, but with the revisions."""

    def recent_records(self, prefix: str) -> Iterable[Entry]:
        """Like `entries` for a prefix of job records, but all except each job's last `RECENT_MAX` may be omitted."""

    def holder(self, name: str) -> JobHolder | None:
        """Return the holder of the lock of the job `name`."""

    def holders(self, prefix: str = "") -> dict[str, JobHolder]:
        """Return the holders of the locks of all jobs whose name starts with `prefix`, by job name."""


class JobStore(JobSource, Protocol):
    """A `JobSource` that can also run and operate jobs."""

    @property
    def name(self) -> str:
        """The worker's name, for job records."""

    @property
    def only_host(self) -> str | None:
        """`host` if that is the group's only member, and otherwise None."""

    def clock(self) -> float:
        """Return the time on a monotonic clock."""

    def sleep(self, seconds: float) -> None: ...

    def delete(self, path: str, revision: int | None = None) -> None: ...

    def delete_together(self, revisions: dict[str, int]) -> None:
        """Delete config keys in one transaction. Raises one of `errors` if a key does not have its given revision."""

    def commit(self, update: Update, *, fenced: bool = False) -> None:
        """Commit `update`, or raise Conflict. With `fenced`, the run of this store must still hold the job's lock."""

    def commit_unchecked(self, update: Update, seconds: float) -> None:
        """Send an update whose outcome does not matter. A store that outlives the call waits at most `seconds`."""

    def commit_start(self, period: Period, update: Update) -> None:
        """Like a fenced `commit`, but also delete the job's old records."""

    def revoke(self, name: str, session: int, token: int) -> bool:
        """Revoke a hold of the lock of the job `name`. Return whether the hold existed."""


class CoordinatorStore:
    """A `JobStore` that uses a coordinator. Each run or operation has its own."""

    errors: tuple[type[Exception], ...] = (CoordError,)
    #: The holds that fenced commits require.
    holds: list[Hold]
    #: The time on `clock` by which all requests must end.
    deadline = math.inf

    def __init__(
        self,
        caller: Caller,
        send: Callable[[Transaction], int] | None = None,
        *,
        timeout: float | None = None,
        loop: Loop | None = None,
    ) -> None:
        """Create a store. `send` commits a transaction as part of a batch. `timeout` applies to each request."""
        self._caller, self._config, self._send, self._timeout = caller, ConfigMap(caller), send, timeout
        self._loop, self.is_batched = loop, send is not None

    @property
    def loop(self) -> Loop:
        # After a stop the coordinator has no running loop, but the end of a run must still fail with LockLost.
        self._loop = self._loop or self._caller.running_loop()
        return self._loop

    @property
    def name(self) -> str:
        self._caller.await_start(None)  # a forked child gets its name when it starts
        return self._caller.name

    @property
    def host(self) -> str | None:
        return self._caller.view.local_member()

    @property
    def only_host(self) -> str | None:
        return only_host(self._caller)

    @property
    def retention(self) -> Retention:
        return Retention(self._caller, self.loop, self._time_left)

    def now(self) -> float:
        return self.loop.wall_clock()

    def clock(self) -> float:
        return self.loop.clock()

    def sleep(self, seconds: float) -> None:
        self.loop.waiter().wait_idle(seconds)

    def warn(self, text: str) -> None:
        _log.warning(text)

    def read(self, path: str, linearizable: bool) -> tuple[Any, int]:
        entry = self._config.entry(path, linearizable=linearizable, timeout=self._time_left())
        self._report(path, *(entry.value, entry.revision, entry.created, entry.version) if entry else (None, 0))
        return (None, 0) if entry is None else (entry.value, entry.revision)

    def keys(self, prefix: str) -> list[str]:
        return self._config.keys(prefix, timeout=self._time_left())

    def items(self, prefix: str) -> Iterable[tuple[str, Any]]:
        return self._config.items(prefix, timeout=self._time_left())

    def entries(self, prefix: str) -> Iterable[Entry]:
        return (entry_of(*item) for item in self._caller.config_as_of(False, self._time_left()).range(prefix)[1])

    def recent_records(self, prefix: str) -> Iterable[Entry]:
        config = self._caller.config_as_of(False, self._time_left())
        return (entry_of(*item) for item in select_records(config, prefix, RECENT))

    def delete(self, path: str, revision: int | None = None) -> None:
        self._config.delete(path, revision=revision, timeout=self._time_left())

    def delete_together(self, revisions: dict[str, int]) -> None:
        self.commit(Update(revisions, [], list(revisions)))

    def commit(self, update: Update, *, fenced: bool = False) -> None:
        try:
            self._commit(update, fenced)
        except QuotaExceeded, Moved:  # a group that is moving accepts only the records of its running jobs
            if (smaller := update.without_details()) == update:
                raise
            self._commit(smaller, fenced)

    def _new_transaction(self) -> Transaction:
        return self._config.transaction(timeout=self._time_left())

    def commit_unchecked(self, update: Update, seconds: float) -> None:
        deadline = self.clock() + seconds

        def left() -> float:
            return max(0.0, deadline - self.clock())

        with suppress(Unavailable):  # without a count the TTL stays long, and a full quota can still reclaim the room
            update = Retention(self._caller, self.loop, left).limited(update)
        changes = changes_of(self._transaction_of(update, False))
        with suppress(TimeoutError):  # the write continues, so it also survives the election of a new leader
            self._caller.propose_async(commands.transaction, changes, None, lambda reply: None).exception(left())

    def _transaction_of(self, update: Update, fenced: bool) -> Transaction:
        transaction = self._new_transaction()
        for hold in self.holds if fenced else ():
            transaction.require(hold)
        for path, revision in update.revisions.items():
            transaction.require_revision(path, revision)
        for put in update.puts:
            transaction.put(put.key, put.value, ttl=put.ttl)
        for path in update.deletes:
            transaction.delete(path)
        return transaction

    def _commit(self, update: Update, fenced: bool) -> None:
        while True:
            transaction = self._transaction_of(self.retention.limited(update), fenced)
            try:
                revision = (self._send or Transaction.commit)(transaction)
                break
            except QuotaExceeded as error:
                if kind_of(error) != ErrorKind.STATE_FULL or not self._make_room(update):
                    raise
        for put in update.puts:
            self._report(put.key, put.value, revision)

    def _make_room(self, update: Update) -> bool:
        paths = [put.key for put in update.puts]
        # Any other key may have exceeded the application's quota, for which deleting job records does not help.
        if not all(path.startswith(JOB_KEYS) for path in paths):
            return False
        return self.retention.make_room(next((path for path in paths if path.startswith(RECORDS)), paths[0]))

    def commit_start(self, period: Period, update: Update) -> None:
        commit_start(self._caller, period, partial(self.commit, update, fenced=True), in_batch=self.is_batched)

    def holder(self, name: str) -> JobHolder | None:
        self.loop.check()
        facts = self._caller.view.lock(job_lock(name), self._time_left())
        if not facts.holders:
            return None
        return self.holders(name).get(name) if facts.holders[0].shared else job_holder(facts.holders[0], facts.time)

    def holders(self, prefix: str = "") -> dict[str, JobHolder]:
        self.loop.check()
        locks = self._caller.view.locks(self._caller.view.lock_names(job_lock(prefix)), self._time_left())
        return holders_by_job(
            (job_of_lock(name), job_holder(hold, facts.time)) for name, facts in locks for hold in facts.holders
        )

    def revoke(self, name: str, session: int, token: int) -> bool:
        return revoke(self._caller, job_lock(name), session, token)

    def _time_left(self) -> float | None:
        if self.deadline == math.inf:
            return self._timeout
        if (left := time_left(self.deadline, self.clock())) <= 0:
            raise self._caller.no_answer(True, left)
        return min(left, self._caller.default_timeout)

    def _report(self, path: str, value: object, *revisions: int) -> None:
        """Pass a value to the metrics of a client, which has no copy of the config map. See `read_run`."""
        loop = self._caller.loop_with_engine
        if loop is not None and (listener := loop.engine.counters.record_listener) is not None:
            listener(path, value, *revisions)
