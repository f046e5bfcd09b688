"""Encodes the replicated state as a snapshot, and decodes it.

Every format starts with the magic and a version byte. Frames follow, each with a 4-byte little-endian length and a
msgpack array of rows. The rows are::

    header       applied index, time, limits, limits index, config revision, epoch, state hash, and how many rows of
                 each kind below there are
    sessions     id, owner, instance, ttl, opened, low water          by id
    replies      session, sequence, reply                             by session and sequence
    ended        session, index                                       by index
    records      key, value, revision, created, version, session, expires at      by key
    locks        name, permits                                        by name
    delays       lock, slot, not before, not before for shared requests, owner that was lost      by lock and slot
    holds        lock, session, request, shared, slot, token, delay, value, granted at, granted
                 by lock, then as they were granted
    waiting      lock, session, request, shared, priority, delay, value, requested at, requested
                 by lock, then as they will be granted

Format 3 appends rows that start with their kind. A state without such rows is written as format 2, because all members
must write identical snapshots::

    closed       opened, ceiling, exceptions                          by opened
    decision     the fields of `Decision`, with a count for its operations, which follow as rows      by id
    roster       the fields of `Roster`
    ttl          session, request, the fields of `Ttl`                by session and request
    move         the fields of `Move`

Format 4 is written only for a state that needs protocol version 3. It adds decisions without an owner, and::

    id prefix    number
    evicted      untracked, horizon
    commits      the fields of `CommitBlock`                           oldest first
    floor        opened, number                                       live sessions by opened, then as they ended
    gate         the fields of `Gate`

Format 5 is written only while a lock is cached, which needs protocol version 4. It adds::

    cache        lock, the fields of `CacheState`                      by lock

Format 6 is written only if the tokens have an offset, which needs protocol version 6. It adds::

    token offset number

The order is fixed and the change history is omitted, so all members produce identical snapshots at a given log index.
The reader validates every field and then the state hash.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import msgpack

from coord._consensus.machine import command_checks, commands, limits, outcomes
from coord._consensus.machine.cluster_clock import TIME_MAX
from coord._consensus.machine.command_checks import is_number
from coord._consensus.machine.config_store import STRIDE, ConfigStore, unpack
from coord._consensus.machine.digests import record_digest, state_digest
from coord._consensus.machine.gate import NO_GATE, Gate
from coord._consensus.machine.hold_ttls import Ttl
from coord._consensus.machine.lock_table import EPOCH_SHIFT, Delay, HoldRecord, LockTable, Waiting
from coord._consensus.machine.move import NO_MOVE, Move
from coord._consensus.machine.recalls import CacheState
from coord._consensus.machine.records import Row
from coord._consensus.machine.replies import is_reply
from coord._consensus.machine.roster import Roster, read_roster
from coord._consensus.machine.sessions import ENDED_MAX, SessionRecord, SessionTable
from coord._consensus.machine.transaction_table import ABORTED, COMMITTED, IN_DOUBT, INTENT, Decision, TransactionTable

MAGIC = b"coord state"
FORMAT_VERSION = 6
#: The older formats, which are still written for states that fit them.
PLAIN_FORMAT, PROTOCOL_2_FORMAT, PROTOCOL_3_FORMAT = 2, 3, 4
PROTOCOL_4_FORMAT = 5
#: The approximate size of a chunk. It is small enough that encoding one does not stall the application's threads.
CHUNK_BYTES = 256 << 10
#: The longest frame that is accepted: a chunk, and one more row with the largest value in it.
_FRAME_BYTES_MAX = CHUNK_BYTES + (1 << 20) + (16 << 10)

_LENGTH = struct.Struct("<I")
type _Row = tuple[Any, ...]


def nothing() -> None:
    """Do nothing. This is the default for callers that do not need to yield the GIL."""


class DamagedState(ValueError):
    """Raised when a snapshot of the replicated state is incomplete or corrupt. The message gives the reason."""


@dataclass(slots=True, eq=False, repr=False)
class MachineState:
    """The complete replicated state, as restored from a snapshot."""

    index: int
    time: int
    limits: limits.Limits
    limits_index: int
    sessions: SessionTable
    store: ConfigStore
    locks: LockTable
    transactions: TransactionTable = field(default_factory=TransactionTable)
    roster: Roster = field(default_factory=Roster)
    move: Move = NO_MOVE

    @property
    def is_plain(self) -> bool:
        """Whether this state can be stored in snapshot format 2. This check ignores the lock gate and caches."""
        return not (self.transactions or self.roster.epoch or self.locks.ttls.records) and self.move == NO_MOVE

    @property
    def format(self) -> int:
        """The oldest format that can represent this state."""
        if self.locks.token_offset:
            return FORMAT_VERSION
        ttls = self.locks.ttls
        if any(lock.cache for lock in self.locks.records()) or any(map(ttls.is_revoked, ttls.records)):
            return PROTOCOL_4_FORMAT
        if self.transactions.needs_version_3 or self.locks.gate != NO_GATE:
            return PROTOCOL_3_FORMAT
        return PLAIN_FORMAT if self.is_plain else PROTOCOL_2_FORMAT

    def digest(self) -> int:
        """Return the 64-bit state hash."""
        row: _Row = (
            self.index,
            self.time,
            self.limits.row(),
            self.limits_index,
            self.store.revision,
            self.sessions.digest(),
            self.store.digest(),
            self.locks.epoch,
            self.locks.digest(),
        )
        if self.locks.gate != NO_GATE:
            row += (self.locks.gate,)
        if self.locks.token_offset:
            row += (self.locks.token_offset,)
        move = () if self.move == NO_MOVE else self.move
        return state_digest(row if self.is_plain else (*row, self.transactions.digest(), self.roster, *move))


class StateCapture:
    """The state captured at one log index. Later commands do not affect the capture, so another thread can encode
    it."""

    def __init__(self, state: MachineState) -> None:
        self.index = state.index
        self.time = state.time
        self.state_hash = state.digest()
        self._format = state.format
        self._records = state.store.freeze()
        live = state.sessions.live
        self._sessions = [(session.row(), session.replies.copy()) for _, session in sorted(live.items())]
        self._ended = list(state.sessions.ended.items())
        self._locks = state.locks.copy()
        self._more = list(_transaction_rows(state.transactions))
        if state.roster.epoch:
            self._more.append(("roster", *state.roster))
        self._more += [("ttl", *id, *ttl) for id, ttl in sorted(state.locks.ttls.records.items())]
        if state.move != NO_MOVE:
            self._more.append(("move", *state.move))
        if state.locks.gate != NO_GATE:
            self._more.append(("gate", *state.locks.gate))
        self._more += sorted(("cache", lock.name, *lock.cache) for lock in state.locks.records() if lock.cache)
        if state.locks.token_offset:
            self._more.append(("token offset", state.locks.token_offset))
        counts = (
            len(self._sessions),
            sum(len(replies) for _, replies in self._sessions),
            len(self._ended),
            len(self._records),
            len(self._locks.locks),
            len(self._locks.delays),
            len(self._locks.holds),
            sum(map(len, self._locks.queues)),
        )
        self._header = (
            self.index,
            self.time,
            state.limits.row(),
            state.limits_index,
            self._records.revision,
            state.locks.epoch,
            self.state_hash,
            *counts,
        )

    def chunks(self, yield_gil: Callable[[], None] = nothing) -> Iterator[bytes]:
        """Yield the snapshot's bytes, in pieces of about CHUNK_BYTES. May be called more than once.

        `yield_gil` is called every STRIDE rows to yield the GIL."""
        yield MAGIC + bytes([self._format])
        packer = msgpack.Packer()
        packed: list[bytes] = []
        size = 0
        for number, row in enumerate(self._all_rows(), 1):
            if number % STRIDE == 0:
                yield_gil()
            packed.append(packer.pack(row))
            size += len(packed[-1])
            if size >= CHUNK_BYTES:
                yield _frame(packer.pack_array_header(len(packed)), packed)
                packed, size = [], 0
        if packed:
            yield _frame(packer.pack_array_header(len(packed)), packed)

    def _all_rows(self) -> Iterator[_Row]:
        yield self._header
        for row, _ in self._sessions:
            yield row
        for row, replies in self._sessions:
            for sequence, reply in sorted(replies.items()):
                yield row[0], sequence, reply
        yield from self._ended
        for key in self._records:
            packed = self._records.get(key)
            assert packed is not None, f"{key!r} is in the index but not in the table"
            yield key, *unpack(packed)[:6]
        yield from self._locks.rows()
        yield from self._more


def _transaction_rows(table: TransactionTable) -> Iterator[_Row]:
    for opened, closed in sorted(table.closed.items()):
        yield "closed", opened, *closed
    for _, record in sorted(table.records.items()):
        yield "decision", *record[:-1], len(record.operations)
        yield from record.operations
    if table.id_prefix:
        yield "id prefix", table.id_prefix
    if kept := table.outcomes:
        yield "evicted", kept.untracked, kept.horizon
        yield from (("commits", *block) for block in kept.blocks.values())
        yield from (("floor", *floor) for floor in (*sorted(kept.live_floors.items()), *kept.ended_floors.items()))


def read_state(chunks: Iterable[bytes], yield_gil: Callable[[], None] = nothing) -> MachineState:
    """Decode a snapshot that `StateCapture.chunks` produced. The chunks may have any length. Raises DamagedState if the
    snapshot is invalid.

    This is slow for a large state, but touches no shared data and can run on any thread. See `StateCapture.chunks` for
    `yield_gil`.
    """
    source = _ChunkReader(chunks)
    head = source.take(len(MAGIC) + 1)
    if head[:-1] != MAGIC:
        raise DamagedState("the state has the wrong magic number")
    if head[-1] not in _READERS:
        readable = ", ".join(map(str, sorted(_READERS)))
        raise DamagedState(f"unsupported format version {head[-1]}; this release reads {readable}")
    return _READERS[head[-1]](source, yield_gil)


def _read(source: _ChunkReader, yield_gil: Callable[[], None], *, format: int) -> MachineState:
    rows = _rows_of(source, yield_gil)
    header = next(rows, None)
    _check(type(header) is tuple and len(header) == 15, "header")
    assert header is not None
    index, time, limits_row, limits_index, revision, epoch, state_hash, *counts = header
    _check(is_number(index, 0) and is_number(time, 0, TIME_MAX), "index or time")
    _check(is_number(limits_index, 0, index) and is_number(revision, 0, index), "index or revision")
    _check(is_number(epoch, 0, commands.EPOCH_MAX), "epoch")
    _check(is_number(state_hash, 0, commands.UNSIGNED_MAX) and all(is_number(n, 0) for n in counts), "header")
    try:
        current_limits = limits.read_limits(limits_row)
    except ValueError as error:
        raise DamagedState(f"invalid limits: {error}") from error
    sessions = _read_sessions(rows, index, *counts[:3])
    store = ConfigStore(revision, _read_records(rows, revision, sessions.live, counts[3]))
    locks = _read_locks(rows, index, time, epoch, sessions.live, counts[4:])
    state = MachineState(index, time, current_limits, limits_index, sessions, store, locks)
    for row in rows:
        if format == PLAIN_FORMAT:
            raise DamagedState("there is extra data after the end of the state")
        _check(type(row) is tuple and len(row) > 0 and type(row[0]) is str and row[0] in _KINDS, "row type")
        _KINDS[row[0]](state, row[1:], rows)
    _check(all(one.delays or one.holders or one.queue or one.pins for one in locks.records()), "lock (unused)")
    holds = (hold for lock in locks.records() for hold in lock.holders.values())
    _check(all(hold.token <= locks.token_base + index for hold in holds), "token")
    if state.digest() != state_hash:
        raise DamagedState(f"the contents hash to {state.digest():#x}, but the header specifies {state_hash:#x}")
    _check(format == state.format, "format version")
    return state


#: The reader for each supported format version. It reads everything after the version byte.
_READERS: dict[int, Callable[[_ChunkReader, Callable[[], None]], MachineState]] = {
    format: partial(_read, format=format) for format in range(PLAIN_FORMAT, FORMAT_VERSION + 1)
}


def _frame(array_header: bytes, packed: list[bytes]) -> bytes:
    body = array_header + b"".join(packed)
    return _LENGTH.pack(len(body)) + body


class _ChunkReader:
    """Reads a requested number of bytes at a time from an iterable of chunks."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = iter(chunks)
        self._buffer = bytearray()

    def take(self, size: int) -> bytes:
        while len(self._buffer) < size:
            chunk = next(self._chunks, None)
            if chunk is None:
                raise DamagedState("the state is truncated")
            self._buffer += chunk
        return self._buffer.take_bytes(size)

    def at_end(self) -> bool:
        while not self._buffer:
            chunk = next(self._chunks, None)
            if chunk is None:
                return True
            self._buffer += chunk
        return False


def _rows_of(source: _ChunkReader, yield_gil: Callable[[], None]) -> Iterator[Any]:
    """Yield each row of each frame."""
    while not source.at_end():
        (length,) = _LENGTH.unpack(source.take(_LENGTH.size))
        if length > _FRAME_BYTES_MAX:
            raise DamagedState(f"a frame is too long: {length} bytes")
        frame = source.take(length)
        try:
            rows = msgpack.unpackb(frame, use_list=False)
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            raise DamagedState(f"a frame is not valid msgpack: {error}") from error
        _check(type(rows) is tuple and len(rows) > 0, "frame")
        for start in range(0, len(rows), STRIDE):
            if start:
                yield_gil()
            yield from rows[start : start + STRIDE]


def _check(condition: bool, what: str) -> None:
    if not condition:
        raise DamagedState(f"invalid {what}")


def _take(rows: Iterator[Any], count: int, length: int, what: str) -> Iterator[_Row]:
    """Yield the next `count` rows, each a tuple of `length` fields."""
    for _ in range(count):
        row = next(rows, None)
        if type(row) is not tuple or len(row) != length:
            raise DamagedState(f"invalid or missing {what}")
        yield row


def _read_sessions(rows: Iterator[Any], index: int, live: int, replies: int, ended: int) -> SessionTable:
    table = SessionTable()
    previous = 0
    for row in _take(rows, live, 6, "session"):
        id, owner, instance, ttl, opened, low_water = row
        _check(is_number(id, previous + 1, commands.UNSIGNED_MAX), "session id")
        _check(commands.is_text(owner, commands.OWNER_BYTES_MAX) and owner not in table.owners, "session owner")
        _check(is_number(instance, 0, commands.UNSIGNED_MAX) and is_number(ttl, 1), "session")
        _check(is_number(opened, 1, index) and is_number(low_water, 0), "session")
        table.add(SessionRecord(id, owner, instance, ttl, opened, low_water))
        previous = id
    place = (0, 0)
    for id, sequence, reply in _take(rows, replies, 3, "reply"):
        _check(is_number(id, 1, commands.UNSIGNED_MAX) and id in table.live and is_number(sequence, 1), "reply")
        session = table.live[id]
        _check(place < (id, sequence) and session.low_water < sequence, "order of replies")
        _check(is_reply(reply) and len(session.replies) < commands.WINDOW, "reply")
        session.remember(sequence, reply)
        place = (id, sequence)
    _check(ended <= ENDED_MAX, "ended-session count")
    previous = 0
    for id, end in _take(rows, ended, 2, "ended session"):
        _check(
            is_number(id, 1, commands.UNSIGNED_MAX) and id not in table.live and id not in table.ended, "ended session"
        )
        _check(is_number(end, previous + 1, index), "ended session")
        table.remember_ended(id, end)
        previous = end
    return table


def _read_records(
    rows: Iterator[Any], newest: int, sessions: dict[int, SessionRecord], count: int
) -> Iterator[tuple[str, Row]]:
    """Yield each key and its row. All numeric fields of a row are validated in a single check, because this loop
    dominates startup time."""
    previous = ""
    for key, value, revision, created, version, session, expires_at in _take(rows, count, 7, "record"):
        _check(
            commands.is_text(key, commands.KEY_BYTES_MAX) and previous < key and type(value) is bytes, "key or value"
        )
        numbers = type(revision) is type(created) is type(version) is type(session) is type(expires_at) is int
        _check(
            numbers
            and 1 <= created <= revision <= newest
            and 1 <= version <= revision
            and 0 <= expires_at <= TIME_MAX
            and 0 <= session <= commands.UNSIGNED_MAX,
            "numeric record field",
        )
        if session:
            _check(session in sessions, "record session")
            sessions[session].keys.add(key)
        digest = record_digest(key.encode(), value, revision, created, version, session, expires_at)
        yield key, (value, revision, created, version, session, expires_at, digest)
        previous = key


@dataclass(slots=True, eq=False, repr=False)
class _PartialLock:
    """A lock whose rows are still being read."""

    permits: int
    delays: dict[int, Delay]
    holders: list[HoldRecord]
    queue: list[Waiting]


def _read_locks(
    rows: Iterator[Any], index: int, time: int, epoch: int, sessions: dict[int, SessionRecord], counts: list[int]
) -> LockTable:
    locks: dict[str, _PartialLock] = {}
    previous = ""
    for name, permits in _take(rows, counts[0], 2, "lock"):
        _check(commands.is_text(name, commands.LOCK_NAME_BYTES_MAX) and previous < name, "lock name")
        _check(is_number(permits, 1, commands.PERMITS_MAX), "number of permits")
        locks[name] = _PartialLock(permits, {}, [], [])
        previous = name
    _read_delays(rows, counts[1], locks, time)
    _read_holds(rows, counts[2], locks, sessions, (index, time))
    _read_waiting(rows, counts[3], locks, sessions, (index, time))
    table = LockTable(epoch)
    for name, lock in locks.items():
        table.restore(name, lock.permits, lock.delays, lock.holders, lock.queue)
    return table


def _read_delays(rows: Iterator[Any], count: int, locks: dict[str, _PartialLock], time: int) -> None:
    place = ("", 0)
    for name, slot, not_before, not_before_shared, owner in _take(rows, count, 5, "delay"):
        lock = _find_lock(locks, name, place[0])
        _check(is_number(slot, 0, lock.permits - 1), "lock-delay slot")
        _check(place < (name, slot), "order of delays")
        _check(is_number(not_before, 1, TIME_MAX) and is_number(not_before_shared, 0, not_before), "delay")
        _check(not_before_shared == not_before or not_before_shared <= time, "delay")
        _check(owner == "" or commands.is_text(owner, commands.OWNER_BYTES_MAX), "lock-delay owner")
        lock.delays[slot] = (not_before, not_before_shared, owner)
        place = (name, slot)


def _find_lock(locks: dict[str, _PartialLock], name: object, previous: str) -> _PartialLock:
    """Return the lock that a row refers to. The lock's name must not sort before `previous`, the name in the previous
    row."""
    _check(type(name) is str and name in locks and previous <= name, "lock reference")
    assert isinstance(name, str)
    return locks[name]


def _read_request(session: object, request: object, name: str, sessions: dict[int, SessionRecord]) -> SessionRecord:
    """Validate a lock request from a snapshot, add it to its session's requests, and return the session."""
    _check(is_number(session, 1, commands.UNSIGNED_MAX) and session in sessions, "lock request session")
    assert isinstance(session, int)
    found = sessions[session]
    _check(is_number(request, 1) and request not in found.requests, "lock request number")
    assert isinstance(request, int)
    # Otherwise the command that asked for the lock could be applied once more.
    _check(request <= found.low_water or request in found.replies, "lock request (unanswered)")
    found.requests[request] = name
    return found


def _read_holds(
    rows: Iterator[Any],
    count: int,
    locks: dict[str, _PartialLock],
    sessions: dict[int, SessionRecord],
    now: tuple[int, int],
) -> None:
    index, time = now
    taken: dict[tuple[str, int], HoldRecord] = {}
    previous = ""
    for row in _take(rows, count, 10, "hold"):
        name, id, request, shared, slot, token, delay, value, granted_at, granted = row
        lock = _find_lock(locks, name, previous)
        session = _read_request(id, request, name, sessions)
        _check(type(shared) is bool and (not shared or lock.permits == 1), "lock mode")
        _check(is_number(slot, 0, lock.permits - 1), "lock slot")
        _check(is_number(token, 1 << EPOCH_SHIFT), "token")
        _check(is_number(delay, 0, commands.LOCK_DELAY_MAX) and commands.is_lock_value(value), "hold")
        _check(is_number(granted_at, 0, time) and is_number(granted, 1, index), "lock grant")
        hold = HoldRecord(name, id, request, session.owner, shared, slot, token, delay, value, granted_at, granted)
        other = taken.setdefault((name, slot), hold)
        _check(other is hold or (shared and other.shared and token == other.token), "slot (already taken)")
        lock.holders.append(hold)
        previous = name


def _read_waiting(
    rows: Iterator[Any],
    count: int,
    locks: dict[str, _PartialLock],
    sessions: dict[int, SessionRecord],
    now: tuple[int, int],
) -> None:
    index, time = now
    previous = ""
    for row in _take(rows, count, 9, "waiting request"):
        name, id, request, shared, priority, delay, value, requested_at, requested = row
        lock = _find_lock(locks, name, previous)
        session = _read_request(id, request, name, sessions)
        _check(type(shared) is bool and (not shared or lock.permits == 1), "lock request mode")
        _check(is_number(priority, -commands.PRIORITY_MAX, commands.PRIORITY_MAX), "lock request priority")
        _check(is_number(delay, 0, commands.LOCK_DELAY_MAX) and commands.is_lock_value(value), "waiting request")
        _check(is_number(requested_at, 0, time) and is_number(requested, 1, index), "lock request age")
        lock.queue.append(
            Waiting(name, id, request, session.owner, shared, priority, delay, value, requested_at, requested)
        )
        previous = name


def _read_closed(state: MachineState, row: _Row, rows: Iterator[Any]) -> None:
    _check(len(row) == 3 and is_number(row[0], 1) and row[0] in state.sessions.by_opened, "transaction session")
    opened, ceiling, exceptions = row
    _check(is_number(ceiling, 0) and type(exceptions) is tuple, "closed transactions")
    _check(all(is_number(number, 1, ceiling) for number in exceptions), "open transactions")
    state.transactions.closed[opened] = ceiling, exceptions


def _read_decision(state: MachineState, row: _Row, rows: Iterator[Any]) -> None:
    _check(len(row) == len(Decision._fields) and is_number(row[-1], 0, commands.OPERATIONS_MAX), "decision")
    fields: _Row = (*row[:-1], tuple(next(rows, None) for _ in range(row[-1])))
    record = Decision(*fields)
    try:
        command_checks.check_branches(record.id, record.pending, record.marker)
        command_checks.check_changes(record.compares, record.operations)
    except commands.BadCommand as error:
        raise DamagedState(f"a transaction record is malformed: {error}") from error
    _check(record.id not in state.transactions.records and type(record.pins) is tuple, "decision")
    _check(record.state in (INTENT, COMMITTED, ABORTED, IN_DOUBT), "decision")
    _check(record.owner == "" or commands.is_text(record.owner, commands.OWNER_BYTES_MAX), "decision")
    _check(is_number(record.since, 0, state.time) and is_number(record.revision, 0, state.index), "decision age")
    for pin in record.pins:
        _check(type(pin) is tuple and tuple(map(type, pin)) == (str, int, bool), "pin")
        _check(0 <= pin[1] < state.locks.permits(pin[0]), "pinned slot")
    state.locks.pin(record.id, record.pins)
    state.transactions.put(record)


def _read_id_prefix(state: MachineState, row: _Row, rows: Iterator[Any]) -> None:
    _check(len(row) == 1 and is_number(row[0], 1, commands.UNSIGNED_MAX), "id prefix")
    state.transactions.id_prefix = row[0]


def _read_evicted(state: MachineState, row: _Row, rows: Iterator[Any]) -> None:
    _check(len(row) == 2 and is_number(row[0], 0) and is_number(row[1], 0, state.time), "evicted commits")
    state.transactions.outcomes.untracked, state.transactions.outcomes.horizon = row


def _read_commits(state: MachineState, row: _Row, rows: Iterator[Any]) -> None:
    _check(tuple(map(type, row)) == (str, int, int, bytes), "block of commits")
    block, kept = outcomes.CommitBlock(*row), state.transactions.outcomes
    _check(commands.fits(f"{block.stem}-1", commands.TRANSACTION_ID) and row[:2] not in kept.blocks, "block of commits")
    _check(is_number(block.first, 0) and is_number(block.time, 0, state.time), "block of commits")
    kept.put(block)


def _read_floor(state: MachineState, row: _Row, rows: Iterator[Any]) -> None:
    _check(len(row) == 2 and is_number(row[0], 1) and is_number(row[1], 0), "session floor")
    kept = state.transactions.outcomes
    (kept.live_floors if row[0] in state.sessions.by_opened else kept.ended_floors)[row[0]] = row[1]


def _read_roster(state: MachineState, row: _Row, rows: Iterator[Any]) -> None:
    try:
        state.roster = read_roster(row)
    except ValueError as error:
        raise DamagedState(str(error)) from error


def _read_ttl(state: MachineState, row: _Row, rows: Iterator[Any]) -> None:
    _check(len(row) == 5 and is_number(row[0], 1, commands.UNSIGNED_MAX), "TTL session")
    _check(all(is_number(number, 1) for number in row[1:4]) and is_number(row[4], 0, TIME_MAX), "ttl")
    id, ttl, locks = (row[0], row[1]), Ttl(*row[2:]), state.locks
    request = locks.hold(*id) if ttl.ends_at else locks.waiting(*id)
    _check(request is not None and id not in locks.ttls.records, "TTL request")
    locks.ttls.put(id, ttl)


def _read_move(state: MachineState, row: _Row, rows: Iterator[Any]) -> None:
    _check(len(row) == len(Move._fields), "move")
    try:
        command_checks.check_move(*row)
    except commands.BadCommand as error:
        raise DamagedState(f"the record of the migration to etcd is malformed: {error}") from error
    state.move = Move(*row)


def _read_gate(state: MachineState, row: _Row, rows: Iterator[Any]) -> None:
    _check(len(row) == len(Gate._fields) and all(is_number(number, 0) for number in row), "gate")
    state.locks.gate = Gate(*row)


def _read_token_offset(state: MachineState, row: _Row, rows: Iterator[Any]) -> None:
    _check(len(row) == 1 and is_number(row[0], 1, (1 << EPOCH_SHIFT) - 1), "token offset")
    _check(state.locks.epoch != 0 and not state.locks.token_offset, "token offset")
    state.locks.token_base += row[0]


def _read_cache(state: MachineState, row: _Row, rows: Iterator[Any]) -> None:
    _check(len(row) == 1 + len(CacheState._fields) and type(row[0]) is str, "lock cache")
    lock, cache = state.locks.record(row[0]), CacheState(*row[1:])
    _check(lock is not None and is_number(cache.recall_ends, 0, TIME_MAX), "cached lock")
    assert lock is not None
    queued = [(waiting.session, waiting.request) for waiting in lock.queue]
    for ids, known in ((cache.holds, list(lock.holders)), (cache.attempts, queued)):
        _check(type(ids) is tuple and all(id in known for id in ids) and len(set(ids)) == len(ids), "cached requests")
    state.locks.set_cache(lock, cache)


_KINDS: dict[str, Callable[[MachineState, _Row, Iterator[Any]], None]] = {
    "closed": _read_closed,
    "decision": _read_decision,
    "id prefix": _read_id_prefix,
    "evicted": _read_evicted,
    "commits": _read_commits,
    "floor": _read_floor,
    "roster": _read_roster,
    "ttl": _read_ttl,
    "move": _read_move,
    "gate": _read_gate,
    "cache": _read_cache,
    "token offset": _read_token_offset,
}
