"""Reads shard sets from a member's copy of the state. They are read on demand, so they add no cost to writes."""

from itertools import chain, groupby, islice

from coord._consensus.machine.config_store import unpack
from coord._consensus.machine.records import KeyRecord
from coord._consensus.machine.state_machine import Machine
from coord._consensus.names import is_shard_lock
from coord._consensus.wire.owner_names import shown
from coord._records.shard_layout import KEYS
from coord._records.shard_summary import ShardSummary, StoredSet, read_set, summarize_set

#: Any client can write keys under KEYS, so this limit bounds the work of one call.
_KEYS_MAX = 10_000

#: The keys of one set with their packed rows.
type _Packed = tuple[tuple[str, bytes], ...]


class ShardIndex:
    """Caches the decoded shard sets of a state machine. Any thread may use it."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._decoded: dict[_Packed, StoredSet | None] = {}

    def summaries(self) -> list[ShardSummary]:
        """Return a summary of each shard set."""
        if not (sets := self._sets()):
            return []
        holders = {
            lock.name: shown(hold.owner)
            for lock in list(self._machine.locks.records())
            if is_shard_lock(lock.name)
            for hold in list(lock.holders.values())
        }
        return [summarize_set(stored, holders, self._count_keys) for stored in sets]

    def _sets(self) -> list[StoredSet]:
        """Return all stored shard sets. Only the sets that have changed since the last call are decoded."""
        store, known, decoded = self._machine.store, self._decoded, {}
        keys = list(islice(chain.from_iterable(store.key_blocks(KEYS)), _KEYS_MAX))
        rows = [(key, row) for key, row in zip(keys, store.packed_rows(keys), strict=True) if row is not None]
        for name, group in groupby(rows, lambda row: row[0].removeprefix(KEYS).partition("/")[0]):
            packed = tuple(group)
            records = ((key, KeyRecord(*unpack(row))) for key, row in packed)
            decoded[packed] = known[packed] if packed in known else read_set(name, records)
        self._decoded = decoded
        return list(filter(None, decoded.values()))

    def _count_keys(self, prefix: str) -> int:
        return sum(map(len, self._machine.store.key_blocks(prefix)))
