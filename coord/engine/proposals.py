"""The commands that this process proposes, from the call to the reply: in order, exactly once, under any leader.

A proposal is numbered within the session when it is made. A member answers it when it applies the first copy that
commits, whichever leader appended that copy. So it is safe to send a proposal again whenever the leader changes, and
the reply needs no message of its own.

What must not live here: threads and waiting (`coord.engine.loop`), the meaning of commands and replies
(`coord.machine`).
"""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any

from coord.errors import CoordError, OutcomeUnknown, QuotaExceeded
from coord.machine.commands import WINDOW, kind_of
from coord.raft.batch import encode_entry
from coord.system.clock import clock
from coord.system.threads import Waiter

#: (session, sequence, low water, ...) -> the command's bytes: the makers of `coord.machine.commands`.
Maker = Callable[..., bytes]


#: Answers to a proposal whose time is up. EXPIRED: it may have happened. WITHDRAWN: it has not, and never will.
EXPIRED, WITHDRAWN = object(), object()


class Proposal:
    """One command on its way.

    `claim` decides a race that must have one winner: the loop takes it before it sends, the caller takes it when it
    gives up. So a caller that gives up knows for certain whether anything was sent.
    """

    __slots__ = (
        "abandoned",
        "arguments",
        "claim",
        "done",
        "entry",
        "expires_at",
        "kind",
        "maker",
        "queued",
        "sent",
        "sequence",
        "session",
    )

    def __init__(
        self,
        sequence: int,
        maker: Maker,
        arguments: tuple[Any, ...],
        done: Callable[[Any], None],
        expires_at: float,
    ) -> None:
        self.sequence = sequence
        self.maker = maker
        self.arguments = arguments
        #: Called once, on the loop thread, with the machine's reply, an exception, EXPIRED or WITHDRAWN.
        self.done = done
        #: When the loop answers EXPIRED or WITHDRAWN, if nothing came before; infinite when the caller itself waits.
        self.expires_at = expires_at
        #: The session `entry` was encoded in.
        self.session = 0
        self.entry = b""
        #: Which command it is, once encoded: `commands.PUT` and so on.
        self.kind = 0
        self.claim = bytearray(1)  # not a list, which the garbage collector would go through
        #: `queued`: the loop has taken it. `sent`: it was given to some leader.
        self.queued = False
        self.sent = False
        self.abandoned = False

    def encode(self, session: int, low_water: int) -> None:
        self.session = session
        command = self.maker(session, self.sequence, low_water, *self.arguments)
        self.kind, self.entry = kind_of(command), encode_entry(command)

    def may_be_sent(self) -> bool:
        """Claim the proposal for sending: from here on it may have happened. False: the caller gave up before."""
        if self.abandoned:
            return False
        if not self.sent:
            try:
                self.claim.pop()
            except IndexError:
                return False
            self.sent = True
        return True

    def error_at_end(self, error: CoordError) -> CoordError:
        """Give the proposal up because the engine stopped with `error`, and return the error for its caller."""
        # Checking `sent` would race with etcd's writer thread, which may be about to send the proposal.
        if self.give_up():
            return error
        return OutcomeUnknown(f"on its way when this happened: {error}; read before repeating it")

    def give_up(self) -> bool:
        """The caller stops waiting. True: it was never sent and never will be."""
        self.abandoned = True
        try:
            self.claim.pop()
        except IndexError:
            return False
        return True


class Numbering:
    """Session, sequence numbers and low water. Callers begin proposals; most else is for the loop's thread.

    Nothing here waits for a lock: a signal handler that calls the API may have interrupted `begin` anywhere, on the
    thread that the loop would wait for. So each step that callers take is one call that is done as a whole.

    Invariant: the low water never passes a number that was drawn and has not ended, so no command that may still be on
    its way is below it.
    """

    def __init__(self, session: int) -> None:
        self.session = session
        self._numbers = itertools.count(1)
        #: The last number that is known to be drawn.
        self._drawn = 0
        self._open: dict[int, Proposal] = {}
        #: Numbers that have ended above the low water.
        self._ended: set[int] = set()
        self._low_water = 0
        #: Callers who wait for room.
        self._crowd: deque[Waiter] = deque()
        #: How many were ended before they had an answer.
        self.given_up = 0

    def begin(
        self,
        maker: Maker,
        arguments: tuple[Any, ...],
        done: Callable[[Any], None],
        *,
        most: int,
        max_bytes: int,
        patience: float,
        expires_at: float,
    ) -> Proposal | None:
        """A new proposal, encoded; from any thread. When `most` are open, or the session's window is used up, it waits
        for room, at most `patience` seconds; then None. QuotaExceeded when it takes more than `max_bytes`. Have the
        loop's thread call `advance` if there is no proposal, and `lags`."""
        deadline = clock() + patience
        is_full = len(self._open) >= most or self._drawn - self._low_water >= WINDOW
        if is_full and not self._wait_until(partial(self._has_room, most), deadline):
            return None
        drawn: list[int] = []
        try:
            # Drawn and noted in one step, or an exception in between, as from Ctrl-C, would leave it open for ever.
            drawn.extend(islice(self._numbers, 1))
            sequence = self._drawn = drawn[0]
            proposal = self._open[sequence] = Proposal(sequence, maker, arguments, done, expires_at)
            # Others may have drawn the last numbers of the window at the same time.
            if sequence - self._low_water > WINDOW and not self._wait_until(partial(self._fits, sequence), deadline):
                self._drop(drawn)
                return None
            proposal.encode(self.session, self._low_water)
            if len(proposal.entry) > max_bytes:
                raise QuotaExceeded(
                    f"the write takes {len(proposal.entry)} bytes, more than max_batch_bytes={max_bytes}; nothing was "
                    "sent; write less at once"
                )
        except BaseException:
            self._drop(drawn)
            raise
        return proposal

    def _drop(self, drawn: list[int]) -> None:
        for sequence in drawn:
            self._open.pop(sequence, None)
            self._ended.add(sequence)

    def _has_room(self, most: int) -> bool:
        return len(self._open) < most and self._fits(self._drawn + 1)

    def _fits(self, sequence: int) -> bool:
        return sequence - self._low_water <= WINDOW

    def _wait_until(self, there_is_room: Callable[[], bool], deadline: float) -> bool:
        while not there_is_room():
            waiter = Waiter()
            self._crowd.append(waiter)
            # Room that was made before it stood in the crowd wakes nobody.
            if not there_is_room() and not waiter.wait(deadline - clock()):
                with suppress(ValueError, IndexError):  # it was woken in this very moment, or another one was
                    self._crowd.remove(waiter)
                return False
        return True

    def end(self, sequence: int) -> Proposal | None:
        """The proposal is answered, or given up: nobody will ask for its reply again."""
        proposal = self._open.pop(sequence, None)
        if proposal is not None:
            if sequence == self._low_water + 1:
                self._low_water = sequence
            elif sequence > self._low_water:  # or `end_oldest` was interrupted
                self._ended.add(sequence)
            if self._ended or self._crowd:
                self.advance()
        return proposal

    def is_oldest(self, proposal: Proposal) -> bool:
        """Whether all earlier proposals have ended. From any thread."""
        return proposal.sequence == self._low_water + 1

    def end_oldest(self, proposal: Proposal) -> None:
        """`end` a proposal that `is_oldest`, on its caller's thread, if the loop's thread was never given it: nobody
        else can raise the low water now. Have the loop's thread call `advance` if it `lags` then."""
        self._low_water = proposal.sequence
        del self._open[proposal.sequence]

    @property
    def lags(self) -> bool:
        """Whether `advance` has something to do."""
        return self._low_water + 1 in self._ended or bool(self._crowd)

    def advance(self) -> None:
        """Raise the low water to the oldest open number, and wake those who wait for room."""
        while (following := self._low_water + 1) in self._ended:
            self._low_water = following
            self._ended.discard(following)
        while self._crowd:
            self._crowd.popleft().done(None)

    def give_up(self, sequence: int) -> None:
        """`end` a proposal that got no answer in time."""
        if self.end(sequence) is not None:
            self.given_up += 1
        self.advance()  # its caller may have been interrupted after `end_oldest`

    def find(self, sequence: int) -> Proposal | None:
        """The open proposal of that number."""
        return self._open.get(sequence)

    def renew(self, session: int) -> list[Proposal]:
        """The session ended: go on in the new `session`. Every open proposal the loop has seen is encoded anew."""
        self.session = session
        queued = self.unanswered()
        for proposal in queued:
            self.encode_again(proposal)
        return queued

    def encode_again(self, proposal: Proposal) -> None:
        """Encode a proposal that reached the loop only after the session it was encoded for had ended."""
        proposal.encode(self.session, self._low_water)

    def unanswered(self) -> list[Proposal]:
        """The open proposals that the loop has seen, oldest first."""
        if not self._open:
            return []
        return sorted((proposal for proposal in list(self._open.values()) if proposal.queued), key=_sequence)

    def __len__(self) -> int:
        return len(self._open)

    @property
    def waiting(self) -> int:
        """How many callers wait for room."""
        return len(self._crowd)


def _sequence(proposal: Proposal) -> int:
    return proposal.sequence


class Outbox:
    """The proposals that the present leader has not taken yet. Only the loop's thread uses it.

    Entries for a remote leader are numbered from 0 in a stream, which a random number names. The leader takes a
    stream's entries in order and without a gap, and says how many it has; lost entries are sent again from there. If a
    leader says fewer than before, it has forgotten entries: a new stream begins, with everything unanswered.
    """

    def __init__(self, mint_stream: Callable[[], int], retry_after: float, max_bytes: int) -> None:
        self._mint_stream = mint_stream
        self._retry_after = retry_after
        self._max_bytes = max_bytes
        #: Not yet sent to this term's leader, in order. Bytes: what opens the session, or a command of a client.
        self._waiting: deque[Proposal | bytes] = deque()
        self._stream = mint_stream()
        #: Sent in this stream and not yet taken: `_taken` is the number of the first.
        self._sent: deque[bytes] = deque()
        self._taken = 0
        #: How many of `_sent` are on their way now.
        self._on_the_way = 0
        #: When to send `_sent` again. Only the leader's progress postpones this. New entries must not: the leader
        #: rejects everything after a gap, so steady writes would prevent the retry forever.
        self._retry_at = float("inf")

    def __bool__(self) -> bool:
        return bool(self._waiting or self._sent)

    def add(self, proposal: Proposal | bytes) -> None:
        if isinstance(proposal, Proposal):
            proposal.queued = True
        self._waiting.append(proposal)

    def encoded_bytes(self) -> int:
        """Return the size of the entries that were added as bytes or sent, and that the leader has yet to take."""
        return sum(len(item) for item in (*self._waiting, *self._sent) if isinstance(item, bytes))

    def prune(self) -> None:
        """Forget the proposals whose callers gave up. Needed while there is no leader to take the rest."""
        self._waiting = deque(item for item in self._waiting if isinstance(item, bytes) or not item.abandoned)

    def restart(self, first: list[bytes], proposals: list[Proposal]) -> None:
        """For another term or another session: send `first`, then everything unanswered again, oldest first."""
        self._waiting = deque([*first, *proposals])
        self._stream = self._mint_stream()
        self._sent.clear()
        self._taken = self._on_the_way = 0
        self._retry_at = float("inf")

    def local(self, propose: Callable[[list[bytes]], int]) -> None:
        """This member leads: give everything to its own core. What it refuses stays, in order."""
        assert not self._sent
        entries = self._take(len(self._waiting))
        if entries and not propose(entries):
            self._waiting.extendleft(reversed(entries))

    def remote(self, now: float) -> tuple[int, int, list[bytes]] | None:
        """(stream, number of the first, entries) to send to the leader now, or None."""
        if now >= self._retry_at:
            self._on_the_way = 0
        if not self._waiting and self._on_the_way == len(self._sent):
            return None
        self._sent.extend(self._take(WINDOW - len(self._sent)))
        fresh: list[bytes] = []
        size = 0
        for entry in islice(self._sent, self._on_the_way, None):
            size += len(entry)
            if fresh and size > self._max_bytes:
                break
            fresh.append(entry)
        if not fresh:
            return None
        if not self._on_the_way:
            self._retry_at = now + self._retry_after
        number = self._taken + self._on_the_way
        self._on_the_way += len(fresh)
        return self._stream, number, fresh

    def taken(self, stream: int, expected: int, now: float) -> bool:
        """The leader has all of `stream` numbered below `expected`. False: it has lost entries, so start over."""
        if stream != self._stream:
            return True
        if expected < self._taken:
            return False
        while self._sent and self._taken < expected:
            self._sent.popleft()
            self._taken += 1
            self._on_the_way = max(0, self._on_the_way - 1)
            self._retry_at = now + self._retry_after
        if not self._sent:
            self._retry_at = float("inf")
        return True

    def deadline(self) -> float:
        return self._retry_at

    def _take(self, most: int) -> list[bytes]:
        """Take up to `most` entries that nobody gave up, to send them: from here on they may have happened."""
        taken: list[bytes] = []
        waiting = self._waiting
        while waiting and len(taken) < most:
            item = waiting.popleft()
            if isinstance(item, bytes):
                taken.append(item)
            elif item.may_be_sent():
                taken.append(item.entry)
        return taken
