"""Exports a node's metrics in prometheus_client's multiprocess mode (`PROMETHEUS_MULTIPROC_DIR`).

In that mode prometheus_client does not call collectors. Each process keeps its metrics in files, and the process that
serves the scrape aggregates them. The collector's metrics are therefore written to files once a second. The writes run
on a separate thread, because they need a lock that all of the application's metrics share. With `coord.open`, the
process that runs the member writes the metrics of all workers.
"""

from __future__ import annotations

import glob
import logging
import os
import threading
import time
from collections.abc import Iterator
from functools import cache
from typing import Any

from prometheus_client import values
from prometheus_client.metrics_core import Metric
from prometheus_client.multiprocess import MultiProcessCollector

from coord._platform.forks import ForkGuard
from coord.metrics.collector import MetricsSource, NodeCollector
from coord.metrics.shared import SharedSource

logger = logging.getLogger("coord.metrics")

_INTERVAL_SECONDS = 1.0
#: If several processes have run this node, use the latest one's gauges, unless `mark_process_dead` was called for it.
_NEWEST = "livemostrecent"

_Key = tuple[str, frozenset[tuple[str, object]]]


class MultiprocessWriter:
    """Copies one node's metrics to prometheus_client's multiprocess files until `close` is called."""

    def __init__(self, source: MetricsSource, guard: ForkGuard) -> None:
        self._collector = NodeCollector()
        self._collector.add(source)
        self._source, self._guard = source, guard
        #: The gauges that were written last.
        self._shown: set[Any] = set()
        #: The part of each counter that is already in the files, by `_key`. A `SharedSource` does not start at zero,
        #: because earlier processes wrote part of its counts. None until that part has been read.
        self._counted: dict[_Key, float] | None = None if isinstance(source, SharedSource) else {}
        self._pid = os.getpid()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._work, name=f"coord-metrics-{source.name}", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop updating the files. The counts remain, as they do when a process exits. Blocks for at most a second."""
        self._stopping.set()
        self._thread.join(_INTERVAL_SECONDS)

    def _work(self) -> None:
        while not self._stopping.is_set():
            self._write()
            self._stopping.wait(_INTERVAL_SECONDS)
            if os.getpid() != self._pid:
                return  # under gevent the thread is a greenlet, which continues in a forked child
        self._write()
        self._collector.remove(self._source)
        self._write()

    def _write(self) -> None:
        try:
            with self._guard.lock:
                self._write_all()
        except Exception:
            # The files belong to the application: it may have removed them, or their disk may be full.
            logger.debug("Could not write metrics to PROMETHEUS_MULTIPROC_DIR.", exc_info=True)

    def _write_all(self) -> None:
        now, gauges = time.time(), set()
        if self._counted is None:
            self._counted = _in_files()
        for family in self._collector.collect():
            for name, labels, number in _samples(family):
                value = _value(
                    family.type, family.name, name, tuple(labels), tuple(labels.values()), family.documentation
                )
                if family.type == "gauge":
                    value.set(number, timestamp=now)
                    gauges.add(value)
                else:
                    key = _key(name, labels)
                    value.inc(max(0.0, number - self._counted.get(key, 0.0)))
                    self._counted[key] = number
        # A gauge cannot be removed from a file, so it is set to NaN.
        for value in self._shown - gauges:
            value.set(float("nan"), timestamp=now)
        self._shown = gauges


def _key(name: str, labels: dict[str, str]) -> _Key:
    # prometheus_client formats bucket bounds differently, so compare them as floats.
    return name, frozenset((label, float(value) if label == "le" else value) for label, value in labels.items())


def _in_files() -> dict[_Key, float]:
    """Return the sums of coord's counters in the files of all processes."""
    directory = os.environ.get("PROMETHEUS_MULTIPROC_DIR") or os.environ["prometheus_multiproc_dir"]  # noqa: SIM112
    stem = glob.escape(directory)
    files = [file for kind in ("counter", "histogram", "summary") for file in glob.glob(f"{stem}/{kind}_*.db")]
    families = MultiProcessCollector.merge(files, accumulate=False)  # type: ignore[no-untyped-call]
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


@cache
def _value(kind: str, family: str, name: str, labels: tuple[str, ...], chosen: tuple[str, ...], text: str) -> Any:
    """Return the value object for a series. Cached, because prometheus_client keeps every such object forever."""
    return values.ValueClass(kind, family, name, labels, chosen, text, multiprocess_mode=_NEWEST)
