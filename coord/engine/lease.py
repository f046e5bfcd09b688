"""A session's lease as its owner sees it: until when it may rely on what it holds, whatever the rest of the group does.

The owner counts from when it *sent* the last acknowledged renewal, the leader from when it *received* that one, and a
new leader counts anew. So however slow the network is, the owner stops first. (etcd's client counts from the reply, so
two owners may overlap for as long as the reply was late.) Each caller compares the lease with the clock in its own
thread: after a pause the lease is over at once, before anything else has run. No clock helps if a virtual machine was
stopped and does not know it; only fencing tokens do.

What must not live here: sending renewals (`coord.engine.session`), ending sessions (`coord.member.leader_tasks`,
`coord.machine`).
"""

from __future__ import annotations

from typing import NamedTuple

from coord.options import Options

#: States of a session. VALID: all is well. JEOPARDY: no renewal was acknowledged for long; nobody else can be granted
#: anything yet, so finish what must not overlap. SUSPENDED: the lease has run out, and the session may have ended or
#: not. EXPIRED: the lease is over for good, and what was held is lost.
VALID, JEOPARDY, SUSPENDED, EXPIRED = "VALID", "JEOPARDY", "SUSPENDED", "EXPIRED"

#: Why a lease is over although its session may still be open: the owner gave it up.
LAPSED = "lapsed"
#: Why a hold is lost although its session stands: its own lease ran out.
TTL = "ttl"

#: The share of its ttl that a hold has left at least when its caller gets it, unless it had to be renewed for that.
_FRESH = 0.75


class Lease:
    """The lease of one session. The loop's thread writes, any thread reads."""

    __slots__ = ("_grace", "_heard_at", "_jeopardy", "_length", "confirmed_at", "ended", "late", "session")

    def __init__(self, session: int, options: Options) -> None:
        self.session = session
        #: When the last acknowledged renewal was sent; before the first one, when the session was asked for.
        self.confirmed_at = float("-inf")
        #: The same, but at first the time when the session was found open. The grace counts from here.
        self._heard_at = float("inf")
        #: Why it is over for good; "" while it is not.
        self.ended = ""
        #: The loop's thread ran late, so its knowledge may be old: JEOPARDY until the next acknowledgement.
        self.late = False
        self._length = options.lease
        self._jeopardy = options.jeopardy
        self._grace = options.session_grace

    def begin(self, asked_at: float, now: float) -> None:
        """The session was found open; it was first asked for at `asked_at`."""
        self.confirmed_at = asked_at
        self._heard_at = now
        self.late = False  # a start that applies a long log is late before there is anything to doubt

    def confirm(self, sent_at: float) -> None:
        """A renewal sent at `sent_at` was acknowledged."""
        self.confirmed_at = max(self.confirmed_at, sent_at)
        self._heard_at = max(self._heard_at, sent_at)
        self.late = False

    def remaining(self, now: float) -> float:
        """Seconds for which nobody else can be granted what this session holds; 0 when that is not certain."""
        return 0.0 if self.ended else max(0.0, self.confirmed_at + self._length - now)

    def stands(self, now: float) -> bool:
        return not self.ended and now < self.confirmed_at + self._length

    def lapsed(self, now: float) -> bool:
        """Whether no renewal was acknowledged for so long, lease and grace, that the owner may give it up."""
        return now >= self._heard_at + self._length + self._grace

    def state(self, now: float) -> str:
        if self.ended:
            return EXPIRED
        age = now - self.confirmed_at
        if age < self._jeopardy:
            return JEOPARDY if self.late else VALID
        return JEOPARDY if age < self._length else SUSPENDED

    def changes_at(self, now: float) -> float:
        """When the lease next changes its state or lapses, if no renewal is acknowledged; infinite if never."""
        if self.ended:
            return float("inf")
        # The times come in this order, because the session was found open after it was asked for.
        at = self.confirmed_at + self._jeopardy
        if at <= now:
            at = self.confirmed_at + self._length
        if at <= now:
            at = self._heard_at + self._length + self._grace
        return at if at > now else float("inf")


class Renewal(NamedTuple):
    """What the acquire of a hold, or a renewal, asks for."""

    number: int
    #: Seconds.
    ttl: float
    #: Until when the holder may rely on it.
    until: float


class HoldLease:
    """The lease of one hold with a ttl, beside that of its session. The loop's thread writes, any thread reads.

    The group counts a ttl in cluster time, from the log entry of the grant or the renewal. The holder counts from
    before it sent the command, so it stops first.

    Invariant: `until` is not after the end of the newest acknowledged renewal, nor of any later one, since the group
    may have applied that. So a shorter ttl counts before it is sent, and a longer one once it is acknowledged.
    """

    __slots__ = ("_acknowledged", "_count", "_drift", "unanswered", "until")

    def __init__(self, ttl: float, now: float, options: Options) -> None:
        """ttl: of the acquire, which is not sent before `now`; infinite: it has none."""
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
        """A renewal is about to be sent, not before `now`."""
        renewal = self._next(ttl, now)
        self.unanswered.append(renewal)
        self.until = min(self.until, renewal.until)
        return renewal

    def answered(self, renewal: Renewal, acknowledged: bool) -> None:
        """Not `acknowledged`: it certainly had no effect."""
        if renewal not in self.unanswered:
            return
        self.unanswered.remove(renewal)
        if acknowledged:
            self._acknowledged = renewal
            self.unanswered = [later for later in self.unanswered if later.number > renewal.number]
        self.until = min(one.until for one in (self._acknowledged, *self.unanswered))

    def _next(self, ttl: float, now: float) -> Renewal:
        self._count += 1
        # With the margins of `Options.lease`.
        return Renewal(self._count, ttl, now + ttl * (1 - 2 * self._drift) - min(0.25, ttl / 40))
