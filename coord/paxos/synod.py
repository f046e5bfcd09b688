"""Ballots, and the two rules of an acceptor. Registers and three-phase commit both decide by them."""

from __future__ import annotations

import struct

#: Counter, member number, number of that member's start: big endian, so the bytes compare as the numbers do.
Ballot = bytes
_BALLOT = struct.Struct(">QII")
ballot_of, parts_of = _BALLOT.pack, _BALLOT.unpack
ZERO = ballot_of(0, 0, 0)
#: Counters and versions stay below this.
LIMIT = 1 << 62

#: (ballot promised, ballot accepted, value, version, notes). The first is never below the second. The value b"" is a
#: tombstone. For the notes see `coord.paxos.operations`.
Cell = tuple[Ballot, Ballot, bytes, int, bytes]
EMPTY: Cell = (ZERO, ZERO, b"", 0, b"")


def is_ballot(field: bytes) -> bool:
    return len(field) == _BALLOT.size and field[0] < LIMIT >> 56


def promise(cell: Cell, ballot: Ballot) -> Cell | None:
    """The cell after a promise; None: refused."""
    if ballot < cell[0] or ballot == cell[1]:
        return None
    return ballot, cell[1], cell[2], cell[3], cell[4]


def accept(cell: Cell, offered: Cell) -> Cell | None:
    """The cell after it has accepted `offered`, whose promise is for the proposer's next round; None: refused."""
    if offered[1] == cell[1]:
        return cell
    return None if offered[1] < cell[0] else offered
