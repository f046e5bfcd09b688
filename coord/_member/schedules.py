"""Reads schedules and pauses from a member's copy of the config map, on demand, so that writes cost nothing extra."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain
from typing import Generic, TypeVar

from coord._consensus.machine.config_store import ConfigStore, unpack
from coord._consensus.machine.job_usage import RETRY_DELAYS
from coord._consensus.machine.values import decode_value
from coord._consensus.wire.job_pause import Pause, is_pause_path, read_pause
from coord._consensus.wire.job_summary import JobSummary
from coord._consensus.wire.schedule_summary import ScheduleSummary, StoredSchedule, read_schedule, summarize_schedules
from coord._consensus.wire.timetable import SCHEDULES, SERVING
from coord._platform.gil import yield_gil
from coord.errors import UnstorableValue

T = TypeVar("T")

#: Any client can write these keys, so the limits bound the work of one call. Later calls decode the remaining keys.
_DECODED_MAX, _ROW_BYTES_MAX = 10_000, 4096
_KEYS_PER_YIELD = 128


class _Decoder(Generic[T]):
    """Decodes the keys that have changed since its last call."""

    def __init__(self, store: ConfigStore, read: Callable[[str, object], T | None]) -> None:
        self._store, self._read = store, read
        #: The packed row and its result, by config key.
        self._known: dict[str, tuple[bytes | None, T | None]] = {}
        #: Whether the last call decoded all keys.
        self.is_complete = True

    def decode(self, keys: list[str], complete: bool) -> list[T]:
        known = self._known
        decoded = {}
        left = len(keys) if complete else _DECODED_MAX
        for key, row in zip(keys, self._store.packed_rows(keys), strict=True):
            entry = known.get(key)
            if (entry is None or entry[0] != row) and (left := left - 1) >= 0:
                value = None if row is None or len(row) > _ROW_BYTES_MAX else _value(unpack(row)[0])
                entry = row, self._read(key, value)
                if complete and left and not left % _KEYS_PER_YIELD:
                    yield_gil()
            if entry is not None:
                decoded[key] = entry
        self._known, self.is_complete = decoded, left >= 0
        return [result for _, result in decoded.values() if result is not None]


class ScheduleIndex:
    """Caches the decoded schedules and pauses of a store. Any thread may use it.

    With `complete=True`, a method decodes all keys, however many have changed. Never set that on the event loop.
    """

    def __init__(self, store: ConfigStore, host: str | None = None) -> None:
        """Create an index. `host` is the member's name."""
        self._store = store
        self._schedules, self._pauses = _Decoder(store, read_schedule), _Decoder(store, partial(read_pause, host=host))
        #: The store's revision and the arguments of the last `summaries`, its result, and until when that is valid.
        self._last: tuple[object, list[ScheduleSummary], float] = None, [], -math.inf

    def summaries(self, jobs: list[JobSummary], now: float, *, complete: bool = False) -> list[ScheduleSummary]:
        """Return a summary of each schedule. The result is cached until the store changes or a schedule becomes due."""
        state = self._store.revision, jobs, complete
        known, summaries, valid_until = self._last
        if state != known or now > valid_until:
            # The workers of one release have equal values.
            serving = map(_value, {self._store.value(key) for key in self._keys(SERVING)})
            schedules = self.schedules(complete=complete)
            summaries = summarize_schedules(schedules, jobs, now, self.pauses(complete=complete), serving)
            first_due = min((summary.next for summary in summaries), default=math.inf)
            is_final = now <= first_due and self._schedules.is_complete and self._pauses.is_complete
            self._last = state, summaries, first_due if is_final else -math.inf
        return summaries

    def schedules(self, *, complete: bool = False) -> list[StoredSchedule]:
        """Return every stored schedule."""
        return self._schedules.decode(list(self._keys(SCHEDULES)), complete)

    def pauses(self, *, complete: bool = False) -> list[Pause]:
        """Return every stored pause, even if it is over."""
        return self._pauses.decode(list(filter(is_pause_path, self._keys(RETRY_DELAYS))), complete)

    def serving(self) -> list[tuple[str, object]]:
        """Return one item under SERVING for each distinct value. The workers of one release have equal values."""
        keys = {self._store.value(key): key for key in self._keys(SERVING)}
        return [(key, _value(encoded)) for encoded, key in keys.items()]

    def _keys(self, prefix: str) -> Iterator[str]:
        return chain.from_iterable(self._store.key_blocks(prefix))


def _value(encoded: bytes | None) -> object:
    try:
        return None if encoded is None else decode_value(encoded)
    except UnstorableValue:
        return None
