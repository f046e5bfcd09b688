"""The locks: their holders, their waiters, and their lock-delays.

Only the thread that applies commands writes; any thread may call `hold`, `waiting` and `stands`. The entry that frees a
lock also grants it to the head of its queue, so nobody polls, and only a request that was granted is woken.

What must not live here: the replies to commands (`coord.machine.lock_commands`), and sessions, except for their ids and
owners. A caller that removes a request also deletes it from `Session.requests`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from operator import itemgetter
from typing import Any, NamedTuple

from coord.machine.cluster_clock import TIME_MAX
from coord.machine.digests import MASK, lock_digest
from coord.machine.expiry import Expiry
from coord.machine.gate import NO_GATE
from coord.machine.hold_ttls import HoldTtls, RequestId

#: A fencing token is the epoch, then this many bits for the log index of the grant: less than 2**63 together.
EPOCH_SHIFT = 39

#: What happened to a request. GONE: it held or waited, and no longer does. CHANGED: its hold has another value or mode.
GRANTED, GONE, CHANGED = "granted", "gone", "changed"

#: (not before, not before for shared requests, owner whose loss caused it, "" if there were several); cluster time,
#: nanoseconds.
Delay = tuple[int, int, str]


class Hold(NamedTuple):
    """A granted request."""

    #: Of the lock.
    name: str
    session: int
    #: Sequence of the command that asked.
    request: int
    #: Of the session.
    owner: str
    #: Whether others may share it.
    shared: bool
    #: Which of the permits it has, from 0.
    slot: int
    #: Fencing token: greater than that of every earlier hold that excluded this one. Shared holds have the same one.
    token: int
    #: How long its slot stays closed if the session is lost, nanoseconds.
    delay: int
    #: What the holder wants others to see.
    value: bytes
    #: Cluster time, nanoseconds.
    granted_at: int
    #: Index of the entry that granted it.
    granted: int


class Waiting(NamedTuple):
    """A request in the queue."""

    #: Of the lock.
    name: str
    session: int
    #: Sequence of the command that asked.
    request: int
    #: Of the session.
    owner: str
    #: Whether others may share it.
    shared: bool
    priority: int
    #: How long its slot is to stay closed if the session is lost while it holds, nanoseconds.
    delay: int
    #: What it wants others to see.
    value: bytes
    #: Cluster time, nanoseconds.
    asked_at: int
    #: Index of the entry that asked.
    asked: int


class LockEvent(NamedTuple):
    """What happened to a request, for the driver."""

    #: GRANTED, GONE or CHANGED.
    kind: str
    #: Of the lock.
    name: str
    session: int
    request: int


class LockRecord:
    """One lock.

    Invariant: a lock in the table has a holder, waiter, delay or pin. A slot has at most one holder, except for slot 0
    of a lock with one permit: any number of shared holds can have it, all with one token. The first time of a delay,
    for exclusive requests, is never before the second, for shared ones. The two are equal unless the second has passed:
    until then the slot has no holder whose loss could prolong the first alone. So only first times can fall due.
    """

    __slots__ = ("delays", "digest", "holders", "name", "permits", "pins", "queue", "taken")

    def __init__(self, name: str, permits: int) -> None:
        self.name = name
        self.permits = permits
        #: In the order in which they were granted.
        self.holders: dict[RequestId, Hold] = {}
        #: Bit n: slot n has a holder.
        self.taken = 0
        #: By priority, then in order of arrival; but a successor named in a release went in front of all others.
        self.queue: list[Waiting] = []
        #: By slot.
        self.delays: dict[int, Delay] = {}
        #: (transaction, slot, shared): the slot counts as held until that transaction is finished. Digests and
        #: snapshots have these with the transactions.
        self.pins: tuple[tuple[str, int, bool], ...] = ()
        #: Its share of the table's digest when that was last asked for.
        self.digest = 0

    def free_slot(self, shared: bool, now: int) -> int:
        """The lowest slot that an exclusive or a shared request can have at `now`; -1: none."""
        taken = self.taken
        if shared and taken and self.first_holder().shared:
            taken = 0
        for slot, (not_before, not_before_shared, _) in self.delays.items():
            if (not_before_shared if shared else not_before) > now:
                taken |= 1 << slot
        for _, slot, pinned_shared in self.pins:
            if not (shared and pinned_shared):
                taken |= 1 << slot
        free = ~taken & ((1 << self.permits) - 1)
        return (free & -free).bit_length() - 1

    def reclaimable_slot(self, owner: str, now: int) -> int:
        """The lowest slot that is under delay because `owner` was lost, and has no holder; -1: none."""
        fitting = (
            slot
            for slot, (not_before, _, lost) in self.delays.items()
            if lost == owner and not_before > now and not self.taken >> slot & 1
        )
        return min(set(fitting) - {pin[1] for pin in self.pins}, default=-1)

    def first_holder(self) -> Hold:
        """The hold that was granted first; there must be one."""
        return next(iter(self.holders.values()))

    def compute_digest(self) -> int:
        """Its digest as it is now. Owners of live sessions are left out: the digests of the sessions have them."""
        holders, queue = map(_hold_row, self.holders.values()), map(_waiting_row, self.queue)
        return lock_digest((self.name, self.permits, sorted(self.delays.items()), [*holders], [*queue]))


class TableCopy(NamedTuple):
    """The parts of a table as they were. Only the holds of each lock and the requests in each queue are in order."""

    #: (name, permits)
    locks: list[tuple[str, int]]
    #: (name, slot, not before, not before for shared requests, owner whose loss caused it)
    delays: list[tuple[str, int, int, int, str]]
    holds: list[Hold]
    #: Those that are not empty.
    queues: list[list[Waiting]]

    def rows(self) -> Iterator[tuple[Any, ...]]:
        """Yield all rows in a fixed order, as snapshots carry them."""
        by_name = itemgetter(0)
        yield from sorted(self.locks)
        yield from sorted(self.delays)
        yield from map(_hold_row, sorted(self.holds, key=by_name))
        for queue in sorted(self.queues, key=lambda queue: queue[0].name):
            yield from map(_waiting_row, queue)


class LockTable:
    """Every lock.

    Invariant: the request at the head of a queue cannot be granted, except while `granting` is false, and between the
    end of a delay and the next tick. `_holds` and `_waits` have exactly the requests that the records have; `_holds`
    has those of each lock in the order in which they were granted.
    """

    __slots__ = ("_events", "_expiry", "_holds", "_locks", "_sum", "_touched", "_waits", "epoch", "gate", "ttls")

    def __init__(self, epoch: int = 0) -> None:
        #: Every fencing token begins with it. Nothing is granted while it is 0.
        self.epoch = epoch
        self.gate = NO_GATE
        self.ttls = HoldTtls()
        self._locks: dict[str, LockRecord] = {}
        self._holds: dict[RequestId, Hold] = {}
        self._waits: dict[RequestId, Waiting] = {}
        #: For each lock under delay, when its next delay ends.
        self._expiry: Expiry[str] = Expiry()
        #: Sum of the digests of all locks. For those in `_touched` it still has the old digests.
        self._sum = 0
        self._touched: dict[str, LockRecord] = {}
        self._events: list[tuple[str, str, int, int]] = []

    # -- any thread

    @property
    def granting(self) -> bool:
        """Whether free locks are granted: there is an epoch, and the gate is open."""
        return self.epoch != 0 and not self.gate.opens_at

    def hold(self, session: int, request: int) -> Hold | None:
        """Return what this request holds, or None."""
        return self._holds.get((session, request))

    def waiting(self, session: int, request: int) -> Waiting | None:
        """Return this request if it is in a queue, or None. A thread that calls this first and then `hold` does not
        miss a request that is granted in between."""
        return self._waits.get((session, request))

    def stands(self, name: str, session: int, request: int, token: int) -> bool:
        """Tell whether this request holds the lock `name` with just this token."""
        hold = self._holds.get((session, request))
        return hold is not None and hold.token == token and hold.name == name

    # -- the thread that applies: questions

    def holders(self, name: str) -> list[Hold]:
        """Return the holds of `name`, the oldest first."""
        lock = self._locks.get(name)
        return [] if lock is None else list(lock.holders.values())

    def queue(self, name: str) -> list[Waiting]:
        """Return the requests that wait for `name`, the next first."""
        lock = self._locks.get(name)
        return [] if lock is None else list(lock.queue)

    def permits(self, name: str) -> int:
        """How many requests can hold `name` at a time; 0: there is no such lock."""
        lock = self._locks.get(name)
        return 0 if lock is None else lock.permits

    def delayed(self, name: str) -> dict[int, Delay]:
        """Return the slots of `name` under delay: (not before, not before for shared requests, owner that was lost). A
        delay that has passed is there until the next tick."""
        lock = self._locks.get(name)
        return {} if lock is None else dict(sorted(lock.delays.items()))

    def pins(self, name: str) -> list[tuple[str, int, bool]]:
        """Return (transaction, slot, shared) for each hold of `name` that an unfinished transaction has required."""
        lock = self._locks.get(name)
        return [] if lock is None else sorted(lock.pins)

    def names(self, prefix: str = "") -> list[str]:
        """Return the names of all locks, sorted: each has a holder, a waiter, a delay or a pin."""
        return sorted(name for name in self._locks if name.startswith(prefix))

    def records(self) -> Collection[LockRecord]:
        """Every lock that `names` has, in no order. Only this table may change them."""
        return self._locks.values()

    def request_count(self) -> int:
        """How many requests hold or wait, in all locks."""
        return len(self._holds) + len(self._waits)

    def record(self, name: str) -> LockRecord | None:
        """The lock `name`. Only this table may change it."""
        return self._locks.get(name)

    def next_due(self) -> int | None:
        """The earliest cluster time at which a delay or the ttl of a hold passes, or None. While the gate is closed
        nothing can be granted, so return when it opens."""
        if self.gate.opens_at:
            return self.gate.opens_at
        delay = self._expiry.next()
        if not self.ttls.records or (hold := self.ttls.expiry.next()) is None:
            return delay
        return hold if delay is None else min(delay, hold)

    def digest(self) -> int:
        """Digest of the table. As with sessions, the digests of changed locks are made only for this call."""
        for lock in self._touched.values():
            before, lock.digest = lock.digest, lock.compute_digest()
            self._sum += lock.digest - before
        self._touched.clear()
        self._sum &= MASK
        return (self._sum + self.ttls.digest) & MASK

    def copy(self) -> TableCopy:
        """Copy all of it, about 150 ns for each lock."""
        locks = self._locks.values()
        return TableCopy(
            [(lock.name, lock.permits) for lock in locks],
            [(lock.name, slot, *delay) for lock in locks if lock.delays for slot, delay in lock.delays.items()],
            list(self._holds.values()),
            [lock.queue.copy() for lock in locks if lock.queue],
        )

    def take_events(self) -> list[LockEvent]:
        """Return what happened to requests since the last call, in order."""
        if not self._events:
            return []
        events, self._events = self._events, []
        return [tuple.__new__(LockEvent, event) for event in events]

    # -- the thread that applies: changes

    def make(self, name: str, permits: int) -> LockRecord:
        """Add a lock; the same entry must give it a holder or a waiter."""
        lock = self._locks[name] = LockRecord(name, permits)
        return lock

    def enqueue(self, lock: LockRecord, waiting: Waiting) -> None:
        """Put a request into the queue, behind all with its priority or a higher one."""
        queue, priority = lock.queue, waiting.priority
        place = len(queue)
        while place and queue[place - 1].priority < priority:
            place -= 1
        queue.insert(place, waiting)
        self._waits[waiting.session, waiting.request] = waiting
        self._touched[lock.name] = lock

    def grant(self, lock: LockRecord, asked: Waiting, slot: int, index: int, now: int) -> Hold:
        """Grant `slot`, which must be free for it, to a request that is not in the queue, or about to leave it."""
        _, session, request, owner, shared, _, delay, value, _, _ = asked
        name = lock.name
        # Shared holds have one token: a higher one for a new reader would fence off the present readers.
        joins = shared and lock.holders
        token = lock.first_holder().token if joins else (self.epoch << EPOCH_SHIFT) + index
        hold: Hold = tuple.__new__(Hold, (name, session, request, owner, shared, slot, token, delay, value, now, index))
        id = (session, request)
        self._holds[id] = lock.holders[id] = hold
        lock.taken |= 1 << slot
        self.ttls.granted(id, now)
        self._touched[name] = lock
        self._events.append((GRANTED, name, session, request))
        return hold

    def pump(self, lock: LockRecord, index: int, now: int) -> None:
        """Grant the lock to the head of the queue while that is possible; delete a lock that has nothing left. Must
        follow everything that removes a request or a delay."""
        queue = lock.queue
        if queue and self.granting:
            granted = 0
            for head in queue:
                slot = lock.free_slot(head.shared, now)
                if slot < 0:
                    break
                self.grant(lock, head, slot, index, now)
                # Only after the grant, so that other threads always find the request in one of the two.
                del self._waits[head.session, head.request]
                granted += 1
            del queue[:granted]
        if not (lock.holders or queue or lock.delays or lock.pins):
            del self._locks[lock.name]
            self._touched.pop(lock.name, None)
            self._sum -= lock.digest

    def pump_all(self, index: int, now: int) -> None:
        """Call `pump` for every lock, in order of name."""
        for name in sorted(self._locks):
            self.pump(self._locks[name], index, now)

    def remove_hold(self, lock: LockRecord, hold: Hold) -> None:
        """End a hold. `pump` must follow."""
        id = (hold.session, hold.request)
        del self._holds[id]
        del lock.holders[id]
        self.ttls.remove(id)
        if lock.permits > 1 or not lock.holders:
            lock.taken &= ~(1 << hold.slot)
        self._touched[lock.name] = lock
        self._events.append((GONE, lock.name, hold.session, hold.request))

    def remove_waiting(self, lock: LockRecord, waiting: Waiting) -> None:
        """Take a request out of the queue. `pump` must follow: the next one may have waited for this one only."""
        place = next(place for place, other in enumerate(lock.queue) if other is waiting)
        del lock.queue[place]
        self._forget_waiting(lock, waiting)

    def _forget_waiting(self, lock: LockRecord, waiting: Waiting) -> None:
        del self._waits[waiting.session, waiting.request]
        self.ttls.remove((waiting.session, waiting.request))
        self._touched[lock.name] = lock
        self._events.append((GONE, lock.name, waiting.session, waiting.request))

    def replace_hold(self, lock: LockRecord, hold: Hold) -> None:
        """Change the value, or the mode and token, of the hold of this request."""
        id = (hold.session, hold.request)
        self._holds[id] = lock.holders[id] = hold
        self._touched[lock.name] = lock
        self._events.append((CHANGED, lock.name, hold.session, hold.request))

    def move_to_head(self, lock: LockRecord, owner: str) -> None:
        """Move the first request of `owner`, or of a client with that name, to the head of the queue, if it has one."""
        for place, waiting in enumerate(lock.queue):
            if owner in (waiting.owner, waiting.owner.partition("~")[0]):
                lock.queue.insert(0, lock.queue.pop(place))
                self._touched[lock.name] = lock
                return

    def pin(self, transaction: str, holds: Iterable[tuple[str, int, bool]]) -> None:
        """Keep these (lock, slot, shared) from passing on, even if their holds end."""
        for name, slot, shared in holds:
            self._locks[name].pins += ((transaction, slot, shared),)

    def unpin(self, transaction: str, holds: Iterable[tuple[str, int, bool]], index: int, now: int) -> None:
        """Undo `pin`, and serve the queues."""
        for name in sorted({hold[0] for hold in holds}):
            lock = self._locks[name]
            lock.pins = tuple(pin for pin in lock.pins if pin[0] != transaction)
            self.pump(lock, index, now)

    def lift_delay(self, lock: LockRecord, slot: int) -> None:
        """End the delay of a slot. `pump` must follow."""
        del lock.delays[slot]
        self._delays_changed(lock)

    def end_session(
        self, session: int, requests: Iterable[tuple[int, str]], delayed: bool, index: int, now: int
    ) -> None:
        """End all `requests`, (request, lock) of one session, waiters first; then `pump` their locks, in order of name.
        `delayed`: its process may still be at work, so each slot it held stays closed for the delay of that hold."""
        held: dict[str, list[int]] = {}
        for request, name in sorted(requests):
            held.setdefault(name, []).append(request)
        locks = [(self._locks[name], held[name]) for name in sorted(held)]
        for lock, numbers in locks:
            self._drop_waiters(lock, session, numbers)
        for lock, numbers in locks:
            for request in numbers:
                hold = lock.holders.get((session, request))
                if hold is not None:
                    self.remove_hold(lock, hold)
                    if delayed and hold.delay:
                        self._close(lock, hold, now)
        for lock, _ in locks:
            self.pump(lock, index, now)

    def _drop_waiters(self, lock: LockRecord, session: int, requests: list[int]) -> None:
        """Take the waiters among the `requests` of a session out of the queue, all in one go."""
        gone = [waiting for request in requests if (waiting := self._waits.get((session, request))) is not None]
        if gone:
            lock.queue = [waiting for waiting in lock.queue if waiting.session != session]
            for waiting in gone:
                self._forget_waiting(lock, waiting)

    def _close(self, lock: LockRecord, hold: Hold, now: int) -> None:
        """Put the slot of a lost hold under delay."""
        until = min(now + hold.delay, TIME_MAX)
        not_before, not_before_shared, lost = lock.delays.get(hold.slot, (0, 0, ""))
        # Reclaiming skips the whole delay, so it has an owner only if no other owner's loss is part of it.
        owner = hold.owner if not_before <= now or lost == hold.owner else ""
        if not hold.shared:
            not_before_shared = max(not_before_shared, until)
        lock.delays[hold.slot] = (max(not_before, until), not_before_shared, owner)
        self._delays_changed(lock)

    def _delays_changed(self, lock: LockRecord) -> None:
        self._expiry.set(lock.name, min((delay[0] for delay in lock.delays.values()), default=0))
        self._touched[lock.name] = lock

    def tick(self, index: int, now: int, most: int) -> None:
        """Remove the delays that have passed and `pump` their locks, up to `most` locks. Open the gate if it is due."""
        if 0 < self.gate.opens_at <= now:
            self.gate = self.gate._replace(opens_at=0)
            self.pump_all(index, now)
        for name in self._expiry.take_due(now, most):
            lock = self._locks[name]
            lock.delays = {slot: delay for slot, delay in lock.delays.items() if delay[0] > now}
            self._delays_changed(lock)
            self.pump(lock, index, now)

    def expire(self, index: int, now: int, most: int) -> list[RequestId]:
        """End up to `most` holds whose ttl has passed, and return them. Their holders may still be at work, so their
        slots are put under delay."""
        due = self.ttls.expiry.take_due(now, most)
        for id in due:
            hold = self._holds[id]
            lock = self._locks[hold.name]
            self.remove_hold(lock, hold)
            if hold.delay:
                self._close(lock, hold, now)
            self.pump(lock, index, now)
        return due

    # -- snapshots

    def restore(
        self, name: str, permits: int, delays: dict[int, Delay], holders: Iterable[Hold], queue: list[Waiting]
    ) -> None:
        """Add a lock from a snapshot; all of it must have been checked."""
        lock = self.make(name, permits)
        lock.queue, lock.delays = queue, delays
        for hold in holders:
            id = (hold.session, hold.request)
            self._holds[id] = lock.holders[id] = hold
            lock.taken |= 1 << hold.slot
        for waiting in queue:
            self._waits[waiting.session, waiting.request] = waiting
        self._delays_changed(lock)

    def become(self, other: LockTable) -> None:
        """Hold what `other` holds, which must not be used any more. The differences become events."""
        self._events.extend(self._differences(other))
        self._locks, self._expiry, self._sum, self._touched = other._locks, other._expiry, other._sum, other._touched
        self.epoch, self.gate = other.epoch, other.gate
        self.ttls = other.ttls
        self._holds = other._holds
        self._waits = other._waits

    def _differences(self, newer: LockTable) -> Iterator[tuple[str, str, int, int]]:
        """Yield the events that lead to `newer`, by kind, lock and request; steps in between are not known."""
        gone = [item for items in (self._waits, self._holds) for item in items.items()]
        lost = [(item.name, *id) for id, item in gone if id not in newer._holds and id not in newer._waits]
        granted = [(hold.name, *id) for id, hold in newer._holds.items() if id not in self._holds]
        changed = [(hold.name, *id) for id, hold in newer._holds.items() if self._holds.get(id, hold) != hold]
        for kind, found in ((GONE, lost), (GRANTED, granted), (CHANGED, changed)):
            for name, session, request in sorted(found):
                yield kind, name, session, request


def _hold_row(hold: Hold) -> tuple[Any, ...]:
    """All fields but the owner, which the session has."""
    return hold[:3] + hold[4:]


def _waiting_row(waiting: Waiting) -> tuple[Any, ...]:
    """All fields but the owner, which the session has."""
    return waiting[:3] + waiting[4:]
