"""Finds the watches or caches whose prefix matches a key. Registering more of them does not slow down a lookup."""

from collections import Counter

from coord._client.proposals import Proposal
from coord._consensus.machine import fields
from coord._consensus.machine.commands import DELETE, DELETE_PREFIX, PUT, TRANSACTION


class PrefixIndex[T]:
    """An index of items by key prefix. Only one thread modifies the index, but any thread may search it."""

    def __init__(self) -> None:
        self._items: dict[str, dict[T, None]] = {}
        #: How many prefixes have each length. A search tries only these lengths.
        self._counts: Counter[int] = Counter()
        self._lengths: tuple[int, ...] = ()

    def add(self, prefix: str, item: T) -> None:
        if prefix not in self._items:
            self._count(len(prefix), 1)
        self._items.setdefault(prefix, {})[item] = None

    def discard(self, prefix: str, item: T) -> None:
        items = self._items.get(prefix, {})
        if item in items:
            del items[item]
            if not items:
                del self._items[prefix]
                self._count(len(prefix), -1)

    def _count(self, length: int, change: int) -> None:
        self._counts[length] += change
        if self._counts[length] == max(change, 0):  # the first prefix of this length was added, or the last removed
            self._lengths = tuple(sorted(+self._counts))

    def matching(self, key: str) -> list[T]:
        """Return the items registered under any prefix of `key`, shortest prefix first."""
        found: list[T] = []
        for length in self._lengths:
            if length > len(key):
                break
            found += self._items.get(key[:length], ())
        return found

    def overlaps(self, prefix: str) -> bool:
        """Return whether any registered prefix overlaps `prefix`, meaning that one starts with the other.

        Unlike `matching`, this scans the whole index.
        """
        return bool(self.matching(prefix)) or any(other.startswith(prefix) for other in list(self._items))

    def is_written_by(self, proposal: Proposal) -> bool:
        """Return whether `proposal` is a config write that may change a key under one of the indexed prefixes."""
        kind, arguments = proposal.kind, proposal.arguments
        if kind == TRANSACTION:
            return any(self.matching(operation[fields.KEY]) for operation in arguments[1])
        if kind == DELETE_PREFIX:
            return self.overlaps(arguments[0])
        return kind in (PUT, DELETE) and bool(self.matching(arguments[0]))
