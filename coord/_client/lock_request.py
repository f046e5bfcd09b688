"""The state of one acquire call. `coord._client.lock_requests` changes it as the group responds."""

import math
from collections.abc import Callable
from typing import Any, Final, Literal

from coord._client.gate_notice import ttl_refusal
from coord._client.lease import HoldLease, Lease
from coord._client.moved import moved
from coord._consensus.machine import commands, replies
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.names import shown_lock
from coord._consensus.security.permissions import not_allowed
from coord.errors import ConfigurationError, CoordError, QueueFull, QuotaExceeded

type State = Literal["new", "asked", "waiting", "held", "borrowed", "leaving", "over"]
NEW: Final = "new"
#: The acquire command is queued or in flight. After an inline call, the caller may already have its outcome.
SUBMITTED: Final = "asked"
WAITING: Final = "waiting"
HELD: Final = "held"
#: The request uses a hold of `coord._client.lock_cache`. The loop does not track it.
BORROWED: Final = "borrowed"
#: A release or a cancellation is in flight.
LEAVING: Final = "leaving"
OVER: Final = "over"

#: The states that can follow each state. A request returns to NEW when it has to be sent again, as in a new session.
#: Only the tests check this table, because the check would slow every lock.
TRANSITIONS: dict[State, set[State]] = {
    NEW: {SUBMITTED, BORROWED, LEAVING, OVER},
    SUBMITTED: {NEW, WAITING, HELD, LEAVING, OVER},
    WAITING: {NEW, HELD, LEAVING, OVER},
    HELD: {NEW, LEAVING, OVER},
    BORROWED: {HELD, OVER},
    LEAVING: {OVER},
    OVER: set(),
}

#: The result that the caller gets, or "" until then. DENIED: the lock is not free. REFUSED: see `LockRequest.error`.
type Outcome = Literal["", "granted", "denied", "refused"]
GRANTED: Final = "granted"
DENIED: Final = "denied"
REFUSED: Final = "refused"

#: Called with a reply of the machine, or with an exception.
type Done = Callable[[Any], None]


class LockRequest:
    """The state of one acquire call. Its fields belong to the thread that sends it, until `notify` is called.

    `claim` resolves the race between the loop, which takes it before calling `notify`, and the caller, which takes it
    when giving up. A caller that gives up is therefore never notified, and a notified caller can rely on the outcome.
    """

    __slots__ = (
        "requested_at",
        "cached",
        "claim",
        "delay",
        "done",
        "ended",
        "error",
        "granted_at",
        "holder",
        "id",
        "is_delegated",
        "is_optional",
        "lease",
        "lost",
        "metric_label",
        "name",
        "notify",
        "on_overdue",
        "outcome",
        "own_lease",
        "permits",
        "priority",
        "promises",
        "reclaim",
        "release_id",
        "session",
        "shared",
        "slot",
        "state",
        "notified",
        "token",
        "value",
        "wait",
        "was_busy",
    )

    def __init__(
        self,
        name: str,
        *,
        shared: bool = False,
        permits: int = 1,
        priority: int = 0,
        wait: bool = True,
        delay: int = 0,
        reclaim: bool = False,
        value: bytes = b"",
        cached: bool = False,
        metric_label: str | None = None,
        notify: Callable[[LockRequest], None],
        lost: Callable[[LockRequest, str], None],
    ) -> None:
        """Create a request with the arguments of `commands.acquire`. `delay` is in nanoseconds.

        notify: called once when `outcome` is known, on the loop's thread unless the call was inline.
        lost: called once, on the loop's thread, if the caller was notified of a grant and the hold ends without a
            release. It receives the reason, such as a value of `Lease.ended` or "gone".
        """
        self.name = name
        #: The name under which the metrics count this request.
        self.metric_label = metric_label or name
        self.shared = shared
        self.permits = permits
        self.priority = priority
        self.wait = wait
        self.delay = delay
        self.reclaim = reclaim
        self.value = value
        #: Whether the hold may come from the cache, and may go there at its release.
        self.cached = cached
        #: Another process uses the hold, and may rely on its lease even after this process has seen a revocation.
        self.is_delegated = False
        #: coord can continue without this lock, so the request is silently denied while the group delays all grants.
        self.is_optional = False
        #: The times until which the caller was promised that no other request gets the lock. A set lets threads raise
        #: the maximum without a mutex. The caller clears it when it is done with the hold.
        self.promises: set[float] = set()
        self.notify = notify
        self.lost = lost
        #: Called once, on the loop's thread, when the holder's work must stop. See `coord._client.stop_timer`.
        self.on_overdue: Callable[[], None] | None = None
        #: The application's object for this hold. A callback may refer to it weakly, so it must stay alive.
        self.holder: object = None
        self.claim = [True]
        self.state: State = NEW
        #: (session, id) identifies the request in the group. Both are 0 until the request is numbered.
        self.session = 0
        self.id = 0
        self.outcome: Outcome = ""
        self.error: CoordError | None = None
        #: The group has replied that the lock is taken. This stays set if the request is resubmitted.
        self.was_busy = False
        self.token = 0
        self.slot = 0
        self.lease: Lease | None = None
        #: The lease of the hold itself, or None if the hold has no TTL.
        self.own_lease: HoldLease | None = None
        #: Whether the caller has been notified of the outcome.
        self.notified = False
        #: When the caller made the request, and when it was notified of the grant.
        self.requested_at = self.granted_at = 0.0
        #: Whether the metrics have counted the end of the hold.
        self.ended = False
        #: The sequence number of a release that the caller has sent inline.
        self.release_id = 0
        #: Called when the release is done.
        self.done: Done | None = None

    def make(self, session: int, sequence: int, low_water: int) -> bytes:
        """Build the acquire command. It is rebuilt if a new session starts before the reply arrives."""
        self.session, self.id = session, sequence
        return commands.acquire(
            session,
            sequence,
            low_water,
            self.name,
            self.shared,
            self.permits,
            self.priority,
            self.wait,
            self.delay,
            self.reclaim,
            self.value,
            0 if self.own_lease is None else int(self.own_lease.ttl * NANOSECONDS),
        )

    def make_release(self, session: int, sequence: int, low_water: int, *arguments: Any) -> bytes:
        """Build the release command, and record its number so that an interrupted caller can withdraw it."""
        self.release_id = sequence
        return commands.release(session, sequence, low_water, *arguments)

    def detach_grant(self) -> LockRequest:
        """Return another request for the same hold, without any reference to this request's caller."""
        grant = LockRequest(self.name, shared=self.shared, wait=False, delay=self.delay, notify=ignore, lost=ignore)
        grant.session, grant.id, grant.token, grant.lease = self.session, self.id, self.token, self.lease
        grant.metric_label = self.metric_label
        return grant

    def drop_callbacks(self) -> None:
        """Break the reference cycles with the caller's objects, so that a released hold needs no garbage collection."""
        self.notify = self.lost = ignore
        self.on_overdue = None
        self.holder = None

    @property
    def is_in_use(self) -> bool:
        """Whether the caller holds the lock. Unlike `state`, this is up to date right after an inline call."""
        return self.notified and self.outcome == GRANTED and not self.ended and self.state not in (LEAVING, OVER)

    @property
    def until(self) -> float:
        """The time when the lock's TTL expires, according to this process's clock."""
        return math.inf if self.own_lease is None else self.own_lease.until

    def promise(self, until: float) -> None:
        """Keep the lock from other requests until `until`, even if the hold is revoked. Any thread may call this.

        `until` must be within the lease. The promise only counts if the hold is still valid *after* this call.
        """
        self.promises.add(until)
        self.promises.difference_update(sorted(self.promises.copy())[:-1])

    def is_promised(self, now: float) -> bool:
        return any(now < until for until in self.promises.copy())

    def take_claim(self) -> bool:
        """Take `claim`, and return False if it was already taken. Any thread may call this.

        A caller that gets the claim is never notified, and must call `LockRequests.abandon`. Otherwise, `notify` has
        been or is being called, and every field is set.
        """
        try:
            self.claim.pop()
        except IndexError:
            return False
        return True


def ignore(*result: object) -> None:
    """Ignore a result that no caller is waiting for."""


def refusal(request: LockRequest, reply: replies.Reply) -> CoordError:
    """Return the exception to raise when the group rejects a lock request."""
    status, name = reply[0], request.name
    if status == replies.PERMITS_DIFFER:
        return ConfigurationError(
            f"Cannot acquire lock {shown_lock(name)} with permits={request.permits}, because it is in use with "
            f"permits={reply[1]}. Nothing was changed. Use the same number everywhere, or a different lock name."
        )
    if status == replies.QUEUE_FULL:
        return QueueFull(
            f"Lock {shown_lock(name)} already has {reply[1]} waiters (max_waiters). The request had no effect."
        )
    if too_long := ttl_refusal(reply):
        return QuotaExceeded(f"The request for lock {shown_lock(name)} was refused and had no effect. {too_long}")
    if status == replies.QUOTA:
        _, option, limit = reply
        return QuotaExceeded(
            f"lock {shown_lock(name)} would exceed the limit max_{option}={limit}. Nothing was changed."
        )
    if status == replies.NOT_ALLOWED:
        return not_allowed(reply[1])
    if to := replies.moved_to(reply):
        return moved(to)
    if replies.is_too_new(reply):
        return CoordError(f"Cannot set a ttl on lock {shown_lock(name)} until all members are upgraded.")
    return CoordError(f"The group rejected the request for lock {shown_lock(name)}: {reply}. Nothing was changed.")
