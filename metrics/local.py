"""Metrics for a single-process node, which is a `coord.Node` or a client from `coord.connect`."""

import os
import threading
from collections.abc import Callable

from coord._platform.clock import clock
from coord._platform.interrupts import call_locked
from coord.metrics.by_name import MetricsReader, PerNameTotals, with_labels
from coord.metrics.families import Key
from coord.metrics.names import MemoryNameStore, Table

#: Seconds that a scrape waits for another thread to aggregate events. After that it returns slightly stale counts.
_BUSY_SECONDS = 0.1


class LocalSource:
    """Implements `coord.metrics.collector.MetricsSource`. It needs no thread."""

    def __init__(self, group: str, name: str, reader: MetricsReader) -> None:
        self.group, self.name = group, name
        self._reader = reader
        self._names = MemoryNameStore()
        self._totals = PerNameTotals(reader, self._names)
        self._updating = threading.Lock()
        self._pid = os.getpid()
        self.on_read: Callable[[], None] = lambda: None

    def catch_up(self) -> None:
        """Process the events that have been queued since the last scrape. Never blocks.

        Call this about once a second.
        """
        if self._totals.events:
            call_locked(self._updating, self._totals.update, 0)

    def update_names(self, change: Callable[[Table], Table]) -> None:
        """Change the name table, unless another thread keeps it busy."""
        call_locked(self._updating, lambda: self._names.update(change), _BUSY_SECONDS)

    def read(self) -> dict[Key, float]:
        if os.getpid() != self._pid:
            return {}  # a forked child has only a copy, which no longer changes
        self.on_read()
        reading = self._reader.read()
        call_locked(self._updating, lambda: self._totals.update(reading), _BUSY_SECONDS)
        return with_labels(self._totals.sample(reading), self._totals.table, clock())
