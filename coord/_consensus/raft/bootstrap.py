"""Single-decree Paxos for choosing a group's initial membership. It runs on seeds that have no data yet.

Raft cannot make this decision, because it needs a membership to start with. Each seed has a bootstrap record
(`BootstrapRecord`), which it persists before publishing, and it polls the records of the other seeds. The record stands
in for every Paxos message: a higher `promised` is both a prepare request and a promise, and a higher `accepted` is both
an accept request and an acceptance. A quorum is `expect` seeds, which must be more than half. With seeds from DNS, it
is every listed process.
"""

from collections.abc import Collection
from typing import NamedTuple

import msgpack

from coord._consensus.raft.membership import Membership, read_membership

#: (attempt number, incarnation of the proposing seed)
type Ballot = tuple[int, int]
NO_BALLOT = (0, 0)
#: Any further seeds join later. A record with this many maximum-length names and addresses fits in one response.
INITIAL_MEMBERS_MAX = 5
RECORD_BYTES_MAX = 3 << 10
_ATTEMPTS_MAX = 1 << 62


class BootstrapRecord(NamedTuple):
    #: This seed accepts nothing under a lower ballot.
    promised: Ballot = NO_BALLOT
    #: The ballot under which it accepted `initial_members`.
    accepted: Ballot = NO_BALLOT
    #: Includes the group number and each initial member's incarnation, so that a wiped disk is not mistaken for one.
    initial_members: Membership | None = None

    def encode(self) -> bytes:
        initial_members = self.initial_members.encode() if self.initial_members else b""
        encoded: bytes = msgpack.packb([*self.promised, *self.accepted, initial_members])
        return encoded


def read_bootstrap_record(encoded: bytes) -> BootstrapRecord:
    """Decode the output of `BootstrapRecord.encode`. Raise ValueError for any other input."""
    if len(encoded) > RECORD_BYTES_MAX:
        raise ValueError(f"the bootstrap record is too long ({len(encoded)} bytes)")
    try:
        row = msgpack.unpackb(encoded)
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise ValueError(f"cannot decode the bootstrap record: {error}") from error
    if type(row) is not list or [*map(type, row)] != [int, int, int, int, bytes] or min(row[:4]) < 0:
        raise ValueError(f"invalid bootstrap record: {row!r}")
    initial_members = read_membership(row[4]) if row[4] else None
    record = BootstrapRecord((row[0], row[1]), (row[2], row[3]), initial_members)
    whole = record.accepted <= record.promised and (initial_members is None) == (record.accepted == NO_BALLOT)
    if (
        not whole
        or row[0] > _ATTEMPTS_MAX
        or (initial_members and not initial_members.group_number)
        or record.encode() != encoded
    ):
        raise ValueError(f"invalid bootstrap record: {row!r}")
    return record


def attempt(own: BootstrapRecord, incarnation: int) -> BootstrapRecord:
    """Return the bootstrap record that starts a new ballot (the Paxos prepare phase)."""
    return own._replace(promised=(min(own.promised[0] + 1, _ATTEMPTS_MAX), incarnation))


def follow(own: BootstrapRecord, other: BootstrapRecord) -> BootstrapRecord:
    """Return the record `own`, updated with another seed's promise and accepted value.

    The Paxos rules determine which of these are adopted.
    """
    if other.accepted >= own.promised:
        return other
    return own._replace(promised=max(own.promised, other.promised))


def propose(
    own: BootstrapRecord,
    incarnation: int,
    others: Collection[BootstrapRecord],
    expect: int,
    initial_members: Membership,
) -> BootstrapRecord:
    """Add a proposed membership to the record `own` if its ballot has enough promises, and return the record.

    The proposal is the most recently accepted membership, which may already be chosen. If no membership has been
    accepted, the proposal is `initial_members`.
    """
    promises = [record for record in (own, *others) if record.promised == own.promised]
    if own.promised[1] != incarnation or len(promises) < expect:
        return own
    newest = max(promises, key=lambda record: record.accepted)
    return BootstrapRecord(own.promised, own.promised, newest.initial_members or initial_members)


def is_chosen(own: BootstrapRecord, others: Collection[BootstrapRecord], expect: int) -> bool:
    """Return whether a quorum of seeds has accepted the initial membership in the record `own`."""
    return (
        own.initial_members is not None and sum(record.accepted == own.accepted for record in (own, *others)) >= expect
    )
