"""Paxos ballots and the two acceptor rules, shared by registers and three-phase commit."""

import struct

from coord._consensus.paxos import fields

#: Counter, member number and that member's start number. Big-endian, so the bytes sort in numeric order.
Ballot = bytes
_BALLOT = struct.Struct(">QII")
ballot_of, parts_of = _BALLOT.pack, _BALLOT.unpack
ZERO = ballot_of(0, 0, 0)
#: Counters and versions stay below this.
LIMIT = 1 << 62

#: (ballot promised, ballot accepted, value, version, notes). The first is never below the second. The value b"" is a
#: tombstone. For the notes see `coord._consensus.paxos.operations`.
type Cell = tuple[Ballot, Ballot, bytes, int, bytes]
EMPTY: Cell = (ZERO, ZERO, b"", 0, b"")


def is_ballot(field: bytes) -> bool:
    return len(field) == _BALLOT.size and field[0] < LIMIT >> 56


def promise(cell: Cell, ballot: Ballot) -> Cell | None:
    """Return the acceptor's new state after promising `ballot`, or None if the ballot is rejected."""
    promised, accepted, value, version, notes = cell
    if ballot < promised or ballot == accepted:
        return None
    return ballot, accepted, value, version, notes


def accept(cell: Cell, offered: Cell) -> Cell | None:
    """Return the acceptor's new state after accepting `offered`, or None if the offer is rejected. `offered` includes
    the promise for the proposer's next round."""
    if offered[fields.CELL_ACCEPTED] == cell[fields.CELL_ACCEPTED]:
        return cell
    return None if offered[fields.CELL_ACCEPTED] < cell[fields.CELL_PROMISED] else offered
