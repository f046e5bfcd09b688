"""The config map's keys and records.

Only the thread that applies commands writes. Any thread can read without taking a lock or blocking the writer. A change
to several keys becomes visible atomically through all read methods, and a reader never goes back to an older revision.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from operator import itemgetter
from struct import Struct
from typing import Final

from coord._consensus.machine import fields
from coord._consensus.machine.digests import MASK, record_digest
from coord._consensus.machine.expiry import Expiry
from coord._consensus.machine.job_usage import JOB_KEYS, JobUsage
from coord._consensus.machine.key_index import Blocks, KeyIndex, pieces
from coord._consensus.machine.limits import RECORD_OVERHEAD_BYTES, Limits
from coord._consensus.machine.records import KeyRecord, Row, Write

#: Each row is stored as one `bytes` object: the fixed fields, then the value. The garbage collector does not traverse a
#: dict of `bytes`. With a million keys stored as tuples, each full collection would pause the process for 80 ms, and
#: each key would use 50% more memory.
_FIXED = Struct("<6Q")
_VALUE = _FIXED.size
_fix, _unfix = _FIXED.pack, _FIXED.unpack_from

#: (revision, writes in progress, rows, index, last completed change). During a change, the rows may already contain
#: some of the writes while the revision is still the old one, so readers must undo those writes.
type _Version = tuple[int, Sequence[Write], dict[str, bytes], KeyIndex, _Undo]
_REVISION: Final = 0
_WRITES: Final = 1
_ROWS: Final = 2
_INDEX: Final = 3
_UNDO: Final = 4

#: How many keys a long operation processes before it yields the GIL.
STRIDE = 256


def pack(row: Row) -> bytes:
    """Encode `row` in the store's packed format."""
    return _fix(*row[1:]) + row[fields.ROW_VALUE]


def unpack(packed: bytes) -> Row:
    """Decode a row that `pack` encoded."""
    revision, created, version, session, expires_at, digest = _unfix(packed)
    return packed[_VALUE:], revision, created, version, session, expires_at, digest


def revision_in(packed: bytes) -> int:
    """Return the revision of a packed row."""
    revision: int = _unfix(packed)[0]
    return revision


def differs(packed: bytes, other: bytes | None) -> bool:
    """Return whether two packed rows differ in a way that watches must report. TTL renewals are not reported."""
    return packed != other and (other is None or unpack(packed)[:5] != unpack(other)[:5])


def key_bytes(key: str) -> int:
    """Return the length of `key` in UTF-8 bytes."""
    return len(key) if key.isascii() else len(key.encode())


class _Undo:
    """A node in the linked list of changes.

    The store refers only to the newest node, so older nodes are normally freed immediately. A `Frozen` view keeps a
    reference to an older node in order to find all later changes.
    """

    __slots__ = ("next", "writes")

    writes: Sequence[Write]
    next: _Undo | None


def _undo_of(writes: Sequence[Write]) -> _Undo:
    # An __init__ method would take twice as long, and this runs for every write.
    undo = _Undo()
    undo.writes = writes
    undo.next = None
    return undo


class ChangeCursor:
    """A position in a store's changes. Unlike a watch, it also finds TTL renewals. Only the writer may use it."""

    __slots__ = ("_rows", "_seen")

    def __init__(self, version: _Version) -> None:
        self._rows = version[_ROWS]
        self._seen = version[_UNDO]

    def advance(self, store: ConfigStore) -> list[str] | None:
        """Return the keys that have changed since the last call, or None if a snapshot has replaced the contents."""
        if self._rows is not store._rows:
            return None
        keys = []
        while (undo := self._seen.next) is not None:
            self._seen = undo
            for write in undo.writes:
                keys.append(write[0])
        return keys


class Frozen:
    """A point-in-time view of the store.

    The view does not copy the rows. If a key has changed, the view looks up its old value in the list of changes. One
    thread may read the view while the writer continues.
    """

    __slots__ = ("_before", "_blocks", "_count", "_rows", "_seen", "revision")

    def __init__(self, version: _Version) -> None:
        """Create a view of `version`. Call `ConfigStore.freeze` instead of this constructor, because it also checks
        that the store did not change while the view was being created."""
        self.revision, writes, self._rows, index, self._seen = version
        self._blocks, self._count = index.blocks(), len(self._rows)
        #: The old row of each key that has changed since the view was created, or None if the key did not exist.
        self._before: dict[str, Row | None] = {}
        if writes:
            # The writer is in the middle of a change, so the index may already have gained or lost keys.
            self._blocks = _without(writes, self._blocks)
            self._count = sum(map(len, self._blocks))

    def __len__(self) -> int:
        return self._count

    def get(self, key: str) -> bytes | None:
        """Return the packed row that `key` had when the view was created, or None."""
        # In this order, because the writer announces a change before it touches the rows.
        packed = self._rows.get(key)
        if self._seen.next is not None:
            self._catch_up()
        if self._before and key in self._before:
            before = self._before[key]
            return None if before is None else pack(before)
        return packed

    def pieces(self, prefix: str = "") -> Iterator[list[tuple[str, bytes]]]:
        """Yield the keys with `prefix` and their packed rows, in sorted batches."""
        rows = self._rows
        for keys in pieces(self._blocks, prefix):
            held = [(key, rows.get(key)) for key in keys]
            if self._seen.next is not None:
                self._catch_up()
            before = self._before
            if before:
                held = [(key, _pack(before[key]) if key in before else packed) for key, packed in held]
            yield [(key, packed) for key, packed in held if packed is not None]

    def keys(self, prefix: str = "") -> list[str]:
        """Return the sorted keys with `prefix`."""
        found: list[str] = []
        for piece in pieces(self._blocks, prefix):
            found += piece
        return found

    def is_of(self, store: ConfigStore) -> bool:
        """Return whether this view was created from `store`. The result is False if a snapshot has replaced the store's
        contents since then."""
        return self._rows is store._rows

    def __iter__(self) -> Iterator[str]:
        """Yield all keys that existed when the view was created, in order."""
        for block in self._blocks:
            yield from block

    def changed(self) -> list[str]:
        """Return the sorted keys that have changed since the view was created."""
        self._catch_up()
        return sorted(self._before)

    def dismantle(self, yield_gil: Callable[[], None]) -> None:
        """Free the rows in small batches, because freeing a million rows at once would block all threads.

        The rows must no longer be in use by the store or by another `Frozen` view.
        """
        rows = self._rows
        while rows:
            for _ in range(min(STRIDE, len(rows))):
                rows.popitem()
            yield_gil()

    def _catch_up(self) -> None:
        undo = self._seen
        while undo.next is not None:
            undo = undo.next
            for key, before, _ in undo.writes:
                self._before.setdefault(key, before)
        self._seen = undo


def _pack(row: Row | None) -> bytes | None:
    return None if row is None else pack(row)


def _without(writes: Sequence[Write], blocks: Blocks) -> Blocks:
    """Undo `writes` in the index blocks, and return the resulting blocks.

    It does not matter how many of the writes have already been applied to `blocks`.
    """
    index = KeyIndex.of(blocks)
    for key, before, _ in writes:
        there = index.first(key) == key
        if before is None and there:
            index.discard(key)
        elif before is not None and not there:
            index.add(key)
    return index.blocks()


class ConfigStore:
    """A sorted map from keys to records.

    `_version` is replaced by a new tuple before and after every change. A reader that sees the same tuple before and
    after its read has read a consistent version, and undoes the writes that the tuple lists as in progress. This is a
    sequence lock in which the counter also records what to undo, so readers never wait for a change to finish.
    """

    __slots__ = ("_digest", "_expiry", "_index", "_rows", "_version", "compared", "jobs", "state_bytes")

    def __init__(self, revision: int = 0, records: Iterable[tuple[str, Row]] | Mapping[str, Row] = ()) -> None:
        """Initialize the store at `revision` with `records`, which is a mapping or an iterable of pairs in key
        order."""
        self._rows: dict[str, bytes] = {}
        self._expiry: Expiry[str] = Expiry()
        self._digest = 0
        #: Bytes that count towards the limit `state_bytes`.
        self.state_bytes = 0
        #: If True, `differences` returns nothing: either the caller notifies watches itself, or none exist yet.
        self.compared = False
        rows, digest, size = self._rows, 0, 0
        for key, row in sorted(records.items()) if isinstance(records, Mapping) else records:
            rows[key] = pack(row)
            digest += row[fields.ROW_DIGEST]
            size += key_bytes(key) + len(row[fields.ROW_VALUE]) + RECORD_OVERHEAD_BYTES
            if row[fields.ROW_EXPIRES_AT]:
                self._expiry.set(key, row[fields.ROW_EXPIRES_AT])
        self._digest, self.state_bytes = digest & MASK, size
        self._index = KeyIndex(rows, ordered=True)
        #: The part of the keys and of `state_bytes` that belongs to jobs.
        self.jobs = JobUsage((key, None, self.row(key)) for prefix in JOB_KEYS for key in self._index.keys(prefix))
        self._version: _Version = (revision, (), rows, self._index, _undo_of(()))

    # -- any thread

    @property
    def revision(self) -> int:
        """The log index of the last entry that changed a key, or 0 if no key has changed yet."""
        return self._version[_REVISION]

    def __len__(self) -> int:
        while True:
            version = self._version
            count = len(version[_ROWS])
            if self._version is version:
                return count if not version[_WRITES] else len(self.freeze())

    def get(self, key: str) -> KeyRecord | None:
        """Return the record of `key`, or None."""
        while True:
            version = self._version
            packed = version[_ROWS].get(key)
            if self._version is version:
                break
        for name, before, _ in version[_WRITES]:
            if name == key:
                return None if before is None else tuple.__new__(KeyRecord, before)
        return None if packed is None else tuple.__new__(KeyRecord, unpack(packed))

    def value(self, key: str) -> bytes | None:
        """Return the encoded value of `key`, or None. This is the fast path for plain reads."""
        # A bare lookup could see one key of a change and then, in the same thread, another key as it was before.
        while True:
            version = self._version
            packed = version[_ROWS].get(key)
            if self._version is version:
                break
        for name, before, _ in version[_WRITES]:
            if name == key:
                return None if before is None else before[fields.ROW_VALUE]
        return None if packed is None else packed[_VALUE:]

    def freeze(self) -> Frozen:
        """Return a point-in-time view. This takes a few microseconds per thousand keys and does not slow the writer."""
        while True:
            version = self._version
            frozen = Frozen(version)
            if self._version is version:
                return frozen

    def view(self) -> tuple[int, dict[str, Row]]:
        """Return the revision and a new dict of all rows at that revision."""
        frozen = self.freeze()
        return frozen.revision, {key: unpack(packed) for piece in frozen.pieces() for key, packed in piece}

    def range(self, prefix: str = "") -> tuple[int, list[tuple[str, KeyRecord]]]:
        """Return the current revision and a sorted list of (key, record) pairs for the keys that start with `prefix`.

        All records are read at that revision.
        """
        frozen, new = self.freeze(), tuple.__new__
        return frozen.revision, [
            (key, new(KeyRecord, unpack(packed))) for piece in frozen.pieces(prefix) for key, packed in piece
        ]

    def values(self, prefix: str = "") -> Iterator[list[tuple[str, bytes]]]:
        """Yield the keys with `prefix` and their encoded values in sorted batches, all at one revision."""
        for piece in self.freeze().pieces(prefix):
            yield [(key, packed[_VALUE:]) for key, packed in piece]

    def keys(self, prefix: str = "") -> list[str]:
        """Return the sorted keys with `prefix`, all at one revision."""
        return self.freeze().keys(prefix)

    def count_except(self, prefix: str) -> int:
        """Return the number of keys that do not start with `prefix`."""
        frozen = self.freeze()
        return len(frozen) - len(frozen.keys(prefix))

    def key_blocks(self, prefix: str) -> Iterator[tuple[str, ...]]:
        """Yield the keys that start with `prefix` in order, one index block at a time.

        A block that lies entirely within the prefix stays the same object until one of its keys is created or deleted.
        The result may reflect part of a change that is in progress.
        """
        return pieces(self._version[_INDEX].blocks(), prefix)

    def packed_rows(self, keys: Iterable[str]) -> list[bytes | None]:
        """Return the packed row of each key (None for a missing key), for cheap comparisons. The result may reflect
        part of a change that is in progress."""
        return list(map(self._version[_ROWS].get, keys))

    # -- the apply thread

    def row(self, key: str) -> Row | None:
        """Return the row of `key`, or None."""
        packed = self._rows.get(key)
        return None if packed is None else unpack(packed)

    def cursor(self) -> ChangeCursor:
        return ChangeCursor(self._version)

    def first_with(self, prefix: str) -> str | None:
        """Return the first key that starts with `prefix`, or None."""
        return self._index.first(prefix)

    def sizes_after(self, writes: Sequence[Write]) -> tuple[int, int]:
        """Return what `state_bytes` and the number of keys would be after `writes`."""
        size, keys = self.state_bytes, len(self._rows)
        for key, before, after in writes:
            if before is None:
                size += key_bytes(key) + RECORD_OVERHEAD_BYTES
                keys += 1
            else:
                size -= len(before[fields.ROW_VALUE])
            if after is None:
                size -= key_bytes(key) + RECORD_OVERHEAD_BYTES
                keys -= 1
            else:
                size += len(after[fields.ROW_VALUE])
        return size, keys

    def commit(self, revision: int, writes: Sequence[Write], size: int) -> None:
        """Apply the non-empty `writes` atomically. `size` is the byte count that `sizes_after` returned."""
        rows, index, newest = self._rows, self._index, self._version[_UNDO]
        self._version = (self._version[_REVISION], writes, rows, index, newest)
        newest.next = undo = _undo_of(writes)
        for key, before, after in writes:
            if after is None:
                assert before is not None, "deleting a missing key must not produce a write"
                del rows[key]
                index.discard(key)
                self._digest -= before[fields.ROW_DIGEST]
                if before[fields.ROW_EXPIRES_AT]:
                    self._expiry.set(key, 0)
                continue
            rows[key] = pack(after)
            self._digest += after[fields.ROW_DIGEST]
            if before is None:
                index.add(key)
                if after[fields.ROW_EXPIRES_AT]:
                    self._expiry.set(key, after[fields.ROW_EXPIRES_AT])
            else:
                self._digest -= before[fields.ROW_DIGEST]
                if before[fields.ROW_EXPIRES_AT] != after[fields.ROW_EXPIRES_AT]:
                    self._expiry.set(key, after[fields.ROW_EXPIRES_AT])
        self.state_bytes = size
        self.jobs.count(writes)
        self._version = (revision, (), rows, index, undo)

    def renew(self, key: str, row: Row, expires_at: int) -> None:
        """Set a new expiry time for `key`, whose current row is `row`. The revision does not change."""
        after = (*row[:5], expires_at, record_digest(key.encode(), *row[:5], expires_at))
        self.commit(self.revision, [(key, row, after)], self.state_bytes)

    def put_plain(self, revision: int, key: str, value: bytes, limits: Limits) -> Sequence[Write] | None:
        """Write a key on the fast path and return the writes. This combines `make_row`, `sizes_after` and `commit`.

        The key must be ASCII and must not belong to a job. It gets no owner or TTL. Returns None without changing
        anything if the key currently has an owner or TTL, or if the write might exceed a limit.
        """
        rows, index, length, old = self._rows, self._index, len(value), 0
        size, keys = self.state_bytes + length, len(rows)
        packed = rows.get(key)
        if packed is None:
            before, created, version = None, revision, 1
            size += len(key) + RECORD_OVERHEAD_BYTES
            keys += 1
        else:
            last, created, version, owner, expires_at, old = _unfix(packed)
            if owner or expires_at:
                return None
            before = (packed[_VALUE:], last, created, version, 0, 0, old)
            version += 1
            size -= len(packed) - _VALUE
        if length > limits.value_bytes or size > limits.state_bytes or keys > limits.keys:
            return None
        digest = record_digest(key.encode(), value, revision, created, version, 0, 0)
        writes = ((key, before, (value, revision, created, version, 0, 0, digest)),)
        newest = self._version[_UNDO]
        self._version = (self._version[_REVISION], writes, rows, index, newest)
        undo = _Undo()
        undo.writes, undo.next = writes, None
        newest.next = undo
        rows[key] = _fix(revision, created, version, 0, 0, digest) + value
        if before is None:
            index.add(key)
        self._digest += digest - old
        self.state_bytes = size
        self._version = (revision, (), rows, index, undo)
        return writes

    def become(self, other: ConfigStore) -> None:
        """Atomically replace this store's contents with those of `other`, which must not be used afterwards."""
        self._rows, self._index, self._expiry = other._rows, other._index, other._expiry
        self._digest, self.state_bytes, self.jobs = other._digest, other.state_bytes, other.jobs
        self._version = other._version

    def differences(self, newer: ConfigStore) -> list[tuple[int, list[Write]]]:
        """Return the writes that turn this store into `newer`, grouped by revision. The result is empty if
        `newer.compared` is set.

        A put keeps its own revision. A delete gets the newest revision, because its own is not recorded. So does a put
        whose revision local watches have already passed (after this member diverged), because watches never go back.
        """
        if newer.compared:
            return []
        last = max(self.revision, newer.revision)
        found: dict[int, list[Write]] = {}
        for key, packed in newer._rows.items():
            held = self._rows.get(key)
            if differs(packed, held):
                before, after = None if held is None else unpack(held), unpack(packed)
                found.setdefault(
                    after[fields.ROW_REVISION] if after[fields.ROW_REVISION] > self.revision else last, []
                ).append((key, before, after))
        for key, packed in self._rows.items():
            if key not in newer._rows:
                found.setdefault(last, []).append((key, unpack(packed), None))
        return [(revision, sorted(found[revision], key=itemgetter(0))) for revision in sorted(found)]

    def digest(self) -> int:
        """Return the digest of all records."""
        self._digest &= MASK
        return self._digest

    def next_due(self) -> int | None:
        """Return the earliest cluster time at which a key expires, or None."""
        return self._expiry.next()

    def take_due(self, now: int, most: int) -> list[str]:
        """Return up to `most` keys that have expired by `now`. The caller must delete them immediately."""
        return self._expiry.take_due(now, most)

    def first_except(self, prefix: str, count: int) -> list[tuple[str, Row]]:
        """Return the first `count` keys that do not start with `prefix` and their rows, in order."""
        blocks = (one for one in self._index.blocks() if not (one[0].startswith(prefix) and one[-1].startswith(prefix)))
        rows = ((key, self.row(key)) for block in blocks for key in block if not key.startswith(prefix))
        return list(islice(((key, row) for key, row in rows if row is not None), count))

    def after(self, key: str, prefix: str, least: int) -> tuple[list[str], int]:
        """Return a page of keys that start with `prefix`, and the number of remaining keys. The page begins after
        `key`.

        `least` is the minimum page size. Only the last page can be smaller.
        """
        return self._index.after(key, prefix, least)
