"""Derives a lock's state from its etcd keys, and decides which request can acquire the lock next. Performs no I/O.

Under the lock's prefix, each request has one of the keys `waiting/ID`, `taken/exclusive/ID` or `taken/shared/ID`,
attached to its session's lease. A hold with a lock-delay also has `taken/delay/ID`, whose lease is longer by that
delay. A release deletes both keys. A delay key without a hold therefore means that the holder was lost, and it blocks
the slot until it expires.
"""

import json
from collections.abc import Iterable
from contextlib import suppress
from itertools import takewhile
from typing import NamedTuple

from coord._backends.etcd.kv import Pair
from coord._backends.etcd.layout import to_json
from coord._consensus.machine.commands import PERMITS_MAX, PRIORITY_MAX
from coord._consensus.machine.lock_table import EPOCH_SHIFT
from coord.errors import IdentityError

TAKEN = b"taken/"
WAITING, EXCLUSIVE, SHARED, DELAY = b"waiting/", TAKEN + b"exclusive/", TAKEN + b"shared/", TAKEN + b"delay/"
#: A request for a semaphore watches at most this many waiters. It can take a free slot while fewer waiters ahead of
#: it are paused or dead; otherwise it waits until one of them leaves the queue.
WATCHED_MAX = 4
_RANKED = b'{"rank":"'


class LockClaim(NamedTuple):
    """The description of a lock request, which is stored as the value of the request's etcd keys."""

    owner: str = ""
    session: int = 0
    request: int = 0
    shared: bool = False
    permits: int = 1
    priority: int = 0
    #: The lock-delay in whole seconds.
    delay: int = 0
    #: The published value, encoded by `layout.to_etcd`, or "" if there is none.
    value: str = ""
    #: The time of the request or grant, in nanoseconds since 1970 on the owner's clock. For display only.
    since: int = 0
    #: The revision at which a holder named this request as its successor, or 0.
    named: int = 0
    slot: int = 0
    epoch: int = 0
    #: The token of the shared holds that this request joined, or 0.
    joined: int = 0
    #: The name of an `on_leader` function, or "". It is stored only if set.
    function: str = ""

    @property
    def id(self) -> tuple[int, int]:
        return self.session, self.request

    @property
    def rank(self) -> str:
        """A sort key that puts higher priorities first.

        If the holder named this request as its successor, the key is "", which sorts before all other keys.
        """
        return "" if self.named else f"{PRIORITY_MAX - self.priority:04d}"

    def key(self, prefix: bytes, kind: bytes) -> bytes:
        return prefix + kind + b"%016x-%d" % (self.session, self.request)

    def held_key(self, prefix: bytes) -> bytes:
        return self.key(prefix, SHARED if self.shared else EXCLUSIVE)

    def token(self, created: int) -> int:
        """Return the fencing token. `created` is the etcd revision at which this claim's `held_key` was created."""
        return self.joined or (self.epoch << EPOCH_SHIFT) + created

    def encode(self) -> bytes:
        """Encode the claim as JSON with the rank first, so that etcd can sort the queue by value.

        Values without a rank start with "owner" and sort first. This includes the claims in old keys.
        """
        fields = self._asdict()
        if not self.function:
            del fields["function"]
        return to_json({"rank": self.rank, **fields} if self.rank else fields)


class ClaimKey(NamedTuple):
    claim: LockClaim
    pair: Pair

    @property
    def token(self) -> int:
        return self.claim.token(self.pair.created)


class LockState:
    """A lock's holders, lock-delays and queue of waiters. Each is a dict keyed by (session, request). Holders are
    ordered oldest first, and waiters are in queue order.

    A state may be built from only some of the lock's keys: see `coord._backends.etcd.lock_reads`."""

    def __init__(self, prefix: bytes, revision: int, pairs: Iterable[Pair]) -> None:
        self.prefix, self.revision = prefix, revision
        self._pairs = sorted(pairs, key=lambda pair: pair.created)
        found = [ClaimKey(_claim(pair), pair) for pair in self._pairs]
        #: 0 if the lock is not in use.
        self.permits = found[0].claim.permits if found else 0
        self.holders = self._table(found, EXCLUSIVE, SHARED)
        self.delays = {id: one for id, one in self._table(found, DELAY).items() if id not in self.holders}
        self.queue = self._table(sorted(found, key=lambda one: (-one.claim.named, -one.claim.priority)), WAITING)

    def with_key(self, pair: Pair) -> LockState:
        return LockState(self.prefix, self.revision, [*self._pairs, pair])

    def _table(self, found: list[ClaimKey], *kinds: bytes) -> dict[tuple[int, int], ClaimKey]:
        start = len(self.prefix)
        return {one.claim.id: one for one in found if one.pair.key.startswith(kinds, start)}

    def _ahead_of(self, claim: LockClaim) -> list[ClaimKey]:
        return list(takewhile(lambda one: one.claim.id != claim.id, self.queue.values()))

    def slot_for(self, claim: LockClaim) -> int:
        """Return the slot that `claim` can take now, or -1 if there is none.

        Waiters acquire their own slots, so slots are reserved for the waiters ahead of `claim`. A claim that is not
        queued is treated as last.
        """
        taken = [one.claim for one in (*self.holders.values(), *self.delays.values())]
        for ahead, _ in self._ahead_of(claim):
            if (slot := _free_slot(ahead, taken)) < 0:
                return -1
            taken.append(ahead._replace(slot=slot))
        return _free_slot(claim, taken)

    def reclaimable(self, owner: str) -> list[ClaimKey]:
        """Find a slot that is blocked only by the lock-delay of `owner`, and return its lock-delay keys."""
        others = [*self.holders.values(), *(one for one in self.delays.values() if one.claim.owner != owner)]
        slots = {one.claim.slot for one in self.delays.values()} - {one.claim.slot for one in others}
        return [one for one in self.delays.values() if one.claim.slot == min(slots, default=-1)]

    def blockers(self, claim: LockClaim) -> list[ClaimKey]:
        """Return the keys of other requests that a blocked waiter must watch.

        The waiter stays blocked while these keys are unchanged (see `WATCHED_MAX` for the exception). The nearest
        waiters are preferred, so that a release wakes only the first one.
        """
        taken = [*self.delays.values(), *self.holders.values()]
        ahead = self._ahead_of(claim)
        if mismatched := [one for one in taken + ahead if one.claim.permits != claim.permits]:
            return mismatched[-1:]
        enough = min(claim.permits, WATCHED_MAX)
        waiters = [one for one in ahead if _conflict(one.claim, claim)][-enough:]
        slots = {one.claim.slot: one for one in taken if _conflict(one.claim, claim)}
        return waiters if len(waiters) == enough else [*waiters, *slots.values()]

    def watched(self, claim: LockClaim) -> dict[bytes, list[Pair]]:
        """Return the keys to watch for the waiting request `claim`. A change to any of them may unblock the request.

        The keys are grouped by the prefix to watch. The result is empty if `claim` can take the lock now.
        """
        if self.slot_for(claim) >= 0:
            return {}
        own = self.prefix + WAITING + b"%016x-" % claim.session
        # A session's requests are served in queue order. Only the first needs watches on other sessions' keys.
        blockers = [one for one in self._ahead_of(claim) if one.pair.key.startswith(own)][-1:] or self.blockers(claim)
        groups = (own, self.prefix + TAKEN) if claim.permits > 1 else (own,)
        watched: dict[bytes, list[Pair]] = {}
        # Its own key changes when the request is named as a successor, or loses its place.
        for _, pair in (self.queue[claim.id], *blockers):
            watched.setdefault(next(filter(pair.key.startswith, groups), pair.key), []).append(pair)
        return watched


def rank_of(pair: Pair) -> str:
    """Return the rank by which etcd sorts this key's value, or "" if the value has no rank."""
    return (
        pair.value[len(_RANKED) :].partition(b'"')[0].decode(errors="replace") if pair.value.startswith(_RANKED) else ""
    )


def _conflict(one: LockClaim, other: LockClaim) -> bool:
    return not (one.shared and other.shared)


def _free_slot(claim: LockClaim, taken: list[LockClaim]) -> int:
    if any(other.permits != claim.permits for other in taken):
        return -1
    closed = {other.slot for other in taken if _conflict(other, claim)}
    return next((slot for slot in range(claim.permits) if slot not in closed), -1)


def _claim(pair: Pair) -> LockClaim:
    with suppress(ValueError, TypeError, KeyError, RecursionError):
        fields = {"function": "", **json.loads(pair.value)}
        claim = LockClaim(*(fields[name] for name in LockClaim._fields))
        if list(map(type, claim)) == list(map(type, LockClaim())) and 0 < claim.permits <= PERMITS_MAX:
            return claim
    raise IdentityError(
        f"The etcd key {pair.key!r} was not written by coord, so its lock cannot be used. Delete that key."
    )
