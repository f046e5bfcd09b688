"""Tracks this process's proposals, so that each is applied in order and exactly once across leader changes.

Each proposal gets a sequence number within the session when it is created. A member answers the proposal when it
applies the first committed copy, whichever leader appended that copy. Resending a proposal after a leader change is
therefore safe, and the reply needs no separate message.
"""

import itertools
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any

from coord._concurrency.threads import Waiter
from coord._consensus.machine.commands import WINDOW, kind_of
from coord._consensus.raft.batch import encode_entry
from coord._consensus.raft.send_window import BULK_BYTES, SendWindow
from coord._platform.clock import clock
from coord.errors import CoordError, OutcomeUnknown, QuotaExceeded

#: A constructor from `coord._consensus.machine.commands`: (session, sequence, low-water mark, ...) -> the command's
#: bytes.
type Maker = Callable[..., bytes]


#: Results of a proposal that timed out. EXPIRED: it may have been applied. WITHDRAWN: it will never be applied.
EXPIRED = sentinel("EXPIRED")
WITHDRAWN = sentinel("WITHDRAWN")


class Proposal:
    """A command that is in flight.

    `claim` resolves the race between the loop, which takes it before sending, and the caller, which takes it when
    giving up. A caller that gives up therefore knows for certain whether the command was sent.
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
        #: The deadline at which the loop answers EXPIRED or WITHDRAWN. Infinite if the caller enforces its own timeout.
        self.expires_at = expires_at
        #: The session `entry` was encoded in.
        self.session = 0
        self.entry = b""
        #: Which command it is, once encoded: `commands.PUT` and so on.
        self.kind = 0
        self.claim = bytearray(1)  # not a list, which the garbage collector would have to traverse
        #: `queued`: the loop has received the proposal. `sent`: the proposal may have reached a leader.
        self.queued = False
        self.sent = False
        self.abandoned = False

    def encode(self, session: int, low_water: int) -> None:
        self.session = session
        command = self.maker(session, self.sequence, low_water, *self.arguments)
        self.kind, self.entry = kind_of(command), encode_entry(command)

    def may_be_sent(self) -> bool:
        """Mark the proposal as sent, which means that it may take effect. Return False instead if the caller has
        already abandoned it."""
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
        """Abandon the proposal because the engine stopped with `error`. Return the error to raise in the caller."""
        # Checking `sent` would race with etcd's writer thread, which may be about to send the proposal.
        if self.withdraw():
            return error
        return OutcomeUnknown(
            f"The write was in flight when coord stopped ({error}); check whether it took effect before retrying"
        )

    def withdraw(self) -> bool:
        """Stop waiting for the proposal. Return True if it was never sent and never will be."""
        self.abandoned = True
        try:
            self.claim.pop()
        except IndexError:
            return False
        return True


class Numbering:
    """Allocates a session's sequence numbers and tracks its low-water mark.

    Callers create proposals on their own threads. Most other methods are for the loop thread. The class takes no locks,
    because a signal handler that calls the API may interrupt `begin` at any point, on a thread that the loop would then
    wait for. Each step that a caller performs is therefore a single atomic call.

    Invariant: the low-water mark never passes an allocated number that has not ended, so no in-flight command is below
    it.
    """

    def __init__(self, session: int) -> None:
        self.session = session
        self._numbers = itertools.count(1)
        #: The last sequence number known to be allocated.
        self._drawn = 0
        self._open: dict[int, Proposal] = {}
        #: Numbers above the low-water mark that have ended.
        self._ended: set[int] = set()
        self._low_water = 0
        #: Callers waiting for space in the queue.
        self._blocked_callers: deque[Waiter] = deque()
        #: The number of proposals that were abandoned without an answer.
        self.given_up = 0

    def begin(
        self,
        maker: Maker,
        arguments: tuple[Any, ...],
        done: Callable[[Any], None],
        *,
        most: int,
        max_bytes: int,
        timeout: float,
        expires_at: float,
    ) -> Proposal | None:
        """Create and encode a proposal. Any thread may call this.

        If `most` proposals are open or the session's window is full, wait up to `timeout` seconds for space, then
        return None. Raise QuotaExceeded if the entry exceeds `max_bytes`. If no proposal is returned and
        `needs_advance` is true, the caller must schedule `advance` on the loop thread.
        """
        deadline = clock() + timeout if timeout > 0 else 0.0
        is_full = len(self._open) >= most or self._drawn - self._low_water >= WINDOW
        if is_full and not self._wait_until(partial(self._has_room, most), deadline):
            return None
        drawn: list[int] = []
        try:
            # Allocate and record the number atomically. Otherwise, an exception such as Ctrl-C could leak it.
            drawn.extend(islice(self._numbers, 1))
            sequence = self._drawn = drawn[0]
            proposal = self._open[sequence] = Proposal(sequence, maker, arguments, done, expires_at)
            # Other threads may have allocated the last numbers of the window concurrently.
            if sequence - self._low_water > WINDOW and not self._wait_until(partial(self._fits, sequence), deadline):
                self._drop(drawn)
                return None
            proposal.encode(self.session, self._low_water)
            if len(proposal.entry) > max_bytes:
                raise QuotaExceeded(
                    f"The write is {len(proposal.entry)} bytes, more than max_batch_bytes={max_bytes}. Nothing was "
                    "sent. Split it into smaller writes."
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
            self._blocked_callers.append(waiter)
            # Check again, because space that was freed before the waiter was queued causes no wake-up.
            if not there_is_room() and not waiter.wait(deadline - clock()):
                with suppress(ValueError, IndexError):  # waiters were woken concurrently
                    self._blocked_callers.remove(waiter)
                return False
        return True

    def end(self, sequence: int) -> Proposal | None:
        """Remove and return a proposal that was answered or abandoned. Its reply will not be requested again."""
        proposal = self._open.pop(sequence, None)
        if proposal is not None:
            if sequence == self._low_water + 1:
                self._low_water = sequence
            elif sequence > self._low_water:  # an interrupted `end_oldest` may already have raised the mark
                self._ended.add(sequence)
            if self._ended or self._blocked_callers:
                self.advance()
        return proposal

    def is_oldest(self, proposal: Proposal) -> bool:
        """Return whether all earlier proposals have ended. Any thread may call this method."""
        return proposal.sequence == self._low_water + 1

    def end_oldest(self, proposal: Proposal) -> None:
        """End the oldest open proposal. Call this only if that proposal was never passed to the loop thread.

        This is safe on the caller's thread, because no other thread can raise the low-water mark while the proposal is
        open. If `needs_advance` is true afterwards, schedule `advance`.
        """
        self._low_water = proposal.sequence
        del self._open[proposal.sequence]

    @property
    def needs_advance(self) -> bool:
        """Whether `advance` has work to do.

        This is True if the low-water mark can be raised, or if callers are waiting for space in the queue.
        """
        return self._low_water + 1 in self._ended or bool(self._blocked_callers)

    def advance(self) -> None:
        """Raise the low-water mark past all finished proposals, and wake the callers that are waiting for space."""
        while (following := self._low_water + 1) in self._ended:
            self._low_water = following
            self._ended.discard(following)
        while self._blocked_callers:
            self._blocked_callers.popleft().done(None)

    def end_unanswered(self, sequence: int) -> None:
        """End a proposal that timed out."""
        if self.end(sequence) is not None:
            self.given_up += 1
        self.advance()  # its caller may have been interrupted after `end_oldest`

    def find(self, sequence: int) -> Proposal | None:
        return self._open.get(sequence)

    def made_for(self, done: Callable[[Any], None]) -> list[Proposal]:
        """Return the open proposals that report to `done`. Any thread may call this."""
        return [proposal for proposal in self._open.copy().values() if proposal.done == done]

    def renew(self, session: int) -> list[Proposal]:
        """Switch to the new `session`, and re-encode every open proposal that the loop has received."""
        self.session = session
        queued = self.unanswered()
        for proposal in queued:
            self.encode_again(proposal)
        return queued

    def encode_again(self, proposal: Proposal) -> None:
        """Re-encode a proposal for the current session. This is needed if the session changed between creating the
        proposal and queuing it."""
        proposal.encode(self.session, self._low_water)

    def unanswered(self) -> list[Proposal]:
        """Return the open proposals that the loop thread has received, oldest first."""
        if not self._open:
            return []
        return sorted((proposal for proposal in list(self._open.values()) if proposal.queued), key=_sequence)

    def __len__(self) -> int:
        return len(self._open)

    @property
    def waiting(self) -> int:
        """The number of callers waiting for space in the queue."""
        return len(self._blocked_callers)


def _sequence(proposal: Proposal) -> int:
    return proposal.sequence


#: Extra retry intervals to wait while bulk data is in flight. The data and its acknowledgement can each wait behind a
#: full send window, and an early retry would only add to that queue.
_BULK_RETRIES_SKIPPED = 5


class Outbox:
    """The proposals that the current leader has not accepted yet. Only the loop thread uses this class.

    Entries for a remote leader are numbered from 0 within a stream, which has a random ID. The leader accepts a
    stream's entries in order and without gaps, and reports how many it has. Lost entries are resent from that point. If
    the reported count decreases, the leader has lost entries, so all unanswered entries are resent in a new stream.
    """

    def __init__(
        self, mint_stream: Callable[[], int], retry_after: float, max_bytes: int, window: SendWindow | None = None
    ) -> None:
        #: Limits the bytes in flight, if the entries cross a network.
        self.window = window
        self._mint_stream = mint_stream
        self._retry_after = retry_after
        self._max_bytes = max_bytes
        #: Entries not yet sent to this term's leader, in order. A bytes item opens the session or is a client's
        #: command.
        self._waiting: deque[Proposal | bytes] = deque()
        self._stream = mint_stream()
        #: Entries sent in this stream but not yet accepted. `_taken` is the number of the first entry.
        self._sent: deque[bytes] = deque()
        self._taken = 0
        #: The number of entries in `_sent` that are in flight, and their size.
        self._in_flight = 0
        self._bytes_in_flight = 0
        #: The receiver has rejected the entries in flight, so a retry need not allow for a slow link.
        self.is_rejected = False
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
        """Return the total size of the outbox's encoded entries, in bytes.

        This counts both queued entries and sent entries that the leader has not accepted yet.
        """
        return sum(len(item) for item in (*self._waiting, *self._sent) if isinstance(item, bytes))

    def prune(self) -> None:
        """Drop abandoned proposals, which would otherwise accumulate while there is no leader."""
        self._waiting = deque(item for item in self._waiting if isinstance(item, bytes) or not item.abandoned)

    def restart(self, first: list[bytes], proposals: list[Proposal]) -> None:
        """Start a new stream for a new term or session. Queue `first`, followed by the unanswered `proposals`."""
        self._waiting = deque([*first, *proposals])
        self._stream = self._mint_stream()
        self._sent.clear()
        self._taken = 0
        self._in_flight = 0
        self._bytes_in_flight = 0
        self.is_rejected = False
        self._retry_at = float("inf")

    def local(self, propose: Callable[[list[bytes]], int]) -> None:
        """Pass all queued entries to the local Raft core. This is used when this member is the leader. If the core
        rejects the entries, they stay queued."""
        assert not self._sent
        entries = self._take()
        if entries and not propose(entries):
            self._waiting.extendleft(reversed(entries))

    def remote(self, now: float) -> tuple[int, int, list[bytes]] | None:
        """Return (stream, first entry number, entries) to send to the leader now, or None."""
        if now >= self.deadline():
            self._in_flight = 0
            self._bytes_in_flight = 0
            self.is_rejected = False
        if not self._waiting and self._in_flight == len(self._sent):
            return None
        number = self._taken + self._in_flight
        fresh: list[bytes] = []
        size = 0
        while (entry := self._peek()) is not None:
            is_admitted = self.window is None or self.window.admits(len(entry), self._bytes_in_flight, now)
            if not is_admitted or (fresh and size + len(entry) > self._max_bytes):
                break
            # An entry stays in `_waiting` for as long as possible, because its caller can withdraw it from there.
            if self._in_flight == len(self._sent):
                item = self._waiting.popleft()
                if isinstance(item, Proposal) and not item.may_be_sent():
                    continue
                self._sent.append(entry)
            if not self._in_flight:
                self._retry_at = now + self._retry_after
            fresh.append(entry)
            size += len(entry)
            self._in_flight += 1
            self._bytes_in_flight += len(entry)
        return (self._stream, number, fresh) if fresh else None

    def probe(self) -> tuple[int, int, list[bytes]]:
        """Return a message without entries, like `remote`. The response shows whether the receiver has lost any."""
        return self._stream, self._taken, []

    def _peek(self) -> bytes | None:
        """Return the next entry that is not in flight, or None if there is none or too many are."""
        if self._in_flight < len(self._sent):
            return self._sent[self._in_flight]
        if not self._waiting or len(self._sent) >= WINDOW:
            return None
        item = self._waiting[0]
        return item if isinstance(item, bytes) else item.entry

    def taken(self, stream: int, expected: int, now: float) -> bool:
        """Record that the leader has all entries of `stream` numbered below `expected`.

        Return False if the leader has lost entries, in which case the stream must be restarted.
        """
        if stream != self._stream:
            return True
        if expected < self._taken:
            return False
        size = 0
        while self._sent and self._taken < expected:
            size += len(self._sent.popleft())
            self._taken += 1
            self._in_flight = max(0, self._in_flight - 1)
            self._retry_at = now + self._retry_after
        self._bytes_in_flight = max(0, self._bytes_in_flight - size)
        if self.window is not None:
            self.window.acknowledge(size, now)
        if not self._sent:
            self._retry_at = float("inf")
        return True

    def deadline(self) -> float:
        """Return when the entries in flight count as lost."""
        is_bulk = self.window is not None and self._bytes_in_flight >= BULK_BYTES and not self.is_rejected
        return self._retry_at + _BULK_RETRIES_SKIPPED * self._retry_after if is_bulk else self._retry_at

    def _take(self) -> list[bytes]:
        """Dequeue all entries for sending, skipping abandoned proposals.

        A dequeued entry may take effect, so its caller can no longer withdraw it.
        """
        taken: list[bytes] = []
        waiting = self._waiting
        while waiting:
            item = waiting.popleft()
            if isinstance(item, bytes):
                taken.append(item)
            elif item.may_be_sent():
                taken.append(item.entry)
        return taken
