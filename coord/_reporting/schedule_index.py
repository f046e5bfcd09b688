"""Reads schedules and pauses from a member's copy of the config map, on demand, so that writes cost nothing extra."""

import math
from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain

from coord._consensus.machine.config_store import ConfigStore, unpack
from coord._consensus.machine.job_usage import RETRY_DELAYS
from coord._consensus.machine.values import decode_value
from coord._consensus.names import is_part
from coord._platform.gil import yield_gil
from coord._records.job_pause import Pause, is_pause_path, read_pause
from coord._records.job_summary import JobSummary
from coord._records.schedule_summary import (
    ScheduleSummary,
    StoredSchedule,
    read_schedule,
    summarize_schedules,
    without_removed,
)
from coord._records.set_summary import Overview, SetSummary, fold, summarize_sets, without_parts
from coord._records.timetable import SCHEDULES, SERVING
from coord.errors import UnstorableValue

#: Any client can write these keys, so the limits bound the work of one call. Later calls decode the remaining keys.
_DECODED_MAX, _ROW_BYTES_MAX = 10_000, 4096
_KEYS_PER_YIELD = 128


class _Decoder[T]:
    """Decodes the keys that have changed since its last call."""

    def __init__(self, store: ConfigStore, read: Callable[[str, object], T | None]) -> None:
        self._store, self._read = store, read
        #: The packed row and its result, by config key.
        self._known: dict[str, tuple[bytes | None, T | None]] = {}
        #: Whether the last call decoded all keys.
        self.is_complete = True
        #: The keys, the rows and the result of the last call that did.
        self._last: tuple[list[str], list[bytes | None], list[T]] = [], [], []

    def decode(self, keys: list[str], complete: bool) -> list[T]:
        rows = self._store.packed_rows(keys)
        last_keys, last_rows, results = self._last
        if self.is_complete and keys == last_keys and rows == last_rows:
            return results
        known = self._known
        decoded = {}
        left = len(keys) if complete else _DECODED_MAX
        for key, row in zip(keys, rows, strict=True):
            entry = known.get(key)
            if (entry is None or entry[0] != row) and (left := left - 1) >= 0:
                value = None if row is None or len(row) > _ROW_BYTES_MAX else _value(unpack(row)[0])
                entry = row, self._read(key, value)
                if complete and left and not left % _KEYS_PER_YIELD:
                    yield_gil()
            if entry is not None:
                decoded[key] = entry
        self._known, self.is_complete = decoded, left >= 0
        results = [result for _, result in decoded.values() if result is not None]
        if left >= 0:
            self._last = keys, rows, results
        return results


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
        #: The store's revision, and the schedules and pauses at that revision.
        self._stored: tuple[int, list[StoredSchedule], list[Pause]] = -1, [], []
        #: The input of the last `summarize_sets`, its result, and its time.
        self._sets: tuple[object, dict[str, SetSummary], float] = None, {}, 0.0
        #: The argument and the result of the last `_split`.
        self._jobs: tuple[list[JobSummary], list[JobSummary], list[JobSummary]] = [], [], []

    def overview(self, jobs: list[JobSummary], now: float, *, complete: bool = False) -> Overview:
        """Return the jobs, schedules and pauses, with sets folded. A set's summary is cached until an item changes."""
        schedules, pauses = self._read(now, complete)
        parts, others = self._split(jobs)
        state = schedules, parts, pauses
        known, sets, since = self._sets
        if state != known or not all(since <= now < one.valid_until for one in sets.values()):
            sets = summarize_sets(*state, now)
            self._sets = state, sets, now
        return fold(others, self.summaries(others, now, complete=complete), pauses, sets, now)

    def _split(self, jobs: list[JobSummary]) -> tuple[list[JobSummary], list[JobSummary]]:
        """Return the jobs that belong to sets, and the others."""
        known, parts, others = self._jobs
        if jobs != known:
            # Without a record, a run's start is derived from two clocks, and differs slightly between calls.
            parts = [job if job.key else job._replace(began=round(job.began)) for job in jobs if is_part(job.name)]
            others = without_parts(jobs)
            self._jobs = jobs, parts, others
        return parts, others

    def _read(self, now: float, complete: bool) -> tuple[list[StoredSchedule], list[Pause]]:
        revision = self._store.revision
        known, schedules, pauses = self._stored
        if revision != known:
            schedules = self.schedules(complete=complete)
            pauses = self.pauses(complete=complete)
            if complete:  # another thread may have overwritten the decoders' `is_complete`
                self._stored = revision, schedules, pauses
        return without_removed(schedules, self._declared(), now), pauses

    def _declared(self) -> Iterator[object]:
        """Yield the distinct values of the SERVING keys. They are read only when the iteration starts."""
        for _, value in self.serving():
            yield value

    def summaries(self, jobs: list[JobSummary], now: float, *, complete: bool = False) -> list[ScheduleSummary]:
        """Summarize each schedule outside of sets. The result is cached until the store changes or a run is due."""
        state = self._store.revision, jobs, complete
        known, summaries, valid_until = self._last
        if state != known or now > valid_until:
            schedules, pauses = self._read(now, complete)
            summaries = summarize_schedules(without_parts(schedules), jobs, now, pauses, self._declared())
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

    def serving(self, prefix: str = SERVING) -> list[tuple[str, object]]:
        """Return one item under `prefix` for each distinct value. The workers of one release have equal values."""
        keys = {self._store.value(key): key for key in self._keys(prefix)}
        return [(key, _value(encoded)) for encoded, key in keys.items()]

    def _keys(self, prefix: str) -> Iterator[str]:
        return chain.from_iterable(self._store.key_blocks(prefix))


def _value(encoded: bytes | None) -> object:
    try:
        return None if encoded is None else decode_value(encoded)
    except UnstorableValue:
        return None
