"""Metrics for a multi-process node. Such a node consists of several `coord.open` workers and their shared member.

Each process publishes its metrics to a file (`coord.metrics.files`), and a scrape in any process aggregates the files.
All processes read the counters from the files, even their own, so that a counter never decreases when a load balancer
sends consecutive scrapes to different workers.

A member rewrites its file periodically, which shows that it is not paused. It starts doing so at the first scrape,
because each write wakes a development server's reloader if the data directory is inside the project. An idle
member's loop and network metrics may therefore be stale for one interval after that scrape. With a `session_ttl` above
40 s, counts can be stale by up to a tenth of it.
"""

import math
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import Any

from coord._concurrency.threads import ReentrantEvent, is_awaited, start_thread
from coord._logs.logs import Log
from coord._logs.warn_once import WarnOnce
from coord._platform import forks
from coord._platform.clock import clock
from coord._platform.own_threads import new_thread
from coord._text.remedies import with_remedy
from coord.metrics.by_name import MetricsReader, MetricsReading, PerNameTotals, with_labels
from coord.metrics.families import Key, Sample
from coord.metrics.files import MetricsDirectory, MetricsFile, ScrapeMark
from coord.metrics.names import REFRESH_SECONDS, Table

_log = Log("coord.metrics")

#: Seconds for which a worker collects changes before it writes. If a write is expensive, as with thousands of held
#: locks, it waits longer, so that publishing takes at most this share of a CPU.
_DELAY_SECONDS, _CPU_SHARE = 0.2, 0.01
#: Seconds between writes for a member, whose metrics change constantly. Also the maximum write delay for a worker.
_INTERVAL_SECONDS = 2.0
#: Seconds after which a member's gauges are too old to show.
_STALE_SECONDS = 5.0
#: Seconds to wait for a thread to become available, and for its first and its last write.
_THREAD_SECONDS = 0.5
#: Seconds that an exiting process waits for its last write. No caller's timeout applies, and the host may be busy.
_EXIT_SECONDS = 5.0
#: The prefixes of the families that change even while a member is idle.
_RESTLESS = (
    "coord_loop_",
    "coord_messages_sent",
    "coord_messages_received",
    "coord_peer_round_trip_",
    "coord_raft_leader_contact_",
)
#: The timestamp of a member's file that is only rewritten after a change.
_UNTIL_CHANGED = math.inf

_publishers: forks.WeakOrderedSet[Publisher] = forks.WeakOrderedSet()


class Publisher:
    """Writes one coordinator's metrics to a file. It uses a dedicated thread, so that a stalled disk delays neither the
    application nor session renewal. In a worker, the thread sleeps until a metric changes."""

    def __init__(self, path: str, reader: MetricsReader, *, member: bool, has_port: bool = False) -> None:
        """Start publishing to the data directory `path`. Raises Unavailable if the thread cannot be started.

        has_port: whether the member serves the metrics on a port.
        """
        self._has_port = has_port
        self.directory, self._reader, self._member = MetricsDirectory(path), reader, member
        self._totals = PerNameTotals(reader, self.directory)
        self.file: MetricsFile | None = None
        #: The counts left by the processes that used the file before.
        self._inherited: dict[Key, float] = {}
        #: The file's content without its timestamp, and the time since which the file is stale (infinity if it is not).
        self._written: dict[str, Any] | None = None
        self._behind_since = clock()
        self._warning = WarnOnce()
        self._closed = False
        self._pid = os.getpid()
        self._changed, self._urgent, self._tried = ReentrantEvent(), ReentrantEvent(), ReentrantEvent()
        reader.counters.listener = self._wake
        self._thread = new_thread(self._run, name="coord-metrics")
        start_thread(self._thread, clock() + _THREAD_SECONDS)
        _publishers.add(self)
        self._tried.wait(_THREAD_SECONDS)  # so that a scrape right after the start has every series
        # These processes end without running atexit functions.
        if forks.is_multiprocessing_child():
            _flush_at_exit(self._pid)
        elif (signal := getattr(sys.modules.get("celery.signals"), "worker_process_shutdown", None)) is not None:
            signal.connect(_flush_all)

    def flush(self) -> None:
        """Write the current metrics before the process exits."""
        if self.runs_here():
            tried = self._tried = ReentrantEvent()
            self._wake(urgent=True)
            tried.wait(_EXIT_SECONDS)

    def close(self) -> None:
        """Write the final counts and release the file. Blocks briefly."""
        self._closed = True
        if os.getpid() == self._pid:
            _publishers.discard(self)
            self._wake(urgent=True)
            if not is_awaited() and threading.current_thread() is not self._thread:
                self._thread.join(_THREAD_SECONDS)

    def current(self, stored: dict[str, Any], table: Table) -> dict[str, Any]:
        """Return this process's own metrics while it serves a scrape. `stored` is the content of its metrics file.

        The gauges are always current. The counters come from the file, unless the file cannot be written.

        table: the scrape's name table. With an older table, the gauges of a new name would be reported as 0.
        """
        content = {**self._content(self._reader.read(), table), "at": clock()}
        if clock() - self._behind_since < _STALE_SECONDS:
            content["counters"] = stored.get("counters", {})
        return content

    def runs_here(self) -> bool:
        return os.getpid() == self._pid

    def _wake(self, urgent: bool) -> None:
        if urgent:
            self._urgent.set()
        self._changed.set()

    def _run(self) -> None:
        # Under gevent the thread is a greenlet, which continues in a forked child.
        while self.runs_here():
            closed, tried, started = self._closed, self._tried, time.thread_time()
            self._reader.counters.published = True
            pause = self._publish()
            tried.set()
            if closed:
                break
            delay = min(_INTERVAL_SECONDS, max(_DELAY_SECONDS, (time.thread_time() - started) / _CPU_SHARE))
            if self._changed.wait(pause):
                self._urgent.wait(delay)
            self._changed.clear()
            self._urgent.clear()
        if self.file is not None:
            self.file.close()

    def _publish(self) -> float | None:
        """Update the file. Return the seconds until the next unconditional update, or None if none is needed."""
        self._behind_since = min(self._behind_since, clock())
        pause = _INTERVAL_SECONDS if self._member else None
        try:
            reading = self._reader.read()
            if self.file is None or self.file.is_deleted():
                self._claim()
            assert self.file is not None
            try:
                self._totals.update(reading)
            except BlockingIOError:
                pause = _DELAY_SECONDS
            finally:
                self._write(self.file, self._content(reading, self._totals.table))
        except Exception as error:
            if not self._closed and self._warning.is_first():
                state = "Until writes succeed, other processes report stale counts for this process."
                _log.warning(
                    "Cannot write metrics to %s: %r. %s", self.directory.path, error, with_remedy(state, error)
                )
            return _INTERVAL_SECONDS
        self._warning.forget()
        # A name that stays in use must not look idle.
        return pause or (REFRESH_SECONDS if reading.holds or reading.waiting or reading.declared else None)

    def _claim(self) -> None:
        file, deleted = self.directory.claim(), self.file
        try:
            inherited = Sample(dict(self._inherited), {})
            inherited.add_counters(file.read().get("counters", {}))
        except BaseException:
            file.close()
            raise
        self.file, self._inherited, self._written = file, inherited.counters, None
        if deleted is not None:
            deleted.close()

    def _write(self, file: MetricsFile, content: dict[str, Any]) -> None:
        compared, at = content, clock()
        if self._member and not self._closed and not self.directory.is_scraped():
            content, at = {**content, "gauges": _steady(content["gauges"])}, _UNTIL_CHANGED
            compared = {**content, "counters": _steady(content["counters"])}
        if compared != self._written:
            file.write({**content, "at": at})
            self._written = compared
        self._behind_since = math.inf

    def _content(self, reading: MetricsReading, table: Table) -> dict[str, Any]:
        sample = self._totals.sample(reading, table)
        inherited = self._inherited
        if table:
            ids = {id for id, _ in table.values()}
            inherited = {key: value for key, value in inherited.items() if not _is_evicted(key, ids)}
        sample.add_counters(inherited)
        return {
            "counters": sample.counters,
            "gauges": sample.gauges,
            "member": self._member,
            "has_port": self._has_port,
            "pid": self._pid,
            "session": reading.session,
            "sessions": reading.sessions,
        }


def member_has_port(path: str) -> bool | None:
    """Return whether the member of the data directory `path` serves a metrics port.

    Return None if that is unknown, because the member publishes no metrics.
    """
    with suppress(OSError):
        for file in MetricsDirectory(path).files():
            content = file.read()
            if content.get("member") and file.has_writer():
                return bool(content["has_port"])
    return None


def _steady(numbers: dict[Key, float]) -> dict[Key, float]:
    return {key: value for key, value in numbers.items() if not str(key[0]).startswith(_RESTLESS)}


def _flush_all(**_: object) -> None:
    """Write the final metrics of a process that is about to exit.

    The publishers stay open, because other threads may still be running.
    """
    for publisher in _publishers.all():
        publisher.flush()


@cache
def _flush_at_exit(pid: int) -> None:
    """Register a final write at exit for the `multiprocessing` child `pid`. Idempotent."""
    sys.modules["multiprocessing.util"].Finalize(None, _flush_all, exitpriority=0)


def _is_evicted(key: Key, ids: set[int]) -> bool:
    return len(key) > 1 and type(key[1]) is int and key[1] not in ids


class SharedSource:
    """Implements `MetricsSource` for all processes of a data directory. It also works in a forked
    child, and while the member is down."""

    def __init__(self, group: str, name: str, path: str) -> None:
        self.group, self.name = group, name
        self._directory = MetricsDirectory(path)
        self._mark: ScrapeMark | None = None

    def read(self) -> dict[Key, float]:
        table = self._directory.names()
        contents = self._contents(table)
        now = clock()
        total = Sample({}, {("coord_up",): 0})
        members = [one for one in contents if one.get("member") and one["gauges"] and now - one["at"] < _STALE_SECONDS]
        # A paused member cannot report that the session of the worker in its own process has expired.
        paused = {one["pid"] for one in contents if one.get("member") and one["gauges"] and one not in members}
        for content in contents:
            total.add_counters(content.get("counters", {}))
            # A file outlives its writer, which may have run a release that stored no pid.
            if content.get("pid") in paused and now - content["at"] >= _STALE_SECONDS:
                continue
            if content in members or not (content.get("member") or any(_has_expired(content, one) for one in members)):
                for key, value in content.get("gauges", {}).items():
                    total.merge_gauge(key, value)
        return with_labels(total, table, now)

    def update_names(self, change: Callable[[Table], Table]) -> None:
        """Change the name table, unless it is busy or cannot be written."""
        with suppress(OSError):  # the publishers log a lasting failure
            self._directory.update(change)

    def _mark_scraped(self) -> float:
        """Ask the member for periodic writes, and return the time of the first such request."""
        with suppress(OSError):  # the member may be testing the lock, so the next scrape tries again
            if self._mark is None or not self._mark.is_valid():
                self._mark = ScrapeMark(self._directory.path)
            return self._mark.since
        return clock()

    def _contents(self, table: Table) -> list[dict[str, Any]]:
        """Return the content of each metrics file. The gauges of processes that have exited are omitted."""
        contents, scraped_since = {}, self._mark_scraped()
        for file in self._directory.files():
            content = contents[file.path] = file.read()
            if content.get("at") == _UNTIL_CHANGED:
                content["at"] = scraped_since  # a member that is not paused resumes its periodic writes
            if not file.has_writer():
                content["gauges"] = {}
        for publisher in _publishers.all():
            if publisher.directory.path == self._directory.path and publisher.runs_here():
                key = str(id(publisher)) if publisher.file is None else publisher.file.path
                contents[key] = publisher.current(contents.get(key, {}), table)
        return [content for content in contents.values() if "counters" in content]


def _has_expired(worker: dict[str, Any], member: dict[str, Any]) -> bool:
    """Return whether the worker's session has ended since the worker last wrote its gauges.

    This check is needed because a paused worker cannot update its own file.
    """
    sessions = member["sessions"]
    return (
        sessions is not None and worker["session"] not in sessions and worker["at"] < member["at"] - _INTERVAL_SECONDS
    )
