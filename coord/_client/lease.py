"""Tracks a session lease on the owner's side. The lease determines how long the owner may rely on its locks.

The owner counts from when it *sent* the last acknowledged renewal. The leader counts from when it *received* that
renewal, and a new leader restarts the count. The lease therefore expires at the owner first, however slow the network
is. (etcd's client counts from the reply, so two owners may overlap by the delay of the reply.)

Each caller compares the lease with the clock on its own thread, so after a pause it sees the expiry before any other
code has run. A clock cannot detect that a virtual machine was suspended without its knowledge. Only fencing tokens
protect against that.
"""

from typing import NamedTuple

from coord.options import Options

#: Session states. VALID: renewals are being acknowledged. JEOPARDY: renewals are overdue, but the locks cannot be
#: granted to another session yet, so finish any critical section. SUSPENDED: the lease has run out, and the session may
#: or may not have ended. EXPIRED: the lease has ended permanently, and its locks are lost.
VALID, JEOPARDY, SUSPENDED, EXPIRED = "VALID", "JEOPARDY", "SUSPENDED", "EXPIRED"

#: End reason: the owner abandoned the lease, although its session may still be open.
LAPSED = "lapsed"
#: Loss reason: the hold's own TTL expired, although its session is still valid.
TTL = "ttl"
#: Loss reason: an operator or the time limit of a job ended the hold, although its session is still valid.
REVOKED = "revoked"

#: The minimum fraction of its TTL that a hold must have left when the caller receives it, unless it was just renewed.
_FRESH = 0.75


class Lease:
    """The lease of one session. Only the loop thread renews or ends the lease, but any thread may check it."""

    __slots__ = (
        "_grace",
        "_grace_starts_at",
        "_jeopardy",
        "_length",
        "confirmed_at",
        "ended",
        "invalid_at",
        "is_abandoned",
        "late",
        "session",
    )

    def __init__(self, session: int, options: Options) -> None:
        self.session = session
        #: When the last acknowledged renewal was sent. Before the first renewal, when the session was requested.
        self.confirmed_at = float("-inf")
        #: Like `confirmed_at`, but initially the time when the session was seen open. The grace period starts here.
        self._grace_starts_at = float("inf")
        #: The reason why the lease ended permanently, or "" if it has not ended.
        self.ended = ""
        #: When any thread last found the lease invalid. A caller can see a lapse that is too short for the loop to see.
        self.invalid_at = float("-inf")
        #: This process gave up the session, because a failure of the store left its state unknown.
        self.is_abandoned = False
        #: The loop ran late and may have missed events, so the state is at best JEOPARDY until a renewal succeeds.
        self.late = False
        self._length = options.lease
        self._jeopardy = options.jeopardy
        self._grace = options.session_grace

    def begin(self, requested_at: float, now: float) -> None:
        """Start the lease when its session opens. `requested_at` is the time when the session was first requested."""
        self.confirmed_at = requested_at
        self._grace_starts_at = now
        self.late = False  # replaying a long log at startup causes lag before the lease exists

    def confirm(self, sent_at: float) -> None:
        """Record that the renewal sent at `sent_at` was acknowledged."""
        self.confirmed_at = max(self.confirmed_at, sent_at)
        self._grace_starts_at = max(self._grace_starts_at, sent_at)
        self.late = False

    @property
    def valid_until(self) -> float:
        """When the lease runs out, or ran out, without another renewal."""
        return self.confirmed_at + self._length

    def remaining(self, now: float) -> float:
        """Return how many more seconds this session's locks are guaranteed to be valid, or 0 if they may be lost."""
        return self.confirmed_at + self._length - now if self.is_valid(now) else 0.0

    def is_valid(self, now: float) -> bool:
        if not self.ended and now < self.confirmed_at + self._length:
            return True
        self.invalid_at = now
        return False

    def was_interrupted(self, now: float) -> bool:
        """Return whether an outage or a pause explains why the lease has just become invalid."""
        return self.is_abandoned or now >= self.confirmed_at + self._length

    def lapsed(self, now: float) -> bool:
        """Return whether both the lease and the grace period have passed without an acknowledged renewal."""
        return now >= self._grace_starts_at + self._length + self._grace

    def state(self, now: float) -> str:
        if self.ended:
            return EXPIRED
        age = now - self.confirmed_at
        if age < self._jeopardy:
            return JEOPARDY if self.late else VALID
        return JEOPARDY if self.is_valid(now) else SUSPENDED

    def changes_at(self, now: float) -> float:
        """Return when the lease will next change state or lapse. This assumes that no further renewal is acknowledged.

        Return infinity if the lease will not change again.
        """
        if self.ended:
            return float("inf")
        # The times come in this order, because the session was found open after it was requested.
        at = self.confirmed_at + self._jeopardy
        if at <= now:
            at = self.confirmed_at + self._length
        if at <= now:
            at = self._grace_starts_at + self._length + self._grace
        return at if at > now else float("inf")


class Renewal(NamedTuple):
    """The TTL that was requested when a lock was acquired or renewed."""

    number: int
    #: Seconds.
    ttl: float
    #: The time until which the holder may rely on the hold.
    until: float


class HoldLease:
    """The lease of a lock that was acquired with its own TTL. It is separate from the session lease.

    Only the loop thread modifies the lease, but any thread may read it.

    The group measures a TTL in cluster time, from the log entry of the grant or renewal. The holder measures it from
    before it sent the command, so the TTL expires at the holder first.

    Invariant: `until` is no later than the expiry of the newest acknowledged renewal, or of any later renewal, which
    the group may have applied. A shorter TTL thus takes effect before it is sent, and a longer TTL once it is
    acknowledged.
    """

    __slots__ = ("_acknowledged", "_count", "_drift", "unanswered", "until")

    def __init__(self, ttl: float, now: float, options: Options) -> None:
        """Create the lease for an acquire command. The command must not be sent before `now`. `ttl` may be infinite."""
        self._drift, self._count = options.clock_drift, 0
        self._acknowledged = self._next(ttl, now)
        self.unanswered: list[Renewal] = []
        self.until = self._acknowledged.until

    @property
    def ttl(self) -> float:
        return self._acknowledged.ttl

    def is_fresh(self, now: float) -> bool:
        return self.until - now >= _FRESH * self.ttl

    def send(self, ttl: float, now: float) -> Renewal:
        """Record a new renewal and return it. The renewal must not be sent before `now`."""
        renewal = self._next(ttl, now)
        self.unanswered.append(renewal)
        self.until = min(self.until, renewal.until)
        return renewal

    def answered(self, renewal: Renewal, acknowledged: bool) -> None:
        """Record the reply to `renewal`. If `acknowledged` is false, the renewal definitely had no effect."""
        if renewal not in self.unanswered:
            return
        self.unanswered.remove(renewal)
        if acknowledged:
            self._acknowledged = renewal
            self.unanswered = [later for later in self.unanswered if later.number > renewal.number]
        self.until = min(one.until for one in (self._acknowledged, *self.unanswered))

    def _next(self, ttl: float, now: float) -> Renewal:
        self._count += 1
        # Subtract the same safety margins from the TTL as `Options.lease` does.
        return Renewal(self._count, ttl, now + ttl * (1 - 2 * self._drift) - min(0.25, ttl / 40))
