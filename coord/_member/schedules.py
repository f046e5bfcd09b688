"""Reads schedules and pauses from a member's copy of the config map, on demand, so that writes cost nothing extra."""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import chain, islice

from coord._consensus.machine.config_store import ConfigStore, unpack
from coord._consensus.machine.job_usage import RETRY_DELAYS
from coord._consensus.machine.values import decode_value
from coord._consensus.wire.job_pause import PAUSE_SUFFIX, Pause, read_pause
from coord._consensus.wire.job_summary import JobSummary
from coord._consensus.wire.schedule_summary import ScheduleSummary, StoredSchedule, read_schedule, summarize_schedules
from coord._consensus.wire.timetable import SCHEDULES, SERVING
from coord.errors import UnstorableValue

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
            # The workers of one release have equal values.
            serving = map(_value, {self._store.value(key) for key in islice(self._keys(SERVING), _KEYS_MAX)})
            summaries = summarize_schedules(self.schedules(), jobs, now, self.pauses(), serving)
            first_due = min((summary.next for summary in summaries), default=math.inf)
            self._last = state, summaries, first_due if now <= first_due else -math.inf
        return summaries

    def schedules(self) -> list[StoredSchedule]:
        """Return every stored schedule. Only the keys that changed since the last call are decoded."""
        keys, known = list(islice(self._keys(SCHEDULES), _KEYS_MAX)), self._decoded
        entries = zip(keys, self._store.packed_rows(keys), strict=True)
        self._decoded = decoded = {entry: known[entry] if entry in known else _decode(*entry) for entry in entries}
        return list(filter(None, decoded.values()))

    def pauses(self) -> list[Pause]:
        """Return the last pause of each job, even if it is over."""
        keys = list(islice((key for key in self._keys(RETRY_DELAYS) if key.endswith(PAUSE_SUFFIX)), _KEYS_MAX))
        return list(filter(None, map(read_pause, keys, map(_small_value, self._store.packed_rows(keys)))))

    def _keys(self, prefix: str) -> Iterator[str]:
        return chain.from_iterable(self._store.key_blocks(prefix))


def _decode(path: str, row: bytes | None) -> StoredSchedule | None:
    return read_schedule(path, _small_value(row))


def _small_value(row: bytes | None) -> object:
    return None if row is None or len(row) > _ROW_BYTES_MAX else _value(unpack(row)[0])


def _value(encoded: bytes | None) -> object:
    try:
        return None if encoded is None else decode_value(encoded)
    except UnstorableValue:
        return None
