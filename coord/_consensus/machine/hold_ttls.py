"""The TTLs and revocations of lock requests.

They are stored separately from the holds, because snapshots and messages fix the fields of a hold.

A *revoked* hold still excludes other requests, because its holder may not know yet. The holder acknowledges by
releasing the hold. Until then the leader does not renew its session, so its lease ends first in any case. If the holder
knows but will not release, the revocation is marked as *delivered*. The renewals then resume, and the hold expires
after one session TTL. A revocation is stored as a TTL that no renewal can replace.
"""

from typing import NamedTuple

from coord._consensus.machine.cluster_clock import TIME_MAX
from coord._consensus.machine.commands import SIGNED_MAX
from coord._consensus.machine.digests import MASK, lock_digest
from coord._consensus.machine.expiry import Expiry

#: (session, request), where `request` is the sequence number of the acquire command.
type RequestId = tuple[int, int]
#: The `Ttl.sequence` of a revocation.
_REVOKED = SIGNED_MAX


class Ttl(NamedTuple):
    #: Nanoseconds.
    length: int
    #: The sequence number of the command that set the TTL.
    sequence: int
    #: Cluster time; 0 while the request waits.
    ends_at: int = 0


class HoldTtls:
    """The TTL of each lock request. `expiry` tracks when the TTLs end, and `digest` is the sum of their digests."""

    def __init__(self) -> None:
        self.records: dict[RequestId, Ttl] = {}
        self.expiry: Expiry[RequestId] = Expiry()
        self.digest = 0
        self.undelivered: set[RequestId] = set()

    def put(self, id: RequestId, ttl: Ttl) -> None:
        self.remove(id)
        self.records[id] = ttl
        if (ttl.sequence, ttl.ends_at) == (_REVOKED, TIME_MAX):
            self.undelivered.add(id)
        else:
            self.expiry.set(id, ttl.ends_at)
        self.digest = (self.digest + lock_digest((*id, *ttl))) & MASK

    def remove(self, id: RequestId) -> None:
        if (ttl := self.records.pop(id, None)) is not None:
            self.undelivered.discard(id)
            self.expiry.set(id, 0)
            self.digest = (self.digest - lock_digest((*id, *ttl))) & MASK

    def revoke(self, id: RequestId, session_ttl: int) -> None:
        """Mark a hold as revoked. Idempotent."""
        if not self.is_revoked(id):
            # A TTL bounds the holder's lease by itself. The holder may even have dropped the hold already.
            self.put(id, Ttl(session_ttl, _REVOKED, self.records[id].ends_at if id in self.records else TIME_MAX))

    def deliver(self, id: RequestId, now: int) -> None:
        """Mark the revocation of a hold as delivered, if it has one. Idempotent."""
        if self.is_revoked(id):
            ttl = self.records[id]
            self.put(id, ttl._replace(ends_at=min(ttl.ends_at, now + ttl.length)))

    def postpone(self, duration: int) -> None:
        """Extend every running TTL by `duration` nanoseconds."""
        for id, ttl in sorted(self.records.items()):
            if 0 < ttl.ends_at < TIME_MAX:
                self.put(id, ttl._replace(ends_at=min(ttl.ends_at + duration, TIME_MAX - 1)))

    def is_revoked(self, id: RequestId) -> bool:
        return (ttl := self.records.get(id)) is not None and ttl.sequence == _REVOKED

    def granted(self, id: RequestId, now: int) -> None:
        """Start the request's TTL, if it has one."""
        if (ttl := self.records.get(id)) is not None:
            self.renew(id, ttl.length, ttl.sequence, now)

    def renew(self, id: RequestId, length: int, sequence: int, now: int) -> None:
        """Restart the TTL. A renewal that arrives out of order is ignored, because the holder may be relying on the
        newer renewal."""
        if id not in self.records or self.records[id].sequence <= sequence:
            self.put(id, Ttl(length, sequence, min(now + length, TIME_MAX)))
