"""State shared by one member's Paxos components: the roster, ballots, IDs, and the queues for the network and the disk.

A reply is sent only after all earlier writes are durable.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from coord._consensus.machine.roster import Roster
from coord._consensus.paxos.messages import Message
from coord._consensus.paxos.synod import Ballot, ballot_of

if TYPE_CHECKING:
    import random

#: Rows on disk: (STARTED, number of the start), (ADOPTED, roster), (CELL, key, its fields), (PROMISED, key, ballot),
#: (DROPPED, key, floor), (COMMIT_ROW, transaction, its fields), (COMMIT_DROPPED, transaction, coordinator, order).
STARTED, ADOPTED, CELL, PROMISED, DROPPED, COMMIT_ROW, COMMIT_DROPPED = range(7)
type Row = tuple[Any, ...]

_ID_BITS = 40
#: Bounds on the response timeout in seconds, after which a message is resent or its recipient is skipped.
_TIMEOUT_MIN, _TIMEOUT_MAX = 0.02, 1.0


class PaxosContext:
    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.now = 0.0
        #: The earliest time at which any component's timer can be due.
        self.due = math.inf
        self.roster = Roster()
        #: This member's number in the roster, or 0 if it has no seat.
        self.me = 0
        #: The names of all seats by number; and all acceptors, old and incoming.
        self.names: dict[int, str] = {}
        self.acceptors: tuple[int, ...] = ()
        #: The start number, and whether ballots may be issued, which requires a durable start number and a seat.
        self.start, self.ready = 0, False
        #: The highest counter seen in any ballot.
        self.counter = 0
        self._ids = 0
        #: Moving average of the duration of a round, in seconds.
        self.round_time = 0.002
        #: Members that failed to respond to a request and have sent nothing since.
        self.suspects: set[int] = set()
        self.out: dict[int, list[Message]] = {}
        self.rows: list[Row] = []
        #: Number of the last write that was handed to the disk.
        self.written = 0
        #: (write that it waits for, function, arguments)
        self.held: deque[tuple[int, Callable[..., None], tuple[Any, ...]]] = deque()
        #: (callback, result) pairs for callers, which are woken last.
        self.answers: list[tuple[Callable[[Any], None], Any]] = []

    def new_id(self) -> int:
        self._ids += 1
        return (self.start << _ID_BITS) + self._ids

    def new_ballot(self) -> Ballot:
        self.counter += 1
        return ballot_of(self.counter, self.me, self.start)

    def see(self, counter: int) -> None:
        if counter > self.counter:
            self.counter = counter

    def send(self, to: int, message: Message) -> None:
        self.out.setdefault(to, []).append(message)

    def send_all(self, numbers: Iterable[int], message: Message) -> None:
        for number in numbers:
            self.out.setdefault(number, []).append(message)

    def reply(self, to: int, message: Message) -> None:
        self.when_durable(self.send, to, message)

    def when_durable(self, function: Callable[..., None], *arguments: Any) -> None:
        self.held.append((self.written + 1 if self.rows else self.written, function, arguments))

    def after(self, seconds: float) -> float:
        """Return the time `seconds` from now, and make sure that the timers are checked by then."""
        due = self.now + seconds
        if due < self.due:
            self.due = due
        return due

    def response_timeout(self, failures: int) -> float:
        usual = 4 * self.round_time
        if usual < _TIMEOUT_MIN:
            usual = _TIMEOUT_MIN
        return max(usual, min(usual * 2.0 ** min(failures, 8), _TIMEOUT_MAX)) if failures else usual
