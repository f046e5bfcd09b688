"""Warns if a scraped registry shows only one of the machine's workers.

Clients share their metrics only through a metrics port or `PROMETHEUS_MULTIPROC_DIR`. Sharing by default would multiply
the sums of users who scrape each process. The workers find each other by lock files, which works on every backend and
needs no request to the group.
"""

import hashlib
import os

from coord._host import process_locks
from coord._platform.clock import clock
from coord.metrics.export import warn_once

#: The range of the seconds for which two workers must run together. During a reload, a worker overlaps with a much
#: older one, so the required time is the difference between their ages.
_OVERLAP_SECONDS_MIN = 10.0
_OVERLAP_SECONDS_MAX = 120.0


class PartialPageCheck:
    """The check of one client that does not share its metrics."""

    def __init__(self, group: str) -> None:
        self._group = group
        self._started_at = clock()
        self._prefix = ""
        self._lock: process_locks.ProcessLock | None = None
        #: The files of killed workers, which may remain for a long time.
        self._abandoned: set[str] = set()
        self._has_warned = False

    def announce(self, cluster_id: object) -> None:
        """Make this worker visible to the others until `close`. Call this periodically."""
        if self._lock is None:
            digest = hashlib.sha256(repr((self._group, cluster_id)).encode()).hexdigest()[:16]
            self._prefix = f"metrics-{digest}-"
            content = f"{os.getpid()} {self._started_at}"
            self._lock = process_locks.ProcessLock(self._prefix + os.urandom(8).hex(), content)
        self._lock.touch()

    def close(self) -> None:
        if self._lock is not None:
            self._lock.release()

    def on_scrape(self) -> None:
        if self._lock is None or self._has_warned or not self._has_other_worker():
            return
        self._has_warned = True
        warn_once(
            f"This process's metrics page omits the other workers of group {self._group!r} on this machine. If the "
            "workers share one HTTP port, each scrape shows only the worker that answers, so dashboards and alerts are "
            "wrong. Set COORD_METRICS in every process and scrape that port, or use prometheus_client's multiprocess "
            "mode (PROMETHEUS_MULTIPROC_DIR). Scraping each process separately is also fine, and needs no change."
        )

    def _has_other_worker(self) -> bool:
        names = process_locks.names(self._prefix)
        self._abandoned &= names
        for name in names - self._abandoned:
            if (record := process_locks.read(name)) is None:
                continue
            pid, started_at, *_ = record.content.split()
            if not record.is_held:
                self._abandoned.add(name)
            elif int(pid) != os.getpid() and self._outlasts_reload(float(started_at)):
                return True
        return False

    def _outlasts_reload(self, other_started_at: float) -> bool:
        first, second = sorted((self._started_at, other_started_at))
        return clock() - second >= min(max(_OVERLAP_SECONDS_MIN, second - first), _OVERLAP_SECONDS_MAX)
