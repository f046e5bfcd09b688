"""Changes for watches that have missed some: the recent ones, so that a watch can resume where it stopped, and the
differences when a snapshot replaces the state.

History is not part of the replicated state: it is not in snapshots or in the state hash, no reply depends on it, and a
member that installed a snapshot has less of it than one that applied every entry.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from heapq import merge
from itertools import chain, islice

from coord.machine.config_store import STRIDE, ConfigStore, Frozen, differs, pack, revision_in, unpack
from coord.machine.records import CHANGE_OVERHEAD_BYTES, DELETE, PUT, Change, Record, Write

#: Defaults: how many changed revisions are kept, and how many bytes of memory they may take.
REVISIONS_MAX = 10_000
BYTES_MAX = 16 << 20


class History:
    """What changed at each revision above `compacted`, in order.

    Invariant: every change with a revision above `compacted` is here, and no other. So a watch that has seen everything
    up to and including `compacted`, deletes too, still resumes without a gap.
    """

    __slots__ = ("_bytes", "_bytes_max", "_dropped_bytes", "_entries", "_revisions_max", "compacted")

    def __init__(self, revisions_max: int = REVISIONS_MAX, bytes_max: int = BYTES_MAX, compacted: int = 0) -> None:
        self.compacted = compacted
        self._revisions_max = revisions_max
        self._bytes_max = bytes_max
        self._entries: deque[tuple[int, Sequence[Write], int]] = deque()
        self._bytes = self._dropped_bytes = 0

    def append(self, revision: int, writes: Sequence[Write]) -> None:
        """Remember what `revision` changed, and forget what there is no longer room for."""
        size = CHANGE_OVERHEAD_BYTES * len(writes)
        for key, before, after in writes:
            size += len(key)
            if before is not None:
                size += len(before[0])
            if after is not None:
                size += len(after[0])
        self.add(revision, writes, size)

    def add(self, revision: int, writes: Sequence[Write], size: int) -> None:
        """As `append`, for a caller that knows how many bytes these writes count for."""
        entries = self._entries
        entries.append((revision, writes, size))
        self._bytes += size
        while len(entries) > self._revisions_max or self._bytes > self._bytes_max:
            self.compacted, _, dropped = entries.popleft()
            self._bytes -= dropped
            self._dropped_bytes += dropped

    def turnover(self, revision: int) -> float:
        """Return a number that rises by at least 1 between adding a change and forgetting it. `revision` is the newest.
        Always 0 for a history that keeps nothing."""
        if not self._revisions_max or not self._bytes_max:
            return 0.0
        return revision / self._revisions_max + (self._dropped_bytes + self._bytes) / self._bytes_max

    def begin_anew(self, compacted: int) -> None:
        """Forget all changes, none of which is above `compacted`."""
        self.compacted = compacted
        self._entries.clear()
        self._dropped_bytes += self._bytes
        self._bytes = 0

    def since(self, revision: int) -> list[tuple[int, Sequence[Write]]] | None:
        """Return what changed above `revision`, oldest first; None if some of it is forgotten."""
        if revision < self.compacted:
            return None
        found: list[tuple[int, Sequence[Write]]] = []
        for entry in reversed(self._entries):
            if entry[0] <= revision:
                break
            found.append((entry[0], entry[1]))
        found.reverse()
        return found


#: The most keys sorted in one step, which stops every other thread. More keys are first divided by their revisions.
_SORTED_MAX = 4096
#: Keys are divided into 2 to this power heaps at a time.
_HEAP_BITS = 10


class Difference:
    """What watches are told when one store replaces another. It is worked out in three steps, none of which stops other
    threads for long: `compare`, on any thread, while the old store goes on changing; `settle`, on the thread that
    applies, at the moment of the replacement; and `take`, on that thread too, piece by piece.

    Order and revisions are those of `ConfigStore.differences`: a put has the revision that made it, or a later one if
    watches have already passed that; a delete, whose own revision is lost, has the newest.
    """

    def __init__(self, before: Frozen, after: ConfigStore) -> None:
        """`before` was made from the store in use, which still changes; `after`, its replacement, does not change."""
        self._before, self._after = before, after.freeze()
        #: Keys of puts, by revision and key; and keys of all changes that get the newest revision, by key. They are in
        #: tuples, which the garbage collector need not look into.
        self._ordered: list[tuple[str, ...]] = []
        self._late: list[tuple[str, ...]] = []
        self._changes: Iterator[Change] = iter(())

    def compare(self, breathe: Callable[[], None]) -> None:
        """Find what differs so far. Calls `breathe`, which may let other threads go on, every STRIDE keys."""
        before, after = self._before, self._after
        seen, bits = before.revision, max(0, after.revision.bit_length() - _HEAP_BITS)
        heaps: dict[int, list[str]] = {}
        late: list[str] = []
        for key in _breathing(iter(after), breathe):
            packed = after.get(key)
            assert packed is not None
            if differs(packed, before.get(key)):
                revision = revision_in(packed)
                if revision > seen:
                    heaps.setdefault(revision >> bits, []).append(key)
                else:
                    late.append(key)
        deletes = [key for key in _breathing(iter(before), breathe) if after.get(key) is None]
        self._late = _pieces(merge(late, _breathing(iter(deletes), breathe)))
        for heap in sorted(heaps):
            self._ordered += _pieces(_in_order(heaps.pop(heap), self._place, bits, breathe))

    def settle(self, current: ConfigStore) -> None:
        """Add what has changed in `current` since `before` was made from it, and prepare `take`. To be called just
        before `current` is replaced."""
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
        ordered.sort(key=self._place)
        skipped = frozenset(touched)
        puts = merge((key for key in _flat(self._ordered) if key not in skipped), ordered, key=self._place)
        rest = merge((key for key in _flat(self._late) if key not in skipped), late)
        self._changes = self._told(puts, rest, floor, last)

    def take(self, most: int) -> list[Change]:
        """Return the next `most` changes; fewer are the last ones."""
        return list(islice(self._changes, most))

    def _told(self, puts: Iterator[str], rest: Iterator[str], floor: int, last: int) -> Iterator[Change]:
        # Watches have seen everything up to `floor` and never go back, so older puts are told at the revision after it.
        placed = ((min(max(self._place(key)[0], floor + 1), last), key) for key in puts)
        for revision, key in merge(placed, ((last, key) for key in rest)):
            packed = self._after.get(key)
            if packed is None:
                yield Change(DELETE, key, None, revision, True)
            else:
                yield Change(PUT, key, Record(*unpack(packed)), revision, True)

    def _place(self, key: str) -> tuple[int, str]:
        packed = self._after.get(key)
        assert packed is not None
        return revision_in(packed), key


class Present:
    """The keys with one prefix, as a watch begins with them: in order of their revisions, at the moment of `settle`.
    Any thread may prepare this, however many there are, and only what has changed meanwhile is left for `settle`."""

    def __init__(self, store: ConfigStore, prefix: str, breathe: Callable[[], None]) -> None:
        """Calls `breathe`, which may let other threads go on, every STRIDE keys."""
        self._store, self._prefix, self._frozen = store, prefix, store.freeze()
        #: Keys with their packed rows, in tuples, which the garbage collector need not look into.
        self._pieces: list[tuple[tuple[str, bytes], ...]] = []
        #: The same for keys that have changed since, and None for those that are gone.
        self._later: dict[str, bytes | None] = {}
        frozen = self._frozen
        self._revision = frozen.revision
        ordered = _in_order(frozen.keys(prefix), self._place, frozen.revision.bit_length(), breathe)
        while piece := tuple((key, self._held(key)) for key in islice(ordered, STRIDE)):
            self._pieces.append(piece)
            breathe()
        # This took a while. What changed in that time takes less, and what changes in the meantime is left over.
        newer = store.freeze()
        if frozen.is_of(store):
            self._later = {key: newer.get(key) for key in frozen.changed() if key.startswith(prefix)}
            self._frozen = newer

    def settle(self) -> Iterator[Change] | None:
        """Return the puts of all keys, safe to be taken by several threads. On the thread that applies. None: a
        snapshot has replaced the state meanwhile; prepare it again."""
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
        news = [(key, packed) for key, packed in later.items() if packed is not None]
        news.sort(key=lambda pair: (revision_in(pair[1]), pair[0]))
        return _Puts(chain(chain.from_iterable(self._pieces), news), later)

    def _held(self, key: str) -> bytes:
        packed = self._frozen.get(key)
        assert packed is not None, f"{key!r} is in the index and not in the table"
        return packed

    def _place(self, key: str) -> tuple[int, str]:
        return revision_in(self._held(key)), key


class _Puts:
    """The puts of keys with their packed rows; without the rows that `later` has replaced.

    Several threads may take from it. So `pairs` must run no Python code: a thread could be interrupted there, and an
    iterator of `itertools` that another one enters meanwhile loses what is left."""

    def __init__(self, pairs: Iterator[tuple[str, bytes]], later: Mapping[str, bytes | None]) -> None:
        self._pairs, self._later = pairs, later

    def __iter__(self) -> Iterator[Change]:
        return self

    def __next__(self) -> Change:
        for key, packed in self._pairs:
            if self._later.get(key, packed) is packed:
                record = Record(*unpack(packed))
                return Change(PUT, key, record, record.revision, False)
        raise StopIteration


def _in_order(
    keys: list[str], place: Callable[[str], tuple[int, str]], bits: int, breathe: Callable[[], None]
) -> Iterator[str]:
    """Yield `keys`, which are in order, by `place`: revision and key. Revisions differ in the last `bits` bits only."""
    if bits <= 0:
        yield from keys
        return
    if len(keys) <= _SORTED_MAX:
        yield from sorted(keys, key=place)
        breathe()
        return
    bits = max(0, bits - _HEAP_BITS)
    heaps: dict[int, list[str]] = {}
    for key in _breathing(iter(keys), breathe):
        heaps.setdefault(place(key)[0] >> bits, []).append(key)
    keys.clear()
    for heap in sorted(heaps):
        yield from _in_order(heaps.pop(heap), place, bits, breathe)


def _pieces(keys: Iterator[str]) -> list[tuple[str, ...]]:
    found: list[tuple[str, ...]] = []
    while piece := tuple(islice(keys, STRIDE)):
        found.append(piece)
    return found


def _flat(pieces: list[tuple[str, ...]]) -> Iterator[str]:
    for piece in pieces:
        yield from piece


def _breathing(keys: Iterator[str], breathe: Callable[[], None]) -> Iterator[str]:
    for number, key in enumerate(keys, 1):
        if number % STRIDE == 0:
            breathe()
        yield key
