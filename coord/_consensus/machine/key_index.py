"""A sorted index of config keys, for prefix reads and snapshots.

The keys are stored in sorted blocks. Each block is an immutable tuple, so copying the list of blocks (ten thousand
pointers for a million keys) captures the index at one point in time. The garbage collector also stops tracking tuples
of strings, whereas a list of a million strings would add tens of milliseconds to every full collection.

Any thread may call `blocks`. All other methods are for the writer's thread only.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from operator import itemgetter

#: The most keys in a block; a larger one is split in two. A change copies one block, and so touches every key in it:
#: with a million keys scattered in memory, each touch is a cache miss.
_BLOCK_MAX = 128
#: The size of a block after a bulk load, and the maximum size after a merge. It leaves room for inserts.
_BLOCK_FILLED = 96
#: A block that shrinks below this size is merged with its neighbour, if the result fits.
_BLOCK_MIN = 16

#: All keys in order, split into blocks.
type Blocks = list[tuple[str, ...]]


_first_of = itemgetter(0)


def pieces(blocks: Blocks, prefix: str = "") -> Iterator[tuple[str, ...]]:
    """Yield the keys that start with `prefix` in sorted batches, each no larger than one block."""
    if not prefix:
        yield from blocks
        return
    at = max(0, bisect_right(blocks, prefix, key=_first_of) - 1)
    start_of = itemgetter(slice(len(prefix)))
    for block in islice(blocks, at, None):
        low = bisect_left(block, prefix)
        high = bisect_right(block, prefix, low, key=start_of)
        if low < high:
            yield block[low:high]
        if high < len(block):
            return


class KeyIndex:
    """A sorted set of keys. Every key is in exactly one block, no block is empty, and `_firsts` has the first key of
    each block."""

    __slots__ = ("_blocks", "_firsts")

    def __init__(self, keys: Iterable[str] = (), *, ordered: bool = False) -> None:
        """Build the index. Set `ordered` to skip sorting if `keys` is already sorted."""
        source = iter(keys if ordered else sorted(keys))
        blocks: Blocks = []
        while block := tuple(islice(source, _BLOCK_FILLED)):
            blocks.append(block)
        self._take(blocks)

    @classmethod
    def of(cls, blocks: Blocks) -> KeyIndex:
        """Return an index that uses the given blocks."""
        made = cls()
        made._take(blocks)
        return made

    def _take(self, blocks: Blocks) -> None:
        self._blocks = blocks
        self._firsts = [block[0] for block in blocks]

    def add(self, key: str) -> None:
        """Add `key`, which must not be in the index yet."""
        blocks, firsts = self._blocks, self._firsts
        if not blocks:
            self._exchange(0, 0, [(key,)])
            return
        at = max(0, bisect_right(firsts, key) - 1)
        block = blocks[at]
        place = bisect_left(block, key)
        # Concatenated, because unpacking takes twice as long.
        grown = block[:place] + (key,) + block[place:]  # noqa: RUF005
        if len(grown) <= _BLOCK_MAX and place > 0:
            blocks[at] = grown
            return
        # A new last key is split off alone, so that keys made in order fill their blocks.
        middle = len(block) if at == len(blocks) - 1 and place == len(block) else len(grown) // 2
        pieces = [grown] if len(grown) <= _BLOCK_MAX else [grown[:middle], grown[middle:]]
        self._exchange(at, at + 1, pieces)

    def discard(self, key: str) -> None:
        """Remove `key`, which must be in the index."""
        blocks, firsts = self._blocks, self._firsts
        at = bisect_right(firsts, key) - 1
        block = blocks[at]
        place = bisect_left(block, key)
        assert block[place] == key, f"{key!r} was not in the index"
        shrunk = block[:place] + block[place + 1 :]
        if not shrunk:
            self._exchange(at, at + 1, [])
            return
        if len(shrunk) < _BLOCK_MIN and at > 0:
            joined = blocks[at - 1] + shrunk
            if len(joined) <= _BLOCK_FILLED:
                self._exchange(at - 1, at + 1, [joined])
                return
        if place > 0:
            blocks[at] = shrunk
        else:
            self._exchange(at, at + 1, [shrunk])

    def keys(self, prefix: str = "") -> list[str]:
        """Return the keys that start with `prefix`, in order."""
        return list(chain.from_iterable(pieces(self._blocks, prefix)))

    def after(self, key: str, prefix: str, least: int) -> tuple[list[str], int]:
        """Return a page of keys that start with `prefix`, and the number of remaining keys. The page begins after
        `key`.

        `least` is the minimum page size. Only the last page can be smaller.
        """
        found: list[str] = []
        rest = 0
        for piece in pieces(self._blocks, prefix):
            if piece[-1] <= key:
                continue
            if len(found) >= least:
                rest += len(piece)
            else:
                found += piece if piece[0] > key else piece[bisect_right(piece, key) :]
        return found, rest

    def first(self, prefix: str) -> str | None:
        """Return the first key that starts with `prefix`, or None."""
        at = max(0, bisect_right(self._firsts, prefix) - 1)
        for block in self._blocks[at : at + 2]:
            place = bisect_left(block, prefix)
            if place < len(block):
                return block[place] if block[place].startswith(prefix) else None
        return None

    def blocks(self) -> Blocks:
        """Return a copy of the block list. Later changes do not affect the copy.

        Any thread may call this method. If a multi-key change is in progress, the copy may include only part of it.
        """
        return self._blocks.copy()

    def __iter__(self) -> Iterator[str]:
        return chain.from_iterable(self._blocks)

    def _exchange(self, low: int, high: int, pieces: list[tuple[str, ...]]) -> None:
        """Replace the blocks from `low` up to `high` with `pieces`, which must all be non-empty."""
        self._blocks[low:high] = pieces
        self._firsts[low:high] = [piece[0] for piece in pieces]
