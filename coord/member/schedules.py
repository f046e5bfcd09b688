"""Reads schedules from a member's copy of the config map. They are read on demand, so they add no cost to writes."""

from __future__ import annotations

import math
from itertools import chain, islice

from coord.errors import UnstorableValue
from coord.machine.config_store import ConfigStore, unpack
from coord.machine.values import decode_value
from coord.wire.job_summary import JobSummary
from coord.wire.schedule_summary import ScheduleSummary, StoredSchedule, read_schedule, summarize_schedules
from coord.wire.timetable import SCHEDULES

#: Any client can write values under SCHEDULES, so these limits bound the work of one call.
_KEYS_MAX, _ROW_BYTES_MAX = 10_000, 2048


class ScheduleIndex:
    """Caches the decoded schedules of a store. Any thread may use it."""

    def __init__(self, store: ConfigStore) -> None:
        self._store = store
        #: By config key and packed row.
        self._decoded: dict[tuple[str, bytes | None], StoredSchedule | None] = {}
        #: The store's revision and the jobs at the last call of `summaries`, its result, and until when that is valid.
        self._last: tuple[object, list[ScheduleSummary], float] = None, [], -math.inf

    def summaries(self, jobs: list[JobSummary], now: float) -> list[ScheduleSummary]:
        """Return a summary of each schedule. The result is cached until the store changes or a schedule becomes due."""
        state, (known, summaries, valid_until) = (self._store.revision, jobs), self._last
        if state != known or now > valid_until:
            summaries = summarize_schedules(self.schedules(), jobs, now)
            first_due = min((summary.next for summary in summaries), default=math.inf)
            self._last = state, summaries, first_due if now <= first_due else -math.inf
        return summaries

    def schedules(self) -> list[StoredSchedule]:
        """Return every stored schedule. Only the keys that changed since the last call are decoded."""
        keys, known = list(islice(chain.from_iterable(self._store.key_blocks(SCHEDULES)), _KEYS_MAX)), self._decoded
        entries = zip(keys, self._store.packed_rows(keys), strict=True)
        self._decoded = decoded = {entry: known[entry] if entry in known else _decode(*entry) for entry in entries}
        return list(filter(None, decoded.values()))


def _decode(path: str, row: bytes | None) -> StoredSchedule | None:
    if row is None or len(row) > _ROW_BYTES_MAX:
        return None
    try:
        return read_schedule(path, decode_value(unpack(row)[0]))
    except UnstorableValue:
        return None
