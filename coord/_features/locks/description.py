"""`Lock.describe`: the holders and waiters of a lock, and why a handle cannot acquire it now."""

from dataclasses import dataclass

from coord._client.view import LockFacts
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.wire.owner_names import shown
from coord._features.locks.handle import Handle


@dataclass(slots=True, frozen=True)
class Holder:
    """A holder of a lock."""

    #: The name of the member or client.
    owner: str
    session: int
    shared: bool
    #: The zero-based slot number. Always 0 if the lock has only one permit.
    slot: int
    token: int
    #: Seconds since the lock was granted.
    age: float


@dataclass(slots=True, frozen=True)
class WaiterInfo:
    """A request that is waiting for a lock."""

    #: The name of the member or client.
    owner: str
    session: int
    shared: bool
    priority: int
    #: Seconds since the request was made.
    age: float


@dataclass(slots=True, frozen=True)
class LockInfo:
    """The state of a lock as seen by one member at one moment.

    Ages and delays are measured in cluster time, the group's replicated clock, which may lag slightly on a follower.
    """

    name: str
    #: The maximum number of concurrent holders, or 0 while the lock is unused.
    permits: int
    holders: tuple[Holder, ...]
    #: The waiting requests, in the order in which they will be granted.
    waiting: tuple[WaiterInfo, ...]
    #: Seconds until the lock-delay after a lost hold ends; 0 if there is none.
    delay: float
    #: Why the handle that requested this description could not acquire the lock now, or "" if it could.
    why: str
    #: The ids of unfinished transactions that require the lock. It is not granted to another holder until they finish.
    transactions: tuple[str, ...] = ()


def describe(facts: LockFacts, lock: Handle) -> LockInfo:
    """Return the state of the lock from the point of view of the handle `lock`."""
    now, permits = facts.time, facts.permits
    holders = tuple(
        Holder(shown(hold.owner), hold.session, hold.shared, hold.slot, hold.token, _seconds(now - hold.granted_at))
        for hold in facts.holders
    )
    waiting = tuple(
        WaiterInfo(shown(other.owner), other.session, other.shared, other.priority, _seconds(now - other.requested_at))
        for other in facts.queue
    )
    taken = {holder.slot for holder in holders}
    left = facts.delays_left(lock.shared)
    delay = min(left.values(), default=0.0)
    pinned = {slot: id for id, slot, shared in facts.pins if slot not in taken and not (shared and lock.shared)}
    if not facts.ready:
        why = "the group or its database has just started or recovered, and is not granting locks yet"
    elif permits not in (0, lock.permits):
        why = f"it is in use with permits={permits}, and this handle has permits={lock.permits}"
    elif pinned and (lock.permits == 1 or len(taken | pinned.keys()) >= lock.permits):
        why = f"reserved until transaction {min(pinned.values())} is finished"
    else:
        why = _why(lock, holders, waiting, left)
    return LockInfo(lock.name, permits, holders, waiting, delay, why, tuple(sorted({pin[0] for pin in facts.pins})))


def _why(lock: Handle, holders: tuple[Holder, ...], waiting: tuple[WaiterInfo, ...], left: dict[int, float]) -> str:
    joins = lock.shared and holders and all(holder.shared for holder in holders)
    if not joins and len(holders) >= lock.permits:
        return "held by " + ", ".join(repr(holder.owner) for holder in holders)
    if waiting:
        return f"{len(waiting)} request(s) already waiting"
    free = lock.permits - len(holders)
    if not joins and len(left) >= free:
        return f"in lock-delay for another {min(left.values()):.1f} s, because a holder was lost"
    return ""


def _seconds(nanoseconds: int) -> float:
    return max(0.0, nanoseconds / NANOSECONDS)
