"""The locks that this process keeps after their release. `coord._consensus.machine.recalls` is the group's side.

A caller borrows and returns a cached hold on its own thread. Only the loop's thread adds or removes a hold. No mutex is
used, because a signal handler may interrupt a caller on any line. The threads agree through `CachedHold.slot` instead.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, field

from coord._client.lease import VALID, Lease
from coord._client.lock_request import BORROWED, GRANTED, LockRequest

#: A hold that was not borrowed for this long is removed, because it would block the lock if this machine failed.
IDLE_SECONDS = 1.0
#: The most holds that one coordinator caches.
HOLDS_MAX = 128
#: A recall costs an extra commit, so this many releases of a contended lock bypass the cache. The number doubles with
#: each recall of a hold that was never borrowed.
BACKOFF_MIN, BACKOFF_MAX = 16, 256
#: The most locks whose backoff is remembered.
_BACKOFFS_MAX = 1024


@dataclass(slots=True, eq=False, repr=False)
class CachedHold:
    #: A copy of the granted request, which belongs to no caller. See `LockRequest.detach_grant`.
    grant: LockRequest
    lease: Lease
    used_at: float
    was_borrowed: bool = False
    #: The borrower's request, under the key 0. The thread that pops the request is responsible for it.
    slot: dict[int, LockRequest] = field(default_factory=dict)


@dataclass(slots=True, eq=False, repr=False)
class _Backoff:
    length: int = BACKOFF_MIN
    remaining: int = 0


class LockCache:
    """The cached holds of one member or client."""

    def __init__(self, on_removed: Callable[[LockRequest, LockRequest | None], None]) -> None:
        """`on_removed` receives the grant of each removed hold, and the request that has borrowed it, if any."""
        self._on_removed = on_removed
        #: By lock name, oldest first.
        self.holds: dict[str, CachedHold] = {}
        self._backoffs: dict[str, _Backoff] = {}
        #: When `remove_idle` must be called.
        self.due = math.inf

    # -- any thread

    def lend(self, request: LockRequest, now: float) -> bool:
        """Grant a new request from the cache, and return whether that succeeded.

        After a lost race, the request is no longer NEW. The caller must then abandon it and make another.
        """
        hold = self.holds.get(request.name)
        # A client that misses renewals may have missed a recall too, so JEOPARDY is not good enough.
        if hold is None or hold.slot or hold.lease.state(now) != VALID:
            return False
        grant = hold.grant
        if (grant.shared, grant.delay) != (request.shared, request.delay):
            return False
        request.state, request.outcome, request.notified, request.granted_at = BORROWED, GRANTED, True, now
        request.session, request.id, request.token, request.lease = grant.session, grant.id, grant.token, hold.lease
        hold.used_at, hold.was_borrowed = now, True
        # Fill the slot before checking `holds`. `remove` uses the opposite order, so it cannot miss a borrower.
        return hold.slot.setdefault(0, request) is request and self.holds.get(request.name) is hold

    def take_back(self, request: LockRequest) -> bool:
        """Return a borrowed hold to the cache. Return False if the request has an ordinary hold by now."""
        hold = self.borrowed_by(request)
        return hold is not None and hold.slot.pop(0, None) is request

    def borrowed_by(self, request: LockRequest) -> CachedHold | None:
        hold = self.holds.get(request.name)
        return hold if hold is not None and hold.slot.get(0) is request else None

    def borrowers(self) -> list[LockRequest]:
        return [request for hold in list(self.holds.values()) if (request := hold.slot.get(0)) is not None]

    def admits(self, name: str) -> bool:
        """Count a release of the lock `name`, and return whether its hold should be cached."""
        backoff = self._backoffs.get(name)
        if backoff is None or backoff.remaining <= 0:
            return True
        backoff.remaining -= 1
        return False

    # -- the loop's thread

    def add(self, grant: LockRequest, lease: Lease, now: float) -> None:
        if grant.name in self.holds:  # two readers have shared the lock
            self.remove(grant.name)
        elif len(self.holds) >= HOLDS_MAX:
            self.remove(min(self.holds.values(), key=lambda hold: hold.used_at).grant.name)
        self.holds[grant.name] = CachedHold(grant, lease, now)
        self.due = min(self.due, now + IDLE_SECONDS)

    def remove(self, name: str) -> None:
        hold = self.holds.pop(name)
        self._on_removed(hold.grant, hold.slot.pop(0, None))

    def remove_idle(self, now: float) -> None:
        for name in [name for name, hold in self.holds.items() if hold.used_at + IDLE_SECONDS <= now]:
            self.remove(name)
        self.due = min((hold.used_at for hold in self.holds.values()), default=math.inf) + IDLE_SECONDS

    def clear(self) -> None:
        self.remove_idle(math.inf)

    def recall(self, name: str) -> None:
        """Remove a hold that another request needs."""
        backoff = self.back_off(name)
        backoff.length = BACKOFF_MIN if self.holds[name].was_borrowed else min(2 * backoff.length, BACKOFF_MAX)
        backoff.remaining = backoff.length
        self.remove(name)

    def back_off(self, name: str) -> _Backoff:
        """Stop caching the lock `name` for a while, because it is contended."""
        backoff = self._backoffs[name] = self._backoffs.pop(name, _Backoff())
        backoff.remaining = backoff.length
        if len(self._backoffs) > _BACKOFFS_MAX:
            del self._backoffs[next(iter(self._backoffs))]
        return backoff
