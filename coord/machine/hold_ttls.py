"""The times to live of those requests for locks that have one.

They are kept beside the holds, whose fields released members and clients rely on.

What must not live here: what the end of a hold does (`coord.machine.lock_table`), how its holder counts
(`coord.engine.lease`).
"""

from __future__ import annotations

from typing import NamedTuple

from coord.machine.cluster_clock import TIME_MAX
from coord.machine.digests import MASK, lock_digest
from coord.machine.expiry import Expiry

#: (session, request): the session, and the sequence of the command that asked for the lock.
RequestId = tuple[int, int]


class Ttl(NamedTuple):
    #: Nanoseconds.
    length: int
    #: Of the command that gave it.
    sequence: int
    #: Cluster time; 0 while the request waits.
    ends_at: int = 0


class HoldTtls:
    """Invariant: `expiry` has the `ends_at` of each record, and `digest` is the sum of their digests."""

    def __init__(self) -> None:
        self.records: dict[RequestId, Ttl] = {}
        self.expiry: Expiry[RequestId] = Expiry()
        self.digest = 0

    def put(self, id: RequestId, ttl: Ttl) -> None:
        self.remove(id)
        self.records[id] = ttl
        self.expiry.set(id, ttl.ends_at)
        self.digest = (self.digest + lock_digest((*id, *ttl))) & MASK

    def remove(self, id: RequestId) -> None:
        if (ttl := self.records.pop(id, None)) is not None:
            self.expiry.set(id, 0)
            self.digest = (self.digest - lock_digest((*id, *ttl))) & MASK

    def granted(self, id: RequestId, now: int) -> None:
        """The request's ttl begins to run, if it has one."""
        if (ttl := self.records.get(id)) is not None:
            self.renew(id, ttl.length, ttl.sequence, now)

    def renew(self, id: RequestId, length: int, sequence: int, now: int) -> None:
        """A renewal that was overtaken does nothing: the holder may rely on the later one already."""
        if id not in self.records or self.records[id].sequence <= sequence:
            self.put(id, Ttl(length, sequence, min(now + length, TIME_MAX)))
