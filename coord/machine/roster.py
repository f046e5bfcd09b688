"""Who proposes and who accepts for the registers. The log decides it, in steps that follow the membership.

The acceptors change through a joint roster, in which every quorum is a majority of the old ones and of the incoming
ones. It ends once every key was written again under it, or goes back to the old ones.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

#: (name, incarnation)
Who = tuple[str, int]
_NUMBER_LIMIT, _EPOCH_LIMIT = 1 << 32, 1 << 62


class Seat(NamedTuple):
    """One member with one data directory."""

    #: In its ballots. Never given again.
    number: int
    name: str
    incarnation: int
    #: The epoch at which it last became an acceptor. What it accepted before may have been deleted by the others since.
    since: int


class Roster(NamedTuple):
    #: Rises with each change; 0: no register was ever used.
    epoch: int = 0
    seats: tuple[Seat, ...] = ()
    acceptors: tuple[int, ...] = ()
    #: While the acceptors change: those after the change.
    incoming: tuple[int, ...] = ()
    last_number: int = 0

    def is_quorum(self, numbers: Collection[int]) -> bool:
        return is_majority(numbers, self.acceptors) and (not self.incoming or is_majority(numbers, self.incoming))

    def towards(self, members: Sequence[Who], voters: Sequence[Who], rescanned: bool = False) -> Roster:
        """The next step to these members, with `voters` as the acceptors; this roster if there is none to take now."""
        seats, last = {(seat.name, seat.incarnation): seat for seat in self.seats}, self.last_number
        for who in (*voters, *members):
            if who not in seats:
                last += 1
                seats[who] = Seat(last, *who, 0)
        wanted = tuple(sorted(seats[who].number for who in voters))
        if self.incoming == wanted and not rescanned:
            return self
        acceptors = wanted if self.incoming == wanted else self.acceptors or wanted
        incoming = () if self.incoming or acceptors == wanted else wanted
        new = {*acceptors, *incoming} - {*self.acceptors, *self.incoming}
        kept = [seat for who, seat in seats.items() if who in members or seat.number in acceptors + incoming]
        kept = [seat._replace(since=self.epoch + 1) if seat.number in new else seat for seat in kept]
        step = Roster(self.epoch + 1, tuple(kept), acceptors, incoming, last)
        return self if step[1:] == self[1:] else step


def is_majority(numbers: Collection[int], of: Sequence[int]) -> bool:
    return 2 * sum(map(numbers.__contains__, of)) > len(of)


def read_roster(row: Any) -> Roster:
    """From what msgpack made of one that is in use; ValueError for anything else."""
    if not has_shape(row, int, tuple, tuple, tuple, int) or not all(
        has_shape(one, int, str, int, int) for one in row[1]
    ):
        raise ValueError("bad roster")
    roster = Roster(row[0], tuple(Seat(*one) for one in row[1]), *row[2:])
    numbers = [seat.number for seat in roster.seats]
    if not (
        0 < roster.epoch < _EPOCH_LIMIT
        and roster.acceptors
        and all(0 < number <= roster.last_number < _NUMBER_LIMIT for number in numbers)
        and all(type(number) is int and number in numbers for number in roster.acceptors + roster.incoming)
    ):
        raise ValueError("bad numbers in a roster")
    return roster


def has_shape(row: Any, *kinds: type) -> bool:
    return type(row) is tuple and tuple(map(type, row)) == kinds
