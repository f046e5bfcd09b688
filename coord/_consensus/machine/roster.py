"""The roster, which lists the Paxos proposers and acceptors of the registers. It is replicated through the log and
tracks the membership.

Acceptors change through a joint roster, in which a quorum needs a majority of both the old and the incoming acceptors.
The joint phase ends when every key has been rewritten under it, or when the roster reverts to the old acceptors.
"""

from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

#: (name, incarnation)
type MemberId = tuple[str, int]
_NUMBER_LIMIT, _EPOCH_LIMIT = 1 << 32, 1 << 62


class Seat(NamedTuple):
    """The roster entry for one incarnation of a member."""

    #: Identifies the member in ballots. Never reused.
    number: int
    name: str
    incarnation: int
    #: The roster version at which it last became an acceptor. Other acceptors may have deleted what it accepted
    #: earlier.
    since: int


class Roster(NamedTuple):
    #: The roster version, incremented by each change. 0 means that no register was ever used.
    epoch: int = 0
    seats: tuple[Seat, ...] = ()
    acceptors: tuple[int, ...] = ()
    #: While the acceptors change: those after the change.
    incoming: tuple[int, ...] = ()
    last_number: int = 0

    def is_quorum(self, numbers: Collection[int]) -> bool:
        return is_majority(numbers, self.acceptors) and (not self.incoming or is_majority(numbers, self.incoming))

    def is_acceptor(self, who: MemberId) -> bool:
        return any((seat.name, seat.incarnation) == who and seat.number in self.acceptors for seat in self.seats)

    def towards(self, members: Sequence[MemberId], voters: Sequence[MemberId], rescanned: bool = False) -> Roster:
        """Return the next roster on the way to a new membership, or `self` if no step is needed now.

        `members` is the new membership, and `voters` are the members that will be acceptors.
        """
        seats, last = {(seat.name, seat.incarnation): seat for seat in self.seats}, self.last_number
        for member_id in (*voters, *members):
            if member_id not in seats:
                last += 1
                seats[member_id] = Seat(last, *member_id, 0)
        wanted = tuple(sorted(seats[member_id].number for member_id in voters))
        if self.incoming == wanted and not rescanned:
            return self
        acceptors = wanted if self.incoming == wanted else self.acceptors or wanted
        incoming = () if self.incoming or acceptors == wanted else wanted
        new = {*acceptors, *incoming} - {*self.acceptors, *self.incoming}
        kept = [
            seat for member_id, seat in seats.items() if member_id in members or seat.number in acceptors + incoming
        ]
        kept = [seat._replace(since=self.epoch + 1) if seat.number in new else seat for seat in kept]
        step = Roster(self.epoch + 1, tuple(kept), acceptors, incoming, last)
        return self if step[1:] == self[1:] else step


def is_majority(numbers: Collection[int], of: Sequence[int]) -> bool:
    return 2 * sum(map(numbers.__contains__, of)) > len(of)


def read_roster(row: Any) -> Roster:
    """Build a non-empty roster from its msgpack-decoded form. Raises ValueError if `row` is invalid."""
    if not has_shape(row, int, tuple, tuple, tuple, int) or not all(
        has_shape(one, int, str, int, int) for one in row[1]
    ):
        raise ValueError("the roster is malformed")
    roster = Roster(row[0], tuple(Seat(*one) for one in row[1]), *row[2:])
    numbers = [seat.number for seat in roster.seats]
    if not (
        0 < roster.epoch < _EPOCH_LIMIT
        and roster.acceptors
        and all(0 < number <= roster.last_number < _NUMBER_LIMIT for number in numbers)
        and all(type(number) is int and number in numbers for number in roster.acceptors + roster.incoming)
    ):
        raise ValueError("the roster contains an invalid version or member number")
    return roster


def has_shape(row: Any, *kinds: type) -> bool:
    return type(row) is tuple and tuple(map(type, row)) == kinds
