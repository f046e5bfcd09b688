"""Exports a node's metrics in prometheus_client's multiprocess mode (`PROMETHEUS_MULTIPROC_DIR`).

In that mode prometheus_client does not call collectors. Each process keeps its metrics in files, and the process that
serves the scrape aggregates them. The collector's metrics are therefore written to files once a second. The writes run
on a separate thread, because the disk may stall. With `coord.open`, the process that runs the member
writes the metrics of all workers.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress

from prometheus_client.metrics_core import Metric
from prometheus_client.multiprocess import MultiProcessCollector

from coord._logs.logs import Log
from coord._logs.warn_once import WarnOnce
from coord._platform.clock import clock
from coord._platform.forks import ForkGuard
from coord._text.remedies import for_os_error, sentences
from coord.metrics import names
from coord.metrics.collector import MetricsSource, NodeCollector
from coord.metrics.families import LOCK
from coord.metrics.local import LocalSource
from coord.metrics.multiprocess_files import COUNTER_TYPES, NodeFiles, encode_key, matching, remove_expired
from coord.metrics.periodic_writer import PeriodicWriter
from coord.metrics.shared import SharedSource

_log = Log("coord.metrics")
_warned = WarnOnce()

_INTERVAL_SECONDS = 1.0
#: Seconds between searches for the files of dead processes.
_EXPIRY_INTERVAL_SECONDS = 3.0
#: The counters of an evicted name stay in the files, so eviction stops once they have this many lock names.
#: It resumes `names.EVICTION_SECONDS` after the directory has been emptied.
_LOCK_NAMES_MAX = 100
#: Seconds between counts of those names while this node's names do not change.
_COUNT_INTERVAL_SECONDS = 60.0

type _Key = tuple[str, frozenset[tuple[str, object]]]


class MultiprocessWriter(PeriodicWriter):
    """Copies one node's metrics to prometheus_client's multiprocess files until `close` is called."""

    def __init__(self, source: MetricsSource, guard: ForkGuard) -> None:
        super().__init__(f"coord-metrics-{source.name}", _INTERVAL_SECONDS)
        self._collector = NodeCollector()
        self._collector.add(source)
        self._source = source
        self._guard = guard
        self._files = NodeFiles(source.group, source.name)
        self._expire_at = clock()
        #: The part of each counter that is already in the files, by `_key`. A `SharedSource` does not start at zero,
        #: because earlier processes wrote part of its counts. None until that part has been read.
        self._counted: dict[_Key, float] | None = None if isinstance(source, SharedSource) else {}
        #: This node's lock names at the last count, when to count again, and whether the limit was reached.
        self._lock_names: set[str] = set()
        self._count_at = clock()
        self._is_full = False
        self.start()

    def _warn(self, error: Exception) -> None:
        if self._stopping.is_set():
            return  # the application may remove the directory at exit
        if isinstance(error, OSError):
            _warn_once(str(error.strerror or error), for_os_error(error))
        else:
            _warn_once(repr(error), "If prometheus_client was upgraded, downgrade it or upgrade coord.")

    def _finish(self) -> None:
        """Write the final counts, and remove the gauges. Ignore failures, because the directory may be gone."""
        with suppress(Exception):
            self._write()
        self._collector.remove(self._source)
        if self._is_full:
            self._pin_locks(False)  # the node's next process may not use the directory
        with suppress(Exception):
            self._write()

    def _write(self) -> None:
        with self._guard.lock:
            self._write_all()

    def _write_all(self) -> None:
        if clock() >= self._expire_at:
            self._expire_at = clock() + _EXPIRY_INTERVAL_SECONDS
            remove_expired()
        if self._counted is None:
            self._counted = _in_files()
        families = list(self._collector.collect())
        for kind in COUNTER_TYPES:
            with self._files.counters(kind) as file:
                for file_key, key, number in _series(families, kind):
                    stored = file.read_value(file_key)[0]  # adds a missing series
                    if (added := number - self._counted.get(key, 0.0)) > 0:
                        file.write_value(file_key, value=stored + added, timestamp=0.0)
                    self._counted[key] = number
        self._files.set_gauges({file_key: number for file_key, _, number in _series(families, "gauge")})
        self._limit_lock_names(_lock_names(families))

    def _limit_lock_names(self, own: set[str]) -> None:
        if len(own) < names.CAPS[LOCK]:
            return  # only a full table evicts names
        if own != self._lock_names or clock() >= self._count_at:
            self._is_full = len(_lock_names(_merged(matching("counter_coord-*.db")))) >= _LOCK_NAMES_MAX
            self._lock_names = own
            self._count_at = clock() + _COUNT_INTERVAL_SECONDS
        self._pin_locks(self._is_full)

    def _pin_locks(self, is_pinned: bool) -> None:
        if isinstance(self._source, LocalSource | SharedSource):
            self._source.update_names(lambda table: names.pin_locks(table, is_pinned, clock()))


def _warn_once(cause: str, remedy: str) -> None:
    if _warned.is_first((cause, remedy)):
        state = "coord keeps working, but its metrics are missing there."
        _log.warning("Cannot write metrics to PROMETHEUS_MULTIPROC_DIR: %s. %s", cause, sentences(state, remedy))


def _series(families: list[Metric], kind: str) -> Iterator[tuple[str, _Key, float]]:
    """Yield the key in the files, the `_key` and the value of each series of the type `kind`."""
    for family in families:
        if family.type == kind:
            for name, labels, number in _samples(family):
                file_key = encode_key(family.name, name, tuple(labels), tuple(labels.values()), family.documentation)
                yield file_key, _key(name, labels), number


def _key(name: str, labels: dict[str, str]) -> _Key:
    # prometheus_client formats bucket bounds differently, so compare them as floats.
    return name, frozenset((label, float(value) if label == "le" else value) for label, value in labels.items())


def _merged(files: list[str]) -> list[Metric]:
    return list(MultiProcessCollector.merge(files, accumulate=False))  # type: ignore[no-untyped-call]


def _lock_names(families: Iterable[Metric]) -> set[str]:
    """Return the names of the locks that have their own series. Each has a count of losses, even if that is 0."""
    losses = (family for family in families if family.name == "coord_named_lock_losses")
    return {sample.labels["name"] for family in losses for sample in family.samples} - {names.OTHER}


def _in_files() -> dict[_Key, float]:
    """Return the sums of coord's counters in the files of all processes."""
    families = _merged([file for kind in COUNTER_TYPES for file in matching(f"{kind}_*.db")])
    samples = (sample for family in families if family.name.startswith("coord_") for sample in family.samples)
    return {_key(sample.name, sample.labels): sample.value for sample in samples}


def _samples(family: Metric) -> Iterator[tuple[str, dict[str, str], float]]:
    """Yield the samples as the multiprocess files store them: buckets are not cumulative, and histograms have no
    count."""
    below = 0.0
    for sample in family.samples:
        if sample.name.endswith("_bucket"):
            yield sample.name, sample.labels, sample.value - below
            below = sample.value
        elif sample.labels and not (family.type == "histogram" and sample.name.endswith("_count")):
            yield sample.name, sample.labels, sample.value
