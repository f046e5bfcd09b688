"""The locks: their holders, their waiters, and their lock-delays.

Only the thread that applies commands writes. Any thread may call `hold`, `waiting` and `is_held`. The entry that
releases a lock also grants it to the head of its queue, so clients do not poll and only the new holder is woken.

The table does not modify sessions. A caller that removes a request must also delete it from `SessionRecord.requests`.
"""

from collections.abc import Collection, Iterable, Iterator
from operator import itemgetter
from typing import Any, NamedTuple

from coord._consensus.machine.cluster_clock import TIME_MAX
from coord._consensus.machine.digests import MASK, lock_digest
from coord._consensus.machine.expiry import Expiry
from coord._consensus.machine.gate import NO_GATE
from coord._consensus.machine.hold_ttls import HoldTtls, RequestId
from coord._consensus.machine.recalls import RECALL_NANOSECONDS, CacheState

#: A fencing token is the epoch, shifted by this many bits, plus an offset and the log index of the grant. It is always
#: below 2**63.
EPOCH_SHIFT = 39

#: Events for a request. GONE: it no longer holds or waits. CHANGED: its hold has a new value or mode, or was cached,
#: recalled or revoked.
NEW_HOLD = "granted"
GONE = "gone"
CHANGED = "changed"

#: A lock-delay: (end for exclusive requests, end for shared requests, the lost owner or "" if there were several).
#: Times are nanoseconds of cluster time.
type Delay = tuple[int, int, str]


class HoldRecord(NamedTuple):
    """A lock request that has been granted."""

    #: The lock's name.
    name: str
    session: int
    #: The sequence number of the acquire command.
    request: int
    #: The session's owner.
    owner: str
    #: Whether others may share it.
    shared: bool
    #: The zero-based index of the permit that it holds.
    slot: int
    #: Fencing token: greater than that of every earlier hold that excluded this one. Shared holds have the same one.
    token: int
    #: The lock-delay in nanoseconds: how long the slot stays unavailable if the session is lost.
    delay: int
    #: The value that the holder publishes.
    value: bytes
    #: Cluster time, nanoseconds.
    granted_at: int
    #: Index of the entry that granted it.
    granted: int

    @property
    def alias(self) -> int:
        """Another token by which the revoke commands in old logs can name this hold.

        If it differs from `token`, it has no epoch, so it passes no fence. Only a revoke command accepts it.
        """
        has_offset = not self.shared and (self.token - self.granted) % (1 << EPOCH_SHIFT) != 0
        return self.granted if has_offset else self.token


class Waiting(NamedTuple):
    """A lock request that is waiting in the queue."""

    #: The lock's name.
    name: str
    session: int
    #: The sequence number of the acquire command.
    request: int
    #: The session's owner.
    owner: str
    #: Whether others may share it.
    shared: bool
    priority: int
    #: The lock-delay in nanoseconds: how long the slot stays unavailable if the session is lost while holding it.
    delay: int
    #: The value that the requester publishes.
    value: bytes
    #: Cluster time, nanoseconds.
    requested_at: int
    #: The log index of the acquire command.
    requested: int


class LockEvent(NamedTuple):
    """A change in a request's status, reported to the driver."""

    #: NEW_HOLD, GONE or CHANGED.
    kind: str
    #: The lock's name.
    name: str
    session: int
    request: int


class Timeouts(NamedTuple):
    """The requests that have given up waiting for a lock since its last grant. Times are cluster time."""

    requests: int
    first_requested_at: int
    last_given_up_at: int


class LockRecord:
    """The state of a single lock.

    Every lock in the table has a holder, waiter, delay or pin. A slot has at most one holder, except that slot 0 of a
    lock with one permit can have any number of shared holds, all with the same token.

    A delay never ends earlier for exclusive requests than for shared requests. The two end times are equal unless the
    shared one has passed, because until then the slot has no holder whose loss could extend only the exclusive one.
    Only the exclusive end time therefore needs a timer.
    """

    __slots__ = ("cache", "delays", "digest", "holders", "name", "permits", "pins", "queue", "taken", "timeouts")

    def __init__(self, name: str, permits: int) -> None:
        self.name = name
        self.permits = permits
        #: In the order in which they were granted.
        self.holders: dict[RequestId, HoldRecord] = {}
        #: Bit n is set if slot n has a holder.
        self.taken = 0
        #: Ordered by priority, then by arrival. A successor named in a release is moved to the front.
        self.queue: list[Waiting] = []
        #: By slot.
        self.delays: dict[int, Delay] = {}
        #: (transaction, slot, shared): the slot counts as held until that transaction is finished. Digests and
        #: snapshots store pins with their transactions.
        self.pins: tuple[tuple[str, int, bool], ...] = ()
        self.cache: CacheState | None = None
        #: This lock's contribution to the table's digest when that was last computed.
        self.digest = 0
        #: This only serves to report a hung holder, so digests and snapshots omit it.
        self.timeouts: Timeouts | None = None

    def free_slot(self, shared: bool, now: int) -> int:
        """Return the lowest slot that is available to an exclusive or shared request at `now`, or -1."""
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
        """Return the lowest slot that `owner` can reclaim, or -1 if there is none.

        A slot can be reclaimed if `owner` lost it, its lock-delay is still running, and it is neither held nor pinned.
        """
        fitting = (
            slot
            for slot, (not_before, _, lost) in self.delays.items()
            if lost == owner and not_before > now and not self.taken >> slot & 1
        )
        return min(set(fitting) - {pin[1] for pin in self.pins}, default=-1)

    def first_holder(self) -> HoldRecord:
        """Return the oldest granted request. The lock must have a holder."""
        return next(iter(self.holders.values()))

    def compute_digest(self) -> int:
        """Compute the lock's digest. The owners of live sessions are omitted, because the session digests already
        include them."""
        holders, queue = map(_hold_row, self.holders.values()), map(_waiting_row, self.queue)
        row = (self.name, self.permits, sorted(self.delays.items()), [*holders], [*queue])
        return lock_digest(row if self.cache is None else (*row, *self.cache))


class TableCopy(NamedTuple):
    """A copy of a lock table. Each lock's holders and waiters keep their order, but the locks themselves are not
    sorted."""

    #: (name, permits)
    locks: list[tuple[str, int]]
    #: (name, slot, not before, not before for shared requests, owner whose loss caused it)
    delays: list[tuple[str, int, int, int, str]]
    holds: list[HoldRecord]
    #: Only the non-empty queues.
    queues: list[list[Waiting]]

    def rows(self) -> Iterator[tuple[Any, ...]]:
        """Yield all rows in the fixed order that snapshots use."""
        by_name = itemgetter(0)
        yield from sorted(self.locks)
        yield from sorted(self.delays)
        yield from map(_hold_row, sorted(self.holds, key=by_name))
        for queue in sorted(self.queues, key=lambda queue: queue[0].name):
            yield from map(_waiting_row, queue)


class LockTable:
    """The table of all locks.

    The request at the head of a queue is never grantable, except while `granting` is false and between the end of a
    delay and the next tick. `_holds` and `_waits` contain exactly the requests in the lock records. `_holds` keeps each
    lock's holds in grant order.
    """

    __slots__ = (
        "_events",
        "_expiry",
        "_holds",
        "_locks",
        "_recalls",
        "_sum",
        "_touched",
        "_waits",
        "gate",
        "token_base",
        "ttls",
    )

    def __init__(self, epoch: int = 0) -> None:
        #: A grant's token is this number plus its log index. No lock is granted while it is 0.
        self.token_base = epoch << EPOCH_SHIFT
        self.gate = NO_GATE
        self.ttls = HoldTtls()
        self._locks: dict[str, LockRecord] = {}
        self._holds: dict[RequestId, HoldRecord] = {}
        self._waits: dict[RequestId, Waiting] = {}
        #: For each lock in a lock-delay, the time at which its next delay ends.
        self._expiry: Expiry[str] = Expiry()
        #: For each lock whose cached holds have been recalled, the time at which the recall ends.
        self._recalls: Expiry[str] = Expiry()
        #: Sum of the digests of all locks. For those in `_touched` it still has the old digests.
        self._sum = 0
        self._touched: dict[str, LockRecord] = {}
        self._events: list[tuple[str, str, int, int]] = []

    # -- any thread

    @property
    def granting(self) -> bool:
        """Whether locks can currently be granted. This requires that an epoch is set and that the lock gate is open."""
        return self.token_base != 0 and not self.gate.opens_at

    @property
    def epoch(self) -> int:
        """The high bits of `token_base`."""
        return self.token_base >> EPOCH_SHIFT

    @property
    def token_offset(self) -> int:
        """The low bits of `token_base`. They are 0 before protocol version 6."""
        return self.token_base % (1 << EPOCH_SHIFT)

    def hold(self, session: int, request: int) -> HoldRecord | None:
        """Return the `HoldRecord` of a granted request, or None if the request has not been granted."""
        return self._holds.get((session, request))

    def waiting(self, session: int, request: int) -> Waiting | None:
        """Return the request if it is waiting in a queue, or else None.

        A thread that calls this method before `hold` cannot miss a request that is granted between the two calls.
        """
        return self._waits.get((session, request))

    def is_held(self, name: str, session: int, request: int, token: int) -> bool:
        """Return whether this request holds the lock `name` with exactly this token, and has not been revoked."""
        hold = self._holds.get((session, request))
        return hold is not None and hold.token == token and hold.name == name and not self.is_revoked(session, request)

    def is_revoked(self, session: int, request: int) -> bool:
        return bool(self.ttls.records) and self.ttls.is_revoked((session, request))

    # -- the apply thread: queries

    def holders(self, name: str) -> list[HoldRecord]:
        """Return the granted requests for the lock `name`, oldest first."""
        lock = self._locks.get(name)
        return [] if lock is None else list(lock.holders.values())

    def queue(self, name: str) -> list[Waiting]:
        """Return the requests waiting for `name`, in the order in which they will be granted."""
        lock = self._locks.get(name)
        return [] if lock is None else list(lock.queue)

    def cached(self, name: str) -> tuple[RequestId, ...]:
        """Return the holds of the lock `name` that may be idle, including those whose recall is pending."""
        lock = self._locks.get(name)
        return () if lock is None or lock.cache is None else lock.cache.holds

    def is_reusable(self, session: int, request: int) -> bool:
        """Return whether a hold is cached and has not been recalled."""
        hold = self._holds.get((session, request))
        cache = None if hold is None else self._locks[hold.name].cache
        return cache is not None and not cache.recall_ends and (session, request) in cache.holds

    def permits(self, name: str) -> int:
        """Return how many requests can hold `name` at a time, or 0 if the lock does not exist."""
        lock = self._locks.get(name)
        return 0 if lock is None else lock.permits

    def delayed(self, name: str) -> dict[int, Delay]:
        """Return the lock-delay of each slot of `name`. An expired delay is still listed until the next tick."""
        lock = self._locks.get(name)
        return {} if lock is None else dict(sorted(lock.delays.items()))

    def pins(self, name: str) -> list[tuple[str, int, bool]]:
        """Return the pinned slots of the lock `name`, as (transaction, slot, shared) tuples.

        Slots are pinned by unfinished transactions.
        """
        lock = self._locks.get(name)
        return [] if lock is None else sorted(lock.pins)

    def names(self, prefix: str = "") -> list[str]:
        """Return the sorted names of the locks that start with `prefix`. Every listed lock has a holder, a waiter, a
        lock-delay or a pin."""
        return sorted(name for name in self._locks if name.startswith(prefix))

    def records(self) -> Collection[LockRecord]:
        """Return all lock records, in no particular order. The caller must not modify them."""
        return self._locks.values()

    def request_count(self) -> int:
        """Return the number of granted and waiting requests across all locks."""
        return len(self._holds) + len(self._waits)

    def record(self, name: str) -> LockRecord | None:
        """Return the record of the lock `name`, or None. The caller must not modify it."""
        return self._locks.get(name)

    def next_due(self) -> int | None:
        """Return the earliest cluster time at which a lock-delay, a recall or the TTL of a held lock ends, or None.

        While the gate is closed nothing can be granted, so the result is the time at which the gate opens.
        """
        if self.gate.opens_at:
            return self.gate.opens_at
        return min(filter(None, (self._expiry.next(), self.ttls.expiry.next(), self._recalls.next())), default=None)

    def digest(self) -> int:
        """Return the table's digest. The digests of changed locks are computed lazily, in this call."""
        for lock in self._touched.values():
            before, lock.digest = lock.digest, lock.compute_digest()
            self._sum += lock.digest - before
        self._touched.clear()
        self._sum &= MASK
        return (self._sum + self.ttls.digest) & MASK

    def copy(self) -> TableCopy:
        """Return a copy of the table. This takes about 150 ns per lock."""
        locks = self._locks.values()
        return TableCopy(
            [(lock.name, lock.permits) for lock in locks],
            [(lock.name, slot, *delay) for lock in locks if lock.delays for slot, delay in lock.delays.items()],
            list(self._holds.values()),
            [lock.queue.copy() for lock in locks if lock.queue],
        )

    def drop_events(self) -> None:
        """Discard the pending request events."""
        self._events.clear()

    def take_events(self) -> list[LockEvent]:
        """Return and clear the pending request events, oldest first."""
        if not self._events:
            return []
        events, self._events = self._events, []
        return [tuple.__new__(LockEvent, event) for event in events]

    # -- the apply thread: updates

    def make(self, name: str, permits: int) -> LockRecord:
        """Create a lock record. The caller must add a holder or a waiter to it while applying the same log entry."""
        lock = self._locks[name] = LockRecord(name, permits)
        return lock

    def enqueue(self, lock: LockRecord, waiting: Waiting) -> None:
        """Insert a request into the queue, behind all requests of the same or higher priority."""
        queue, priority = lock.queue, waiting.priority
        place = len(queue)
        while place and queue[place - 1].priority < priority:
            place -= 1
        queue.insert(place, waiting)
        self._waits[waiting.session, waiting.request] = waiting
        self._touched[lock.name] = lock

    def grant(self, lock: LockRecord, waiter: Waiting, slot: int, index: int, now: int) -> HoldRecord:
        """Grant `slot` to a request. The slot must be available, and the caller must remove the request from the queue
        if it is queued."""
        _, session, request, owner, shared, _, delay, value, _, _ = waiter
        name = lock.name
        # Shared holds have one token: a higher one for a new reader would fence off the present readers.
        joins = shared and lock.holders
        token = lock.first_holder().token if joins else self.token_base + index
        hold: HoldRecord = tuple.__new__(
            HoldRecord, (name, session, request, owner, shared, slot, token, delay, value, now, index)
        )
        id = (session, request)
        self._holds[id] = lock.holders[id] = hold
        lock.taken |= 1 << slot
        lock.timeouts = None
        self.ttls.granted(id, now)
        self._touched[name] = lock
        self._events.append((NEW_HOLD, name, session, request))
        return hold

    def pump(self, lock: LockRecord, index: int, now: int) -> None:
        """Grant the lock to waiting requests in queue order, until the next request cannot be granted. Delete the lock
        if it is unused.

        This must be called after removing any request or lock-delay.
        """
        queue = lock.queue
        if queue and self.granting:
            granted = 0
            for head in queue:
                slot = lock.free_slot(head.shared, now)
                if slot < 0:
                    break
                self.grant(lock, head, slot, index, now)
                # Delete after the grant, so that other threads always find the request in `_waits` or `_holds`.
                del self._waits[head.session, head.request]
                granted += 1
            del queue[:granted]
        if lock.cache is not None:
            self._update_cache(lock, lock.cache, now)
        if not (lock.holders or queue or lock.delays or lock.pins):
            del self._locks[lock.name]
            self._touched.pop(lock.name, None)
            self._sum -= lock.digest

    def set_cache(self, lock: LockRecord, cache: CacheState | None, changed: Iterable[RequestId] = ()) -> None:
        """Replace the cache state of a lock, and report an event for each hold in `changed`."""
        lock.cache = cache
        self._recalls.set(lock.name, 0 if cache is None else cache.recall_ends)
        self._touched[lock.name] = lock
        self._events += [(CHANGED, lock.name, *id) for id in changed]

    def recall(self, lock: LockRecord, now: int) -> None:
        """Recall the cached holds of a lock, if it has any. Idempotent."""
        if (cache := lock.cache) is not None and not cache.recall_ends:
            self.set_cache(lock, cache._replace(recall_ends=min(now + RECALL_NANOSECONDS, TIME_MAX)), cache.holds)

    def _update_cache(self, lock: LockRecord, cache: CacheState, now: int) -> None:
        """Forget the requests that have ended or were granted, and start or end a recall."""
        holds = tuple(id for id in cache.holds if id in lock.holders)
        attempts = tuple(id for id in cache.attempts if id in self._waits)
        # Once all holders have answered, the next tick removes the remaining attempts.
        ends = cache.recall_ends if holds else max(now, 1)
        self.set_cache(lock, CacheState(holds, ends, attempts) if holds or attempts else None)
        if lock.queue:
            self.recall(lock, now)

    def end_recalls(self, index: int, now: int, most: int) -> list[RequestId]:
        """End up to `most` recalls that are due. Remove and return the non-blocking requests that waited for them."""
        removed: list[RequestId] = []
        for name in self._recalls.take_due(now, most):
            lock = self._locks[name]
            assert lock.cache is not None
            for id in lock.cache.attempts:
                self.remove_waiting(lock, self._waits[id])
                removed.append(id)
            self.set_cache(lock, None)
            self.pump(lock, index, now)
        return removed

    def pump_all(self, index: int, now: int) -> None:
        """Call `pump` for every lock, in name order."""
        for name in sorted(self._locks):
            self.pump(self._locks[name], index, now)

    def remove_hold(self, lock: LockRecord, hold: HoldRecord) -> None:
        """Remove a granted request. The caller must then call `pump`."""
        id = (hold.session, hold.request)
        del self._holds[id]
        del lock.holders[id]
        self.ttls.remove(id)
        if lock.permits > 1 or not lock.holders:
            lock.taken &= ~(1 << hold.slot)
        self._touched[lock.name] = lock
        self._events.append((GONE, lock.name, hold.session, hold.request))

    def remove_waiting(self, lock: LockRecord, waiting: Waiting) -> None:
        """Remove a queued request. The caller must then call `pump`, because the next request may now be grantable."""
        place = next(place for place, other in enumerate(lock.queue) if other is waiting)
        del lock.queue[place]
        self._forget_waiting(lock, waiting)

    def _forget_waiting(self, lock: LockRecord, waiting: Waiting) -> None:
        del self._waits[waiting.session, waiting.request]
        self.ttls.remove((waiting.session, waiting.request))
        self._touched[lock.name] = lock
        self._events.append((GONE, lock.name, waiting.session, waiting.request))

    def replace_hold(self, lock: LockRecord, hold: HoldRecord) -> None:
        """Replace a granted request's record, in order to change its value or its mode and token."""
        id = (hold.session, hold.request)
        self._holds[id] = lock.holders[id] = hold
        self._touched[lock.name] = lock
        self._events.append((CHANGED, lock.name, hold.session, hold.request))

    def move_to_head(self, lock: LockRecord, owner: str) -> None:
        """Move `owner`'s first waiting request to the head of the queue. Do nothing if `owner` is not waiting.

        For a client, `owner` may omit the "~" suffix.
        """
        for place, waiting in enumerate(lock.queue):
            if owner in (waiting.owner, waiting.owner.partition("~")[0]):
                lock.queue.insert(0, lock.queue.pop(place))
                self._touched[lock.name] = lock
                return

    def pin(self, transaction: str, holds: Iterable[tuple[str, int, bool]]) -> None:
        """Prevent the given lock slots from passing to another holder, even after they are released. Each item is
        (lock, slot, shared)."""
        for name, slot, shared in holds:
            self._locks[name].pins += ((transaction, slot, shared),)

    def unpin(self, transaction: str, holds: Iterable[tuple[str, int, bool]], index: int, now: int) -> None:
        """Undo `pin`, and grant the freed locks to their waiters."""
        for name in sorted({hold[0] for hold in holds}):
            lock = self._locks[name]
            lock.pins = tuple(pin for pin in lock.pins if pin[0] != transaction)
            self.pump(lock, index, now)

    def lift_delay(self, lock: LockRecord, slot: int) -> None:
        """End the lock-delay of a slot. The caller must then call `pump`."""
        del lock.delays[slot]
        self._delays_changed(lock)

    def end_session(
        self, session: int, requests: Iterable[tuple[int, str]], delayed: bool, index: int, now: int
    ) -> None:
        """Remove all lock requests of a session, starting with the waiting requests, and then call `pump` for each lock
        in name order.

        `delayed` means that the session's process may still be running, so each slot it held enters a lock-delay.
        """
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
        """Remove a session's waiting `requests` from the queue in one pass."""
        gone = [waiting for request in requests if (waiting := self._waits.get((session, request))) is not None]
        if gone:
            lock.queue = [waiting for waiting in lock.queue if waiting.session != session]
            for waiting in gone:
                self._forget_waiting(lock, waiting)

    def _close(self, lock: LockRecord, hold: HoldRecord, now: int) -> None:
        """Start the lock-delay for a slot whose holder was lost."""
        until = min(now + hold.delay, TIME_MAX)
        not_before, not_before_shared, lost = lock.delays.get(hold.slot, (0, 0, ""))
        # Reclaiming skips the whole delay, so record an owner only if no other owner's loss contributed to the delay.
        owner = hold.owner if not_before <= now or lost == hold.owner else ""
        if not hold.shared:
            not_before_shared = max(not_before_shared, until)
        lock.delays[hold.slot] = (max(not_before, until), not_before_shared, owner)
        self._delays_changed(lock)

    def _delays_changed(self, lock: LockRecord) -> None:
        self._expiry.set(lock.name, min((delay[0] for delay in lock.delays.values()), default=0))
        self._touched[lock.name] = lock

    def tick(self, index: int, now: int, most: int) -> None:
        """Remove expired lock-delays, and grant the affected locks to their waiters. At most `most` locks are
        processed.

        This also opens the lock gate if its waiting period is over.
        """
        if 0 < self.gate.opens_at <= now:
            self.gate = self.gate._replace(opens_at=0)
            self.pump_all(index, now)
        for name in self._expiry.take_due(now, most):
            lock = self._locks[name]
            lock.delays = {slot: delay for slot, delay in lock.delays.items() if delay[0] > now}
            self._delays_changed(lock)
            self.pump(lock, index, now)

    def expire(self, index: int, now: int, most: int) -> list[RequestId]:
        """Remove and return up to `most` granted requests whose TTL has expired. Their holders may still be running, so
        their slots enter a lock-delay."""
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
        self, name: str, permits: int, delays: dict[int, Delay], holders: Iterable[HoldRecord], queue: list[Waiting]
    ) -> None:
        """Add a lock from a snapshot. The arguments must already be validated."""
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
        """Take over the contents of `other`, which must not be used afterwards. Differences are reported as events."""
        self._events.extend(self._differences(other))
        self._locks, self._expiry, self._sum, self._touched = other._locks, other._expiry, other._sum, other._touched
        self.token_base = other.token_base
        self.gate = other.gate
        self.ttls, self._recalls = other.ttls, other._recalls
        self._holds = other._holds
        self._waits = other._waits

    def _differences(self, newer: LockTable) -> Iterator[tuple[str, str, int, int]]:
        """Yield the events that describe the change from this table to `newer`, sorted by kind, lock and request.
        Intermediate states are unknown."""
        gone = [item for items in (self._waits, self._holds) for item in items.items()]
        lost = [(item.name, *id) for id, item in gone if id not in newer._holds and id not in newer._waits]
        granted = [(hold.name, *id) for id, hold in newer._holds.items() if id not in self._holds]
        changed = [(hold.name, *id) for id, hold in newer._holds.items() if self._holds.get(id, hold) != hold]
        for kind, found in ((GONE, lost), (NEW_HOLD, granted), (CHANGED, changed)):
            for name, session, request in sorted(found):
                yield kind, name, session, request


def _hold_row(hold: HoldRecord) -> tuple[Any, ...]:
    """Return all fields except the owner, which is stored with the session."""
    return hold[:3] + hold[4:]


def _waiting_row(waiting: Waiting) -> tuple[Any, ...]:
    """Return all fields except the owner, which is stored with the session."""
    return waiting[:3] + waiting[4:]
