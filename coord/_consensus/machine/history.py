"""Lets watches catch up on missed changes. The changes come from a history of recent writes, or from comparing a
snapshot with the current state.

The history is not part of the replicated state. It is not included in snapshots or the state hash, and no reply depends
on it. A member that installed a snapshot has less history than a member that applied every entry.
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from heapq import merge
from itertools import batched, chain, count, islice

from coord._consensus.machine import fields
from coord._consensus.machine.config_store import STRIDE, ConfigStore, Frozen, differs, pack, revision_in, unpack
from coord._consensus.machine.records import CHANGE_OVERHEAD_BYTES, DELETE, PUT, KeyChange, KeyRecord, Write

#: Defaults: how many changed revisions are kept, and how many bytes of memory they may take.
REVISIONS_MAX = 10_000
BYTES_MAX = 16 << 20


class ChangeHistory:
    """An ordered record of the changes in each revision after `compacted`.

    It contains exactly the changes above `compacted`, including deletes, so a watch that has seen every revision up to
    `compacted` can resume without a gap.
    """

    __slots__ = ("_bytes", "_bytes_max", "_dropped_bytes", "_entries", "_revisions_max", "compacted")

    def __init__(self, revisions_max: int = REVISIONS_MAX, bytes_max: int = BYTES_MAX, compacted: int = 0) -> None:
        self.compacted = compacted
        self._revisions_max = revisions_max
        self._bytes_max = bytes_max
        self._entries: deque[tuple[int, Sequence[Write], int]] = deque()
        self._bytes = self._dropped_bytes = 0

    def append(self, revision: int, writes: Sequence[Write]) -> None:
        """Record the writes of `revision`, and evict the oldest entries if the history is over its limits."""
        size = CHANGE_OVERHEAD_BYTES * len(writes)
        for key, before, after in writes:
            size += len(key)
            if before is not None:
                size += len(before[fields.ROW_VALUE])
            if after is not None:
                size += len(after[fields.ROW_VALUE])
        self.add(revision, writes, size)

    def add(self, revision: int, writes: Sequence[Write], size: int) -> None:
        """Record the writes of `revision` like `append`, but with a precomputed size."""
        entries = self._entries
        entries.append((revision, writes, size))
        self._bytes += size
        while len(entries) > self._revisions_max or self._bytes > self._bytes_max:
            self.compacted, _, dropped = entries.popleft()
            self._bytes -= dropped
            self._dropped_bytes += dropped

    def turnover(self, revision: int) -> float:
        """Return the history's turnover, which grows with every write.

        The turnover is `revision / revision limit + total bytes written / byte limit`.

        Callers use this to advance watches before their position is evicted: a change stays in the history until this
        value has grown by at least 1. `revision` is the newest revision. Returns 0 if the history is disabled.
        """
        if not self._revisions_max or not self._bytes_max:
            return 0.0
        return revision / self._revisions_max + (self._dropped_bytes + self._bytes) / self._bytes_max

    def reset(self, compacted: int) -> None:
        """Clear the history and restart it at `compacted`, which must be at least the newest recorded revision."""
        self.compacted = compacted
        self._entries.clear()
        self._dropped_bytes += self._bytes
        self._bytes = 0

    def since(self, revision: int) -> list[tuple[int, Sequence[Write]]] | None:
        """Return the changes after `revision`, oldest first, or None if some of those changes have been evicted."""
        if revision < self.compacted:
            return None
        found: list[tuple[int, Sequence[Write]]] = []
        for entry in reversed(self._entries):
            if entry[0] <= revision:
                break
            found.append((entry[0], entry[1]))
        found.reverse()
        return found


#: The maximum number of keys per sort, because sorting holds the GIL. Larger sets are first bucketed by revision.
_SORTED_MAX = 4096
#: Each bucketing pass splits the keys by this many bits of their revision.
_BUCKET_BITS = 10


class Difference:
    """Computes the changes to report to watches when one store replaces another.

    The work has three steps, none of which holds the GIL for long. `compare` runs on any thread while the old store
    keeps changing. `settle` runs on the apply thread at the time of the replacement. `take` then returns the changes in
    batches, also on the apply thread.

    Order and revisions follow `ConfigStore.differences`. A put keeps its revision, or gets a later one if watches have
    already passed it. A delete gets the newest revision, because its own is not recorded.
    """

    def __init__(self, before: Frozen, after: ConfigStore) -> None:
        """Prepare to compare two stores.

        `before` is a view of the live store. `after` is its replacement, and must not change.
        """
        self._before, self._after = before, after.freeze()
        #: `_ordered` has the keys of puts, sorted by revision and key. `_late` has the sorted keys of all changes that
        #: get the newest revision. Both use tuples, which the garbage collector does not need to traverse.
        self._ordered: list[tuple[str, ...]] = []
        self._late: list[tuple[str, ...]] = []
        self._changes: Iterator[KeyChange] = iter(())

    def compare(self, yield_gil: Callable[[], None]) -> None:
        """Find the differences between the two stores. Calls `yield_gil` every STRIDE keys to yield the GIL."""
        before, after = self._before, self._after
        seen, bits = before.revision, max(0, after.revision.bit_length() - _BUCKET_BITS)
        buckets: dict[int, list[str]] = {}
        late: list[str] = []
        for key in _yielding_gil(iter(after), yield_gil):
            packed = after.get(key)
            assert packed is not None
            if differs(packed, before.get(key)):
                revision = revision_in(packed)
                if revision > seen:
                    buckets.setdefault(revision >> bits, []).append(key)
                else:
                    late.append(key)
        deletes = [key for key in _yielding_gil(iter(before), yield_gil) if after.get(key) is None]
        self._late = _pieces(merge(late, _yielding_gil(iter(deletes), yield_gil)))
        for bucket in sorted(buckets):
            self._ordered += _pieces(_in_order(buckets.pop(bucket), self._sort_key, bits, yield_gil))

    def settle(self, current: ConfigStore) -> None:
        """Bring the comparison up to date. The live store, `current`, may have changed while `compare` was running.

        Call this just before replacing `current`, and before calling `take`.
        """
        before, after = self._before, self._after
        floor = current.revision
        last = max(floor, after.revision)
        touched = before.changed()
        ordered: list[str] = []
        late: list[str] = []
        for key in touched:
            held, packed = current.row(key), after.get(key)
            if packed is None:
                if held is not None:
                    late.append(key)
            elif held is None or differs(packed, pack(held)):
                (ordered if revision_in(packed) > floor else late).append(key)
        ordered.sort(key=self._sort_key)
        skipped = frozenset(touched)
        puts = merge((key for key in _flat(self._ordered) if key not in skipped), ordered, key=self._sort_key)
        rest = merge((key for key in _flat(self._late) if key not in skipped), late)
        self._changes = self._iter_changes(puts, rest, floor, last)

    def take(self, most: int) -> list[KeyChange]:
        """Return the next changes, at most `most` of them. If fewer are returned, there are no more changes."""
        return list(islice(self._changes, most))

    def _iter_changes(self, puts: Iterator[str], rest: Iterator[str], floor: int, last: int) -> Iterator[KeyChange]:
        # Watches have seen everything up to `floor` and never go back, so older puts are reported at `floor + 1`.
        placed = ((min(max(self._sort_key(key)[0], floor + 1), last), key) for key in puts)
        for revision, key in merge(placed, ((last, key) for key in rest)):
            packed = self._after.get(key)
            if packed is None:
                yield KeyChange(DELETE, key, None, revision, True)
            else:
                yield KeyChange(PUT, key, KeyRecord(*unpack(packed)), revision, True)

    def _sort_key(self, key: str) -> tuple[int, str]:
        packed = self._after.get(key)
        assert packed is not None
        return revision_in(packed), key


class InitialEvents:
    """The initial events of a watch: one put for each existing key with the prefix, ordered by revision.

    Any thread can do the bulk of the work in the constructor. `settle` only handles the changes made since then.
    """

    def __init__(self, store: ConfigStore, prefix: str, yield_gil: Callable[[], None]) -> None:
        """Collect the keys with `prefix`. Calls `yield_gil` every STRIDE keys to yield the GIL."""
        self._store, self._prefix, self._frozen = store, prefix, store.freeze()
        #: Keys and their packed rows, in tuples so that the garbage collector does not need to traverse them.
        self._pieces: list[tuple[tuple[str, bytes], ...]] = []
        #: The packed rows of keys that have changed since then, or None for deleted keys.
        self._later: dict[str, bytes | None] = {}
        frozen = self._frozen
        self._revision = frozen.revision
        ordered = _in_order(frozen.keys(prefix), self._sort_key, frozen.revision.bit_length(), yield_gil)
        while piece := tuple((key, self._held(key)) for key in islice(ordered, STRIDE)):
            self._pieces.append(piece)
            yield_gil()
        # Catch up on the changes made during the first pass, so that less work remains for `settle`.
        newer = store.freeze()
        if frozen.is_of(store):
            self._later = {key: newer.get(key) for key in frozen.changed() if key.startswith(prefix)}
            self._frozen = newer

    def settle(self) -> Iterator[KeyChange] | None:
        """Return a thread-safe iterator with a put event for each key. Must be called on the thread that applies
        commands.

        Returns None if a snapshot has replaced the state in the meantime. The caller must then start again.
        """
        if not self._frozen.is_of(self._store):
            return None
        later = self._later
        for key in self._frozen.changed():
            if key.startswith(self._prefix):
                row = self._store.row(key)
                later[key] = None if row is None else pack(row)
        for key, packed in list(later.items()):
            if packed is not None and revision_in(packed) <= self._revision:
                del later[key]  # it was only renewed, and keeps its place in the order
        changed = [(key, packed) for key, packed in later.items() if packed is not None]
        changed.sort(key=lambda pair: (revision_in(pair[1]), pair[0]))
        last = batched(chain(*self._pieces[-1:], changed), STRIDE, strict=False)
        return _Puts([*self._pieces[:-1], *last], later)

    def _held(self, key: str) -> bytes:
        packed = self._frozen.get(key)
        assert packed is not None, f"{key!r} is in the index but not in the table"
        return packed

    def _sort_key(self, key: str) -> tuple[int, str]:
        return revision_in(self._held(key)), key


class _Puts:
    """An iterator that turns (key, packed row) pairs into put events. A row is skipped if `later` supersedes it.

    Several threads may consume it. They share only a counter, because without the GIL, an iterator over a sequence may
    give one item to two threads."""

    def __init__(self, pieces: list[tuple[tuple[str, bytes], ...]], later: Mapping[str, bytes | None]) -> None:
        """All `pieces` except the last must have the same length."""
        self._pieces, self._later, self._numbers = pieces, later, count()

    def __iter__(self) -> Iterator[KeyChange]:
        return self

    def __next__(self) -> KeyChange:
        pieces = self._pieces  # before a number is drawn, because a thread with a later number may drop them
        for number in self._numbers:
            try:
                piece, place = divmod(number, len(pieces[0]))
                key, packed = pieces[piece][place]
            except IndexError:
                self._pieces = []
                break
            if self._later.get(key, packed) is packed:
                record = KeyRecord(*unpack(packed))
                return KeyChange(PUT, key, record, record.revision, False)
        raise StopIteration


def _in_order(
    keys: list[str], sort_key: Callable[[str], tuple[int, str]], bits: int, yield_gil: Callable[[], None]
) -> Iterator[str]:
    """Yield `keys` ordered by revision and then by key. `keys` must be sorted, and their revisions may differ only in
    the lowest `bits` bits."""
    if bits <= 0:
        yield from keys
        return
    if len(keys) <= _SORTED_MAX:
        yield from sorted(keys, key=sort_key)
        yield_gil()
        return
    bits = max(0, bits - _BUCKET_BITS)
    buckets: dict[int, list[str]] = {}
    for key in _yielding_gil(iter(keys), yield_gil):
        buckets.setdefault(sort_key(key)[0] >> bits, []).append(key)
    keys.clear()
    for bucket in sorted(buckets):
        yield from _in_order(buckets.pop(bucket), sort_key, bits, yield_gil)


def _pieces(keys: Iterator[str]) -> list[tuple[str, ...]]:
    found: list[tuple[str, ...]] = []
    while piece := tuple(islice(keys, STRIDE)):
        found.append(piece)
    return found


def _flat(pieces: list[tuple[str, ...]]) -> Iterator[str]:
    for piece in pieces:
        yield from piece


def _yielding_gil(keys: Iterator[str], yield_gil: Callable[[], None]) -> Iterator[str]:
    for number, key in enumerate(keys, 1):
        if number % STRIDE == 0:
            yield_gil()
        yield key
