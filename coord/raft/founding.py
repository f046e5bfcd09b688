"""How seeds that have no data agree on the first membership of their group: Paxos for one value.

Raft cannot decide that, since it needs a membership to begin with. Each seed has a `Pledge`, which is on its disk
before another sees it, and reads those of the others again and again. A pledge serves as every message of Paxos: a
higher `promised` asks for a promise and gives one, `accepted` likewise. A quorum is `expect` seeds, more than half;
with seeds from DNS, it is every listed process.

What must not live here: asking the seeds (`coord.member.seeking`), and when to try (`coord.member.bootstrap`).
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

import msgpack

from coord.raft.membership import Membership, read_membership

#: (attempt, incarnation of the seed that makes it)
Ballot = tuple[int, int]
NO_BALLOT = (0, 0)
#: More seeds join afterwards. A pledge with so many of the longest names and addresses fits in an answer to a member.
FOUNDERS_MAX = 5
PLEDGE_BYTES_MAX = 3 << 10
_ATTEMPTS_MAX = 1 << 62


class Pledge(NamedTuple):
    #: This seed accepts nothing under a lower ballot.
    promised: Ballot = NO_BALLOT
    #: The ballot under which it accepted `founders`.
    accepted: Ballot = NO_BALLOT
    #: With the group's number and each founder's incarnation, so that no wiped disk passes for a founder.
    founders: Membership | None = None

    def encode(self) -> bytes:
        founders = self.founders.encode() if self.founders else b""
        encoded: bytes = msgpack.packb([*self.promised, *self.accepted, founders])
        return encoded


def read_pledge(encoded: bytes) -> Pledge:
    """Decode `Pledge.encode`'s bytes; ValueError for anything else."""
    if len(encoded) > PLEDGE_BYTES_MAX:
        raise ValueError(f"a pledge of {len(encoded)} bytes")
    try:
        row = msgpack.unpackb(encoded)
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise ValueError(f"not a pledge: {error}") from error
    if type(row) is not list or [*map(type, row)] != [int, int, int, int, bytes] or min(row[:4]) < 0:
        raise ValueError(f"not a pledge: {row!r}")
    founders = read_membership(row[4]) if row[4] else None
    pledge = Pledge((row[0], row[1]), (row[2], row[3]), founders)
    whole = pledge.accepted <= pledge.promised and (founders is None) == (pledge.accepted == NO_BALLOT)
    if not whole or row[0] > _ATTEMPTS_MAX or (founders and not founders.group_number) or pledge.encode() != encoded:
        raise ValueError(f"not a pledge: {row!r}")
    return pledge


def attempt(own: Pledge, incarnation: int) -> Pledge:
    """The pledge with which a seed asks the others for their promises."""
    return own._replace(promised=(min(own.promised[0] + 1, _ATTEMPTS_MAX), incarnation))


def follow(own: Pledge, other: Pledge) -> Pledge:
    """`own`, after accepting and promising what it may of another seed's pledge."""
    if other.accepted >= own.promised:
        return other
    return own._replace(promised=max(own.promised, other.promised))


def propose(own: Pledge, incarnation: int, others: Collection[Pledge], expect: int, founders: Membership) -> Pledge:
    """`own`, with founders once its attempt has enough promises: those that may be chosen already, else `founders`."""
    promises = [pledge for pledge in (own, *others) if pledge.promised == own.promised]
    if own.promised[1] != incarnation or len(promises) < expect:
        return own
    newest = max(promises, key=lambda pledge: pledge.accepted)
    return Pledge(own.promised, own.promised, newest.founders or founders)


def is_chosen(own: Pledge, others: Collection[Pledge], expect: int) -> bool:
    """Whether the founders in `own` are final."""
    return own.founders is not None and sum(pledge.accepted == own.accepted for pledge in (own, *others)) >= expect
