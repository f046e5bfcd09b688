"""Remembers which transactions committed, even after their records have been removed. Requires protocol version 3.

A database failover can lose a COMMIT PREPARED that was acknowledged, so that the branch is prepared again. Recovery
must not presume that it was aborted.

A commit costs one bit in a *block* of consecutive numbers of one session. A block is evicted when its newest commit is
older than RETENTION, or when the blocks exceed BYTES_MAX. Evictions are tracked, so that `may_have_forgotten` and
`covers` always give conservative answers.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import NamedTuple

from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.digests import transaction_digest

#: Nanoseconds of cluster time. Replicas must agree on these four, so changing one needs a new protocol version.
RETENTION = 24 * 3600 * NANOSECONDS
BYTES_MAX = 4 << 20
BLOCK_NUMBERS = 8192
ENDED_MAX = 4096
_BLOCK_OVERHEAD_BYTES = 128


class CommitBlock(NamedTuple):
    #: The id of its transactions without the number: `GROUP-OPENED`.
    stem: str
    #: The transaction number of bit 0.
    first: int
    #: Cluster time at which the newest commit was added, nanoseconds.
    time: int
    #: Little endian, without trailing zero bytes.
    bits: bytes

    @property
    def size(self) -> int:
        return _BLOCK_OVERHEAD_BYTES + len(self.bits)


class CommitHistory:
    """The set of recently committed transactions. Each session is identified by the log index at which it was
    opened."""

    def __init__(self) -> None:
        #: By (stem, first), in order of `CommitBlock.time`.
        self.blocks: OrderedDict[tuple[str, int], CommitBlock] = OrderedDict()
        #: The *floor* of a session is the highest number among its evicted commits. For a live session the default is
        #: 0. Of the ended sessions, the last ENDED_MAX have a floor, in the order in which they ended.
        self.live_floors: dict[int, int] = {}
        self.ended_floors: OrderedDict[int, int] = OrderedDict()
        #: The newest session that has evicted commits and no floor.
        self.untracked = 0
        #: Every evicted commit was decided at or before this cluster time.
        self.horizon = 0
        self._bytes = self._blocks_digest = 0

    def __bool__(self) -> bool:
        """Return whether a commit was ever added. The newest block is never evicted."""
        return bool(self.blocks)

    def has_committed(self, id: str) -> bool:
        key, bit = _locate(id)
        block = self.blocks.get(key)
        return block is not None and bool(int.from_bytes(block.bits, "little") >> bit & 1)

    def may_have_forgotten(self, opened: int, number: int, is_live: bool) -> bool:
        """Return whether the history may have evicted a commit of this transaction.

        The result does not depend on any clock.
        """
        if is_live:
            return number <= self.live_floors.get(opened, 0)
        if opened in self.ended_floors:
            return number <= self.ended_floors[opened]
        return opened <= self.untracked

    def covers(self, age: int, now: int) -> bool:
        """Return whether the history is long enough to show whether a branch committed.

        `age` is the time since the branch was prepared, in nanoseconds.

        Cluster time stops without a leader, which only makes the window appear shorter. The age comes from a database's
        clock, or from two after a failover, so half of the window is left as a margin.
        """
        return 2 * age < now - self.horizon

    def add(self, id: str, now: int, is_live: Callable[[int], object]) -> None:
        """Record that `id` committed, and evict blocks that exceed the retention time or the size limit."""
        key, bit = _locate(id)
        bits = 1 << bit | (int.from_bytes(self._pop(key).bits, "little") if key in self.blocks else 0)
        self.put(CommitBlock(*key, now, bits.to_bytes((bits.bit_length() + 7) // 8, "little")))
        while len(self.blocks) > 1:
            key, oldest = next(iter(self.blocks.items()))
            if self._bytes <= BYTES_MAX and now - oldest.time <= RETENTION:
                break
            self._record_eviction(self._pop(key), is_live)

    def put(self, block: CommitBlock) -> None:
        """Append a block. No block with the same key may exist yet."""
        self.blocks[block.stem, block.first] = block
        self._bytes += block.size
        self._blocks_digest += transaction_digest(block)

    def session_ended(self, opened: int) -> None:
        if not self:
            return
        self.ended_floors[opened] = self.live_floors.pop(opened, 0)
        if len(self.ended_floors) > ENDED_MAX:
            oldest, floor = self.ended_floors.popitem(last=False)
            if floor:
                self.untracked = max(self.untracked, oldest)

    def digest(self) -> int:
        """Return the digest of the recorded commits. It is 0 if there are none, so that the state hash is unchanged
        under protocol version 2."""
        floors = sorted(self.live_floors.items()), list(self.ended_floors.items())
        return self._blocks_digest + transaction_digest((*floors, self.untracked, self.horizon)) if self else 0

    def _pop(self, key: tuple[str, int]) -> CommitBlock:
        block = self.blocks.pop(key)
        self._bytes -= block.size
        self._blocks_digest -= transaction_digest(block)
        return block

    def _record_eviction(self, block: CommitBlock, is_live: Callable[[int], object]) -> None:
        self.horizon = block.time
        opened = int(block.stem.rpartition("-")[2])
        highest = block.first + int.from_bytes(block.bits, "little").bit_length() - 1
        if is_live(opened) or opened in self.ended_floors:
            floors = self.live_floors if is_live(opened) else self.ended_floors
            floors[opened] = max(floors.get(opened, 0), highest)
        else:
            self.untracked = max(self.untracked, opened)


def _locate(id: str) -> tuple[tuple[str, int], int]:
    """Return the key of the block that contains a transaction, and the transaction's bit position in that block."""
    stem, _, text = id.rpartition("-")
    bit = int(text) % BLOCK_NUMBERS
    return (stem, int(text) - bit), bit
