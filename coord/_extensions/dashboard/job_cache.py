"""Shares one listing of the jobs between all viewers in a process, and limits the time spent on it."""

import json
import math
import threading
import time
from collections.abc import Sequence
from copy import copy
from functools import cached_property

from coord._concurrency.threads import ReentrantEvent, start_thread, wait_in_slices
from coord._extensions.dashboard.job_rows import STATES, job_row
from coord._extensions.jobs.config_source import ConfigSource
from coord._extensions.jobs.history_cache import HistoryCache
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import Caller, CallerVar
from coord._logs.logs import Log
from coord._platform.clock import clock, timestamp
from coord._platform.own_threads import new_thread
from coord._records.cancelled_run import CancelledRun
from coord._records.work import Work
from coord._records.work_failure import WorkFailure
from coord._reporting.failure_rows import read_cancelled_runs, read_failures
from coord._reporting.job_status import JobStatus, state_of
from coord._reporting.redaction import redacted_cancelled_run, redacted_failure, redacted_job
from coord.errors import CoordError

_log = Log("coord.dashboard")

#: A listing is reused for at least this many seconds, and for this multiple of the CPU time that it took.
_REUSE_SECONDS, _REUSE_FACTOR = 0.5, 10
#: The timeout of each request to the group.
_REQUEST_SECONDS = 3.0
#: A listing that is still in use this many seconds after its expiry is reported as outdated.
_OUTDATED_SECONDS = 5.0
_ROWS_MAX = 10_000


class Listing:
    """The jobs, and the failures of other background work, at one time."""

    def __init__(
        self,
        jobs: dict[str, JobStatus],
        failures: dict[Work, WorkFailure],
        read_at: float,
        cancelled_runs: Sequence[CancelledRun] = (),
        clock_error: float = 0.0,
    ) -> None:
        """Create a listing. `read_at` is the time on `clock` at which the read started."""
        self.jobs, self.read_at, self.now = jobs, read_at, timestamp() - clock_error
        self.clock_error = clock_error
        self.failures = failures
        self.cancelled_runs = cancelled_runs
        names = sorted(jobs, key=lambda name: STATES.index(state_of(jobs[name])))[:_ROWS_MAX]
        # Encoding the whole array in one call would hold the GIL.
        self._rows = {name: self._encode(name) for name in names}

    @property
    def rows(self) -> str:
        """The rows of the jobs as a JSON array, worst first."""
        return f"[{','.join(self._rows.values())}]"

    @cached_property
    def redacted(self) -> Listing:
        """The listing for viewers without a login."""
        shown = copy(self)
        shown.jobs = {name: redacted_job(job) for name, job in self.jobs.items()}
        shown.failures = {work: redacted_failure(failure) for work, failure in self.failures.items()}
        shown.cancelled_runs = [redacted_cancelled_run(run) for run in self.cancelled_runs]
        changed = (name for name in self._rows if shown.jobs[name] is not self.jobs[name])
        shown._rows = self._rows | {name: shown._encode(name) for name in changed}
        return shown

    def _encode(self, name: str) -> str:
        return json.dumps(job_row(name, self.jobs[name], self.now), separators=(",", ":"))


class JobCache:
    """Reads the jobs on demand. A temporary thread does the work, so that no request has to wait for all of it."""

    def __init__(self) -> None:
        self.listing: Listing | None = None
        #: The seconds by which this machine's clock is known to be ahead. The next refresh subtracts them.
        self.clock_error = 0.0
        self._history = HistoryCache()
        self._lock = threading.Lock()
        #: Set when the latest refresh has ended.
        self._ended: ReentrantEvent | None = None
        self._expires_at, self._changed_at, self._failure = -math.inf, -math.inf, ""

    def get(self, caller: Caller, seconds: float) -> tuple[Listing | None, str]:
        """Return the latest listing, and the reason why it is outdated or "". Waits up to `seconds` for a refresh."""
        with self._lock:
            if clock() >= self._expires_at and (self._ended is None or self._ended.is_set()):
                ended = ReentrantEvent()
                thread = new_thread(self._refresh, args=(caller, ended), name="coord-jobs")
                start_thread(thread, clock())
                self._ended = ended
        if self._ended is None or wait_in_slices(self._ended.wait, seconds) or self._failure:
            return self.listing, self._failure
        is_outdated = clock() > self._expires_at + _OUTDATED_SECONDS
        return self.listing, "The jobs are still being read." if is_outdated else ""

    def expire(self) -> None:
        """Make the next request read the jobs again, because this process has changed them."""
        self._changed_at = clock()
        self._expires_at = min(self._expires_at, self._changed_at)

    def _refresh(self, caller: Caller, ended: ReentrantEvent) -> None:
        started_at, cpu_time = clock(), time.thread_time()
        clock_error = self.clock_error
        try:
            store = CoordinatorStore(caller, timeout=_REQUEST_SECONDS)
            source = ConfigSource(caller.config_as_of(False, _REQUEST_SECONDS), store.holders, store.host, clock_error)
            jobs = self._history.list_jobs(source)
            config = caller.config_as_of(False, _REQUEST_SECONDS)
            listing = Listing(jobs, read_failures(config), started_at, read_cancelled_runs(config), clock_error)
            listing.redacted  # noqa: B018 (do this work on this thread, and count the time)
            self.listing, self._failure = listing, ""
        except CoordError as error:
            self._failure = str(error)
        except Exception as error:
            self._failure = f"The jobs cannot be read, because of a {type(error).__name__}. The log has the details."
            _log.exception("The jobs cannot be read for the status page or the admin page.")
        finally:
            reuse = max(_REUSE_SECONDS, _REUSE_FACTOR * (time.thread_time() - cpu_time))
            self._expires_at = clock() + (reuse if self._changed_at < started_at else 0.0)
            ended.set()


JOB_CACHE: CallerVar[JobCache] = CallerVar(JobCache, per_lifetime=True)
