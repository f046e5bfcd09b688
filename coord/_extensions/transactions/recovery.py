"""Finishes the branches that transaction coordinators left behind. Recovery proposes an abort, then follows the group's
decision.

Any number of resolvers can run concurrently, even alongside a transaction coordinator that was only slow. The grace
period and the lock avoid duplicate work, but correctness does not depend on them.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from typing import cast

from coord._client.loop import Loop
from coord._consensus.machine import commands
from coord._consensus.machine.transaction_table import ABORTED, COMMITTED, FORGOTTEN, IN_DOUBT, INTENT
from coord._consensus.security.permissions import TRANSACTIONS
from coord._extensions.transactions.participants.base import FORMAT_ID, MARKABLE, MarkableParticipant, Participant, Xid
from coord._extensions.transactions.records import TransactionRecords, TransactionStatus
from coord._extensions.transactions.resource import Resource
from coord._features.calls.caller import Caller
from coord._features.locks.hold import Hold
from coord._features.locks.hold_state import state_of
from coord._features.locks.lock import Lock, optional
from coord._logs.logs import Log, clean_up
from coord._logs.warn_once import WarnOnce
from coord._text.strings import plain
from coord.errors import ConfigurationError, CoordError

_log = Log("coord.transactions")

#: The maximum interval between two recovery rounds, in seconds.
_ROUND_SECONDS = 5.0
#: A worker without the lock still runs one in this many rounds, because the holder may be stuck in a database call.
_UNLOCKED_EVERY = 12


def check_name(name: object) -> str:
    """Return the name of a resource as a plain string. Raises ConfigurationError if it is invalid."""
    name = plain(name)
    if not isinstance(name, str) or not commands.fits(f"{name}@any", commands.BRANCH):
        raise ConfigurationError(f"name must consist of 1 to 64 ASCII letters, digits or _.:/-, got {name!r:.100}")
    return name


class Branch:
    """A transaction participant, together with the name of its resource."""

    def __init__(self, name: str, participant: Participant) -> None:
        self.name, self.participant, self.guarantee = name, participant, participant.guarantee
        #: The branch's name in the group's records.
        self.key = f"{name}@{participant.identity()}"
        if not commands.fits(self.key, commands.BRANCH):
            raise ConfigurationError(
                f"The identity in {self.key!r:.200} is invalid. It must be 1 to 64 ASCII letters, digits or _.:/-"
            )

    @property
    def table(self) -> MarkableParticipant:
        return cast(MarkableParticipant, self.participant)

    def xid(self, id: str) -> Xid:
        return Xid(FORMAT_ID, id, self.name)

    def begin(self, id: str) -> None:
        try:
            self.participant.tpc_begin(self.xid(id))
        except BaseException:
            clean_up(_log, partial(self.participant.release, False))
            raise

    def prepared(self) -> list[str]:
        """Return the transactions that have a prepared branch with this resource's name."""
        return [xid[1] for xid in self.participant.tpc_recover() if tuple(xid) == self.xid(xid[1])]

    def finish(self, records: TransactionRecords, status: TransactionStatus) -> str:
        """Finish this resource's part of a transaction, and return the transaction's state."""
        if self.guarantee == MARKABLE:
            return self._finish_marker(records, status)
        id, state, ours = status.id, status.state, records.is_ours(status.id)
        if ours and state != IN_DOUBT:
            state = records.resolve(id)[0]
        if state == IN_DOUBT:
            state = self._report(records, status)
        if state == COMMITTED:
            with records.timeout_paused():
                self.participant.tpc_commit(self.xid(id))
            records.acknowledge(id, self.key)
        elif state == ABORTED or (state == FORGOTTEN and ours):
            with records.timeout_paused():
                self.participant.tpc_rollback(self.xid(id))
            if self.key in status.pending:
                records.acknowledge(id, self.key)
        return state

    def age(self, id: str) -> float | None:
        """Return the seconds since the branch was prepared, or None if the participant does not know."""
        ages: Mapping[Xid, float] = getattr(self.participant, "prepared_ages", dict)()
        return max(0.0, ages[self.xid(id)]) if self.xid(id) in ages else None

    def _finish_marker(self, records: TransactionRecords, status: TransactionStatus) -> str:
        if status.state != INTENT or status.marker != self.key:
            return status.state
        id, ours = status.id, records.is_ours(status.id)
        with records.timeout_paused():
            committed = self.table.decide(id) if ours else id in self.table.marked()
        if not (ours or committed):
            return INTENT  # the group that started it may have recorded the commit and deleted the row
        return records.resolve(id, self.key, committed)[0]

    def _report(self, records: TransactionRecords, status: TransactionStatus) -> str:
        """Reconcile the group's record of an in-doubt transaction with the database, and return its state."""
        id, ours = status.id, records.is_ours(status.id)
        with records.timeout_paused():
            prepared = id in self.prepared()
            age = self.age(id) if prepared and ours else None
        if self.key in status.pending:
            if not prepared:  # it was finished manually
                records.acknowledge(id, self.key)
        elif prepared:
            return records.report(id, self.key, age)
        return IN_DOUBT


@contextmanager
def connected(resource: Resource) -> Iterator[Branch]:
    """Open a connection to `resource`, and yield a `Branch` for it. The connection is released afterwards."""
    with resource.participant() as participant:
        yield Branch(resource.name, participant)


def is_due(status: TransactionStatus, grace: float) -> bool:
    return not status.attended or status.state == ABORTED or status.age >= grace


class RecoveryRunner:
    """Runs periodic recovery rounds for one resource, on a dedicated thread."""

    def __init__(
        self,
        caller: Caller,
        resource: Resource,
        loop: Loop,
        recover_3pc: Callable[[Branch, list[str]], list[str]] | None,
    ) -> None:
        """Start the recovery rounds. `recover_3pc` is the method `ThreePhaseParticipant.recover` if this process is a
        member."""
        self._recover_3pc = recover_3pc
        self._caller, self._resource, self._loop = caller, resource, loop
        self._grace = caller.options.transaction_grace
        self._executor = loop.executor(f"recovery-{resource.name}")
        self._hold: Hold | None = None
        #: The branch that the last connection led to.
        self._key = ""
        self._rounds = 0
        #: When each prepared transaction was first seen.
        self._seen: dict[str, float] = {}
        #: The transactions with an unknown outcome that were logged.
        self._warned = WarnOnce()
        self._executor.run(self._round)

    def _round(self) -> None:
        try:
            if self._loop.running and (self._has_lock() or not self._key or self._rounds % _UNLOCKED_EVERY == 0):
                with connected(self._resource) as branch:
                    if branch.key != self._key:
                        self._release_lock()
                        self._key = branch.key
                        self._has_lock()
                    self._sweep(branch)
        except Exception as error:
            self._release_lock()  # another worker may be able to reach the database
            if self._loop.running:
                details = self._loop.name, self._resource.name, repr(error)
                _log.warning("%s: The transactions of %r cannot be recovered now: %s. Retrying.", *details)
        self._rounds += 1
        self._loop.later(min(_ROUND_SECONDS, self._grace / 4), partial(self._executor.run, self._round))

    def _has_lock(self) -> bool:
        if self._key and not (self._hold is not None and self._hold.held()):
            self._release_lock()
            lock = optional(Lock(self._caller, TRANSACTIONS + self._key, fenced=True))
            with suppress(CoordError):
                self._hold = None if lock.locked() else lock.acquire(blocking=False)
        return self._hold is not None

    def _release_lock(self) -> None:
        if self._hold is not None:
            state_of(self._hold).withdraw_or_release()
        self._hold = None

    def _sweep(self, branch: Branch) -> None:
        # Read the rows before the records. If a row's intent is gone by then, the group has recorded its outcome.
        marked = branch.table.marked() if branch.guarantee == MARKABLE else ()
        prepared = branch.prepared()
        for gtrid in self._recover_3pc(branch, prepared) if self._recover_3pc else ():
            self._warn(gtrid, "this member no longer remembers it")
        records = TransactionRecords(self._caller, None)
        unfinished = {status.id: status for status in records.unfinished()}
        # Ignore the marker's name, because another service may use this database under another name.
        mirrored = [id for id in marked if id not in unfinished and records.is_ours(id)]
        due = self._find_due(branch, records, prepared, unfinished)
        self._warned.keep_only({*prepared, *unfinished})
        errors: list[Exception] = []
        for status in due:
            try:
                self._finish(branch, status)
            except CoordError:
                raise
            except Exception as error:  # one stuck transaction must not block the others
                errors.append(error)
        if mirrored:
            branch.table.unmark(mirrored)
        if errors:
            raise errors[0]

    def _find_due(
        self, branch: Branch, records: TransactionRecords, prepared: list[str], unfinished: dict[str, TransactionStatus]
    ) -> list[TransactionStatus]:
        """Return the transactions that are due for recovery at this resource."""
        now = self._loop.clock()
        self._seen = {id: self._seen.get(id, now) for id in prepared if commands.fits(id, commands.TRANSACTION_ID)}
        found = {id: status for id, status in unfinished.items() if branch.key in (status.marker, *status.pending)}
        for id in sorted(self._seen.keys() - found.keys()):
            if records.is_ours(id):
                found[id] = records.status(id)
            elif now - self._seen[id] >= 2 * self._grace:  # its own group has had time to finish it
                found[id] = TransactionStatus(id, IN_DOUBT)
        return [
            status
            for id, status in found.items()
            if (status.state == INTENT) == (status.marker == branch.key)
            and (is_due(status, self._grace) or now - self._seen.get(id, now) >= self._grace)
        ]

    def _finish(self, branch: Branch, status: TransactionStatus) -> None:
        records, id = TransactionRecords(self._caller, None), status.id
        state = branch.finish(records, status)
        if state not in (INTENT, IN_DOUBT):
            records.ledger.count("recovered")
            _log.info("%s: recovered branch %r of transaction %s: %s", self._loop.name, branch.name, id, state)
        elif not records.is_ours(id) and (state == INTENT or id in self._seen):
            self._warn(id, "another group started it, or this group started it before being restored from a backup")
        elif state == IN_DOUBT and id in self._seen:
            self._warn(id, "it is older than the commits that the group remembers")

    def _warn(self, id: str, reason: str) -> None:
        if self._warned.is_first(id):
            _log.warning(
                "%s: The outcome of transaction %s is unknown, because %s. Its branch at %r remains unfinished. Check "
                "the data to determine the outcome. If `coord txn ls` lists the transaction, run `coord txn resolve "
                "ID` with `--outcome committed` or `--outcome aborted`. Otherwise commit or roll back the prepared "
                "branch manually.",
                self._loop.name,
                id,
                reason,
                self._resource.name,
            )
