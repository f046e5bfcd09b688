"""Coalesces plain puts whose intermediate values are never observed, such as when a long log is replayed at startup.

Building the row and its digest is most of the cost of a put, so this is done only for the last value of each key.
"""

from coord._consensus.machine import fields
from coord._consensus.machine.config_store import ConfigStore
from coord._consensus.machine.digests import record_digest
from coord._consensus.machine.limits import RECORD_OVERHEAD_BYTES, Limits
from coord._consensus.machine.records import Write


class Overwrites:
    """A buffer of puts that have not been written to the store yet. No other code may use the store until `commit` is
    called."""

    def __init__(self, store: ConfigStore, limits: Limits) -> None:
        self._store, self._limits = store, limits
        self._size, self._keys = store.state_bytes, len(store)
        #: By key: value, revision, revision of its creation, version.
        self._last: dict[str, tuple[bytes, int, int, int]] = {}
        self._revision = 0

    def put(self, revision: int, key: str, value: bytes) -> bool:
        """Buffer a put, following the rules of `ConfigStore.put_plain`. Return False if the put cannot use the fast
        path."""
        before, limits, length = self._last.get(key), self._limits, len(value)
        if before is None and (row := self._store.row(key)) is not None:
            if row[fields.ROW_SESSION] or row[fields.ROW_EXPIRES_AT]:
                return False
            before = row[:4]
        if before is None:
            after = value, revision, revision, 1
            size, keys = self._size + length + len(key) + RECORD_OVERHEAD_BYTES, self._keys + 1
        else:
            after = value, revision, before[fields.ROW_CREATED], before[fields.ROW_VERSION] + 1
            size, keys = self._size + length - len(before[fields.ROW_VALUE]), self._keys
        if length > limits.value_bytes or size > limits.state_bytes or keys > limits.keys:
            return False
        self._last[key] = after
        self._size, self._keys, self._revision = size, keys, revision
        return True

    def commit(self) -> None:
        """Write the buffered puts to the store."""
        writes: list[Write] = [
            (key, self._store.row(key), (*last, 0, 0, record_digest(key.encode(), *last, 0, 0)))
            for key, last in self._last.items()
        ]
        if writes:
            self._store.commit(self._revision, writes, self._size)
