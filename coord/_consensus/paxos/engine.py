"""Combines one member's Paxos proposer, acceptor and three-phase commit state. A driver supplies incoming frames, calls
and the current time, and then calls `flush`.

The roster of acceptors is decided by Raft (see `coord._member.registers`).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import TYPE_CHECKING, Protocol

import msgpack

from coord._consensus.machine.roster import MemberId, Roster, read_roster
from coord._consensus.paxos import fields, messages
from coord._consensus.paxos.acceptor import Acceptor
from coord._consensus.paxos.commit_protocol import CommitHost, CommitProtocol
from coord._consensus.paxos.context import ADOPTED, CELL, COMMIT_ROW, DROPPED, STARTED, PaxosContext, Row
from coord._consensus.paxos.messages import ARRAY_MAX, ROSTER, Message
from coord._consensus.paxos.operations import LIST, RegisterCall
from coord._consensus.paxos.proposer import Proposer
from coord._consensus.paxos.scans import Collector, Pages, Rescan

if TYPE_CHECKING:
    import random

#: Messages are batched into frames up to this size. A single message may be larger, but less than FRAME_BYTES_MAX.
_FRAME_BYTES, FRAME_BYTES_MAX = 64 << 10, 256 << 10
#: The acceptor drops requests while more than this many replies or writes are waiting for the disk.
_HELD_MAX = 2000
_ROWS_PER_PIECE = 64


class PaxosDriver(Protocol):
    def transmit(self, name: str, body: bytes) -> None: ...

    def write(self, number: int, rows: bytes) -> None:
        """Start writing the rows durably. Write numbers are consecutive, even across restarts."""

    def durable(self) -> int:
        """Return the number of the last durable write."""
        ...


class Paxos:
    def __init__(
        self,
        who: MemberId,
        driver: PaxosDriver,
        host: CommitHost,
        rng: random.Random,
        *,
        max_keys: int,
        max_bytes: int,
        tombstones: int = 1000,
    ) -> None:
        """Create the components. Call `start` before using them."""
        self._who, self._driver = who, driver
        self.context = context = PaxosContext(rng)
        self.acceptor = acceptor = Acceptor(context, max_keys, max_bytes)
        self.proposer = proposer = Proposer(context, acceptor)
        self.commits, self.pages = CommitProtocol(context, host), Pages(context)
        self._collector = Collector(context, acceptor, proposer, tombstones)
        self._rescan: Rescan | None = None
        self._numbers: dict[MemberId, int] = {}
        self._started = False
        self._pack: Callable[[object], bytes] = msgpack.Packer().pack
        self._handlers: dict[int, Callable[[int, Message], None]] = {
            ROSTER: lambda sender, message: None,
            messages.PREPARE: acceptor.on_prepare,
            messages.ACCEPT: acceptor.on_accept,
            messages.READ: acceptor.on_read,
            messages.SCAN: acceptor.on_scan,
            messages.DROP: acceptor.on_drop,
            messages.PROMISE: proposer.on_promise,
            messages.ACCEPTED: proposer.on_accepted,
            messages.REFUSED: proposer.on_refused,
            messages.VALUE: proposer.on_value,
            messages.FORWARD: proposer.on_forward,
            messages.RESULT: proposer.on_result,
            messages.KEYS: self.pages.on_keys,
            messages.COMMIT_STEP: self.commits.on_message,
        }

    # -- on disk

    def start(self, now: float, pieces: Iterable[bytes], written: int) -> None:
        """Restore the state from a snapshot and the writes that followed it, and increment the restart counter.
        `written` is the number of the last write."""
        context = self.context
        context.now, context.written = now, written
        for piece in pieces:
            for row in msgpack.unpackb(piece, use_list=False):
                self._apply(row)
        context.start += 1
        context.rows.append((STARTED, context.start))
        context.when_durable(self._on_started)

    def _on_started(self) -> None:
        self._started = True
        self._restart()

    def _apply(self, row: Row) -> None:
        if row[0] == STARTED:
            self.context.start = row[1]
        elif row[0] == ADOPTED:
            self._take(read_roster(row[1]))
        else:
            (self.commits if row[0] >= COMMIT_ROW else self.acceptor).apply(row)

    def cut(self) -> Iterator[bytes]:
        """Return a snapshot of the state in chunks. Call this after `flush`. Any thread may consume the chunks."""
        context, cells = self.context, self.acceptor.cells.copy()
        first: list[Row] = [(ADOPTED, context.roster)] if context.roster.epoch else []
        first += [(STARTED, context.start), (DROPPED, "", self.acceptor.floor), *self.commits.rows()]
        rows = chain(first, ((CELL, key, *cell) for key, cell in cells.items()))
        return map(msgpack.packb, iter(lambda: list(islice(rows, _ROWS_PER_PIECE)), []))

    def has_writes(self) -> bool:
        """Return whether this member stores any write, even a deletion, or a three-phase commit. Thread-safe."""
        acceptor = self.acceptor
        if acceptor.count or self.commits.records:
            return True
        return any(cell[fields.CELL_VERSION] for cell in acceptor.cells.copy().values())

    # -- the roster

    def adopt(self, roster: Roster) -> None:
        """Switch to a committed roster (the set of acceptors) if it is newer than the current roster."""
        context, me = self.context, self.context.me
        if roster.epoch > context.roster.epoch:
            self._take(roster)
            context.rows.append((ADOPTED, roster))
            context.out.clear()  # otherwise these messages would be sent under the new roster version
            if me not in (0, context.me):
                self.proposer.end()
            self._restart()

    def _take(self, roster: Roster) -> None:
        context = self.context
        self._numbers = {(seat.name, seat.incarnation): seat.number for seat in roster.seats}
        context.me = self._numbers.get(self._who, 0)
        if any(seat.number == context.me and seat.since > context.roster.epoch for seat in roster.seats):
            self.acceptor.clear()
        context.roster, context.names = roster, {seat.number: seat.name for seat in roster.seats}
        context.acceptors = tuple(sorted({*roster.acceptors, *roster.incoming}))

    def _restart(self) -> None:
        self.context.ready = self._started and bool(self.context.me)
        self.proposer.restart()
        self.pages.restart()

    def rescanned(self, epoch: int) -> bool:
        """Return whether this member has finished rewriting every key for a change of acceptors.

        `epoch` is the roster version of that change. This call starts the rewrite if necessary.
        """
        if self._rescan is None or self._rescan.epoch != self.context.roster.epoch:
            self._rescan = Rescan(self.context, self.pages, self.proposer)
        return self._rescan.is_done and self._rescan.epoch == epoch

    def send_roster(self, name: str) -> None:
        """Send this member's roster of acceptors to `name`, which replies with its own roster if the two differ."""
        roster = self.context.roster
        self._driver.transmit(name, self._pack((roster.epoch, [(ROSTER, roster if roster.epoch else ())])))

    # -- a loop iteration

    def add(self, call: RegisterCall) -> None:
        (self.pages if call.kind == LIST else self.proposer).add(call)

    def receive(self, sender: MemberId, body: bytes) -> None:
        """Handle a frame body from another member. If it is invalid, raise ValueError without changing any state."""
        epoch, received = messages.decode(body)
        context = self.context
        if epoch != context.roster.epoch:
            if received and received[0][0] == ROSTER and epoch > context.roster.epoch:
                self.adopt(read_roster(received[0][1]))
            else:
                self.send_roster(sender[0])
        elif number := self._numbers.get(sender):
            context.suspects.discard(number)
            self._handle(number, received)

    def _handle(self, sender: int, received: Sequence[Message]) -> None:
        if len(self.context.held) > _HELD_MAX:
            received = [one for one in received if one[0] not in _DURABLE_REQUESTS]
        for message in received:
            self._handlers[message[0]](sender, message)

    def flush(self) -> float:
        """Process all pending work, and return when `flush` is next due. Messages are sent before waiting for the local
        disk, and callers are woken last."""
        context, proposer, driver, held = self.context, self.proposer, self._driver, self.context.held
        while True:
            if proposer.ready:
                proposer.begin_all()
            elif context.out:
                self._send()
            elif context.rows:
                rows, context.rows = context.rows, []
                context.written += 1
                driver.write(context.written, self._pack(rows))
            elif held and held[0][0] <= (durable := driver.durable()):
                while held and held[0][0] <= durable:
                    _, function, arguments = held.popleft()
                    function(*arguments)
            elif context.answers:
                self._answer()
            elif context.now >= context.due:
                context.due = math.inf
                for part in (proposer, self.pages, self.commits):
                    part.tick()
            else:
                if not (proposer.active or self.pages.open or self.commits.records):
                    context.due = math.inf
                if len(self.acceptor.tombstones) > self._collector.keep:
                    self._collector.collect()
                if not proposer.ready:
                    return context.due

    def _send(self) -> None:
        context = self.context
        out, context.out = context.out, {}
        own = out.pop(context.me, None)
        for number, batch in out.items():
            if number in context.names:
                self._transmit(context.names[number], batch)
        if own is not None:
            self._handle(context.me, own)

    def _transmit(self, name: str, batch: list[Message]) -> None:
        body = self._pack((self.context.roster.epoch, batch))
        if len(batch) == 1 or (len(body) <= _FRAME_BYTES and len(batch) <= ARRAY_MAX):
            self._driver.transmit(name, body)
        else:
            self._transmit(name, batch[: len(batch) // 2])
            self._transmit(name, batch[len(batch) // 2 :])

    def _answer(self) -> None:
        answers, self.context.answers = self.context.answers, []
        for done, answer in answers:
            done(answer)

    def end(self) -> None:
        """Complete all pending calls, because this member is stopping."""
        self.proposer.end()
        self.pages.end()
        self.commits.end()
        self._answer()


def has_stored_writes(pieces: Iterable[bytes]) -> bool:
    """Like `Paxos.has_writes`, for the pieces that `Paxos.start` would restore."""
    rows = (row for piece in pieces for row in msgpack.unpackb(piece, use_list=False))
    return any(row[0] >= COMMIT_ROW or (row[0] == CELL and row[2:][fields.CELL_VERSION]) for row in rows)


_DURABLE_REQUESTS = (
    messages.PREPARE,
    messages.ACCEPT,
    messages.READ,
    messages.SCAN,
    messages.DROP,
    messages.COMMIT_STEP,
)
