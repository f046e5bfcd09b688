"""Exports node metrics to Prometheus, with one collector per registry regardless of the number of nodes.

This code runs only during a scrape. Nodes keep plain counters, and a scrape reads them without involving the nodes'
loops, so `/metrics` responds even while a loop is stuck.
"""

import threading
import weakref
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from itertools import accumulate
from typing import Any, Protocol

from prometheus_client import REGISTRY, CollectorRegistry, values
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, SummaryMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.multiprocess import MultiProcessCollector
from prometheus_client.registry import Collector

from coord._logs.logs import blocking_logger
from coord._platform.interrupts import call_locked
from coord.metrics.families import FAMILIES, Family, Key
from coord.metrics.siblings import SiblingSource

#: The default registry of prometheus_client, which applications with metrics of their own already serve.
GLOBAL = REGISTRY
Registry = CollectorRegistry

logger = blocking_logger("coord.metrics")


class MetricsSource(Protocol):
    """A node whose metrics are exported."""

    @property
    def name(self) -> str: ...
    @property
    def group(self) -> str: ...

    def read(self) -> Mapping[Key, float]:
        """Return the node's metric values. May be called from any thread, and must not wait for the node's loop."""
        ...


def is_multiprocess() -> bool:
    """Return whether prometheus_client is in multiprocess mode. It checks `PROMETHEUS_MULTIPROC_DIR` at import time."""
    return values.ValueClass is not values.MutexValue


class NodeCollector(Collector):
    """Collects the metrics of all nodes in one registry."""

    def __init__(self, registry: CollectorRegistry | None = None) -> None:
        self._registry = None if registry is None else weakref.ref(registry)
        self._sources: tuple[MetricsSource, ...] = ()
        self._errors = 0

    @property
    def sources(self) -> tuple[MetricsSource, ...]:
        return self._sources

    def add(self, source: MetricsSource) -> None:
        self._sources = (*(kept for kept in self._sources if kept is not source), source)

    def remove(self, source: MetricsSource) -> None:
        self._sources = tuple(kept for kept in self._sources if kept is not source)

    def describe(self) -> Iterable[Metric]:
        """Return the metric families without samples. Without this method, registration would trigger a scrape."""
        # A MultiProcessCollector in the same registry claims the same names.
        return [] if is_multiprocess() else list(_families({}, 0))

    def collect(self) -> Iterable[Metric]:
        if self._shown_through_files():
            return []
        numbers = self._read()
        return _families(numbers, self._errors)

    def _shown_through_files(self) -> bool:
        """Return whether the registry already exports the files that `coord.metrics.multiprocess` writes."""
        collectors = _collectors_of(self._registry and self._registry())
        return is_multiprocess() and any(isinstance(one, MultiProcessCollector) for one in collectors)

    def _read(self) -> dict[str, dict[Key, float]]:
        """Read the metric values of all nodes, and return them grouped by metric family.

        Within a family, each value is keyed by its labels, starting with the group and the node.
        """
        # Two series with the same name and labels would invalidate the whole page, with the application's own metrics.
        # So only the newest node of a name is shown, and a node that cannot be read is counted as an error.
        newest = {(source.group, source.name): source for source in self._sources}
        for source in self._sources:
            if isinstance(source, SiblingSource):
                newest.update({(one.group, one.name): one for one in source.siblings()})
        numbers: dict[str, dict[Key, float]] = defaultdict(dict)
        for (group, name), source in newest.items():
            try:
                for key, value in source.read().items():
                    labels = group, name, *key[1:]
                    numbers[key[0]][labels] = float(value)
            except Exception:
                self._errors += 1
                logger.debug("Could not read node %s of group %s during a scrape.", name, group, exc_info=True)
        return numbers


def _families(numbers: Mapping[str, Mapping[Key, float]], errors: int) -> Iterator[Metric]:
    yield CounterMetricFamily(
        "coord_scrape_errors", "Number of times a node could not be read during a scrape.", value=errors
    )
    for name, family in FAMILIES.items():
        yield _family(name, family, numbers.get(name, {}))


def _family(name: str, family: Family, numbers: Mapping[Key, float]) -> Metric:
    labels = ("group", "node", *family.labels)
    if family.type in ("counter", "gauge"):
        simple = (CounterMetricFamily if family.type == "counter" else GaugeMetricFamily)(
            name, family.help, labels=labels
        )
        for key, value in numbers.items():
            simple.add_metric(key, value)
        return simple
    series: dict[Key, dict[Any, float]] = defaultdict(dict)
    for key, value in numbers.items():
        series[key[:-1]][key[-1]] = value
    if family.type == "summary":
        summary = SummaryMetricFamily(name, family.help, labels=labels)
        for key, parts in series.items():
            summary.add_metric(key, int(parts["count"]), parts["sum"])
        return summary
    histogram = HistogramMetricFamily(name, family.help, labels=labels)
    for key, parts in series.items():
        total, bounds = parts.pop("sum"), sorted(parts)
        texts = [*(f"{bound:g}" for bound in bounds[:-1]), "+Inf"]
        histogram.add_metric(key, list(zip(texts, accumulate(parts[bound] for bound in bounds), strict=True)), total)
    return histogram


#: Reentrant, because a signal handler may stop a node while the interrupted thread is starting or stopping it.
_lock = threading.RLock()
_collectors: weakref.WeakKeyDictionary[CollectorRegistry, NodeCollector] = weakref.WeakKeyDictionary()
#: Maximum time in seconds that a running thread is expected to hold a registry's lock.
_BUSY_SECONDS = 1.0


def register(source: MetricsSource, registry: CollectorRegistry) -> None:
    """Export the metrics of `source` through `registry`. Idempotent.

    Raises ValueError if another collector has registered the same metric names, or if called from a signal handler that
    interrupted code holding the registry's lock.
    """
    with _lock:
        collector = _collectors.get(registry)
        if collector is None:
            if not _is_free(registry):
                raise ValueError(
                    "The metrics registry is locked by the code that this signal handler interrupted. Nothing was "
                    "started. Start the coordinator outside of the handler, or pass registry=None."
                )
            collector = NodeCollector(registry)
            registry.register(collector)
            _collectors[registry] = collector
        collector.add(source)


def unregister(source: MetricsSource, registry: CollectorRegistry) -> None:
    """Stop exporting `source`, if it is registered. The collector is unregistered along with its last source."""
    with _lock:
        collector = _collectors.get(registry)
        if collector is None:
            return
        collector.remove(source)
        # If the registry is locked, the empty collector stays registered and the next source reuses it.
        if not collector.sources and _is_free(registry) and _collectors.pop(registry, None) is not None:
            try:
                registry.unregister(collector)
            except KeyError:
                logger.debug("The collector was already unregistered.")


def _collectors_of(registry: object) -> list[Collector]:
    """Return the collectors of `registry`, which may be None. prometheus_client has no public API for this."""
    return list(getattr(registry, "_collector_to_names", ()))


def _is_free(registry: CollectorRegistry) -> bool:
    """Return whether the registry's lock is available.

    Returns False in a signal handler that interrupted the lock's holder, where waiting for the lock would deadlock.
    The registry's public methods have no timeout, so this function uses the private lock.
    """
    lock = getattr(registry, "_lock", None)
    return lock is None or call_locked(lock, lambda: None, _BUSY_SECONDS)
