"""Finishes the branches that coordinators have left: it asks the group to abort, and obeys whatever the answer is.

Any number of resolvers may work at once, beside a coordinator that was only slow. The grace and the lock spare work;
nothing else depends on them.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import cast

from coord.api.caller import Caller
from coord.api.hold import Hold, give_up
from coord.api.lock import Lock
from coord.engine.loop import Loop
from coord.errors import ConfigurationError, CoordError
from coord.machine import commands
from coord.machine.transaction_table import ABORTED, COMMITTED, FORGOTTEN, INTENT
from coord.security.permissions import TRANSACTIONS
from coord.system.logs import Log, clean_up
from coord.system.texts import plain
from coord.transactions.participants.base import FORMAT_ID, MARKABLE, MarkableParticipant, Participant, Xid
from coord.transactions.records import Records, TransactionStatus
from coord.transactions.resource import Resource

_log = Log("coord.transactions")

#: Seconds between two rounds, at most.
_ROUND_SECONDS = 5.0
#: A worker without the lock does one round in so many: the holder may hang in its database.
_UNLOCKED_EVERY = 12


def check_name(name: object) -> str:
    """Return the name of a resource as a plain string. Raises ConfigurationError if it is invalid."""
    name = plain(name)
    if not isinstance(name, str) or not commands.fits(f"{name}@any", commands.BRANCH):
        raise ConfigurationError(f"name={name!r:.100}: expected 1 to 64 ASCII letters, digits and _.:/-")
    return name


class Branch:
    """A participant with the name of its resource."""

    def __init__(self, name: str, participant: Participant) -> None:
        self.name, self.participant, self.guarantee = name, participant, participant.guarantee
        #: As the group's records have it.
        self.key = f"{name}@{participant.identity()}"
        if not commands.fits(self.key, commands.BRANCH):
            raise ConfigurationError(
                f"the identity in {self.key!r:.200} is not 1 to 64 ASCII letters, digits and _.:/-"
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
        """The transactions that have a prepared branch of this name."""
        return [xid[1] for xid in self.participant.tpc_recover() if tuple(xid) == self.xid(xid[1])]

    def finish(self, records: Records, status: TransactionStatus) -> str:
        """Do this resource's part of a transaction. Returns the transaction's state."""
        id = status.id
        if self.guarantee == MARKABLE:
            if status.state != INTENT or status.marker != self.key:
                return status.state
            with records.not_counting():
                committed = self.table.decide(id)
            return records.resolve(id, self.key, committed)[0]
        state = records.resolve(id)[0]
        if state == COMMITTED:
            with records.not_counting():
                self.participant.tpc_commit(self.xid(id))
            records.acknowledge(id, self.key)
        elif state in (ABORTED, FORGOTTEN):
            with records.not_counting():
                self.participant.tpc_rollback(self.xid(id))
        return state


@contextmanager
def connected(resource: Resource) -> Iterator[Branch]:
    """Yield a branch on a connection of `resource`, which is released afterwards."""
    with resource.participant() as participant:
        yield Branch(resource.name, participant)


def is_due(status: TransactionStatus, grace: float) -> bool:
    return not status.attended or status.state == ABORTED or status.age >= grace


class Resolver:
    """Looks after one resource, round by round, on a thread of its own."""

    def __init__(self, caller: Caller, resource: Resource, loop: Loop, is_orphan: Callable[[str], bool]) -> None:
        """is_orphan: tells the branches of three-phase commits that are to be rolled back."""
        self._is_orphan = is_orphan
        self._caller, self._resource, self._loop = caller, resource, loop
        self._grace = caller.options.transaction_grace
        self._executor = loop.executor(f"recovery-{resource.name}")
        self._hold: Hold | None = None
        #: The branch that the last connection led to.
        self._key = ""
        self._rounds = 0
        #: When each prepared transaction was first seen.
        self._seen: dict[str, float] = {}
        #: When each one of another group was first seen; infinite once that is logged.
        self._foreign: dict[str, float] = {}
        self._executor.run(self._round)

    def _round(self) -> None:
        try:
            if self._loop.running and (self._has_lock() or not self._key or self._rounds % _UNLOCKED_EVERY == 0):
                with connected(self._resource) as branch:
                    if branch.key != self._key:
                        self._let_go()
                        self._key = branch.key
                        self._has_lock()
                    self._sweep(branch)
        except Exception as error:
            self._let_go()  # another worker may have better luck
            if self._loop.running:
                said = self._loop.name, self._resource.name, repr(error)
                _log.warning("%s: transactions of %r cannot be recovered now: %s; trying again", *said)
        self._rounds += 1
        self._loop.later(min(_ROUND_SECONDS, self._grace / 4), partial(self._executor.run, self._round))

    def _has_lock(self) -> bool:
        if self._key and not (self._hold is not None and self._hold.held()):
            self._let_go()
            lock = Lock(self._caller, TRANSACTIONS + self._key, fenced=True)
            with suppress(CoordError):
                self._hold = None if lock.locked() else lock.acquire(blocking=False)
        return self._hold is not None

    def _let_go(self) -> None:
        if self._hold is not None:
            give_up(self._hold)
        self._hold = None

    def _sweep(self, branch: Branch) -> None:
        # Before the records are read: a row whose intent is gone by then has been mirrored.
        marked = branch.table.marked() if branch.guarantee == MARKABLE else ()
        prepared = branch.prepared()
        for id in filter(self._is_orphan, prepared):
            branch.participant.tpc_rollback(branch.xid(id))
        records, now = Records(self._caller, None), self._loop.clock()
        found = {one.id: one for one in records.unfinished() if branch.key in (one.marker, *one.pending)}
        mirrored = [id for id in marked if id not in found and records.is_ours(id)]
        self._seen = {id: self._seen.get(id, now) for id in prepared if records.is_ours(id)}
        found.update({id: records.status(id) for id in self._seen if id not in found})
        self._tell_of_foreign([id for id in prepared if id not in found], now)
        errors: list[Exception] = []
        for id, status in found.items():
            if status.state == INTENT and status.marker != branch.key:
                continue
            if status.state != INTENT and status.marker == branch.key:
                continue
            if is_due(status, self._grace) or now - self._seen.get(id, now) >= self._grace:
                try:
                    state = branch.finish(Records(self._caller, None), status)
                except CoordError:
                    raise
                except Exception as error:  # one that hangs must not keep the others waiting
                    errors.append(error)
                else:
                    records.ledger.count("recovered")
                    _log.info("%s: recovered %r of transaction %s: %s", self._loop.name, branch.name, id, state)
        if mirrored:
            branch.table.unmark(mirrored)
        if errors:
            raise errors[0]

    def _tell_of_foreign(self, ids: list[str], now: float) -> None:
        """Nothing else shows these, and their rows stay locked if their group is gone."""
        self._foreign = {id: self._foreign.get(id, now) for id in ids if commands.fits(id, commands.TRANSACTION_ID)}
        for id, since in self._foreign.items():
            if now - since >= 2 * self._grace:
                self._foreign[id] = math.inf
                _log.warning(
                    "%s: transaction %s stays prepared at %r, and only the group that began it knows its outcome; if "
                    "that group was restored, or kept nothing on disk, compare the data and finish it by hand",
                    self._loop.name,
                    id,
                    self._resource.name,
                )
