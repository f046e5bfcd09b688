"""Defines the state of a job, for `coord job`, `coord once ls`, the dashboard and the metrics.

The job's lock says whether it is running, and revisions order its attempts. Timestamps come from the clocks of
different machines, so they decide only between records of earlier releases that have nothing else to compare.
"""

from collections.abc import Iterable, Mapping, Sequence
from hashlib import sha256
from operator import attrgetter
from typing import NamedTuple

from coord._consensus.names import NameKind, key_job, parse_job
from coord._records.job_record import DONE, RUNNING, RunRecord
from coord._records.job_summary import INTERRUPTED, JobSummary, summarize


class JobHolder(NamedTuple):
    """The holder of a job's lock."""

    owner: str
    session: int
    token: int
    #: Seconds since the grant.
    held: float
    #: The revision of the grant. Only records that were written later can belong to this hold.
    revision: int
    #: With `lock_per_key`: the holders of the keys' own locks, by `key_job`.
    keys: Mapping[str, JobHolder] = frozendict()


def exclusive_holders(name: str, holder: JobHolder) -> Mapping[str, JobHolder]:
    """Return a holder for each run in progress of the job `name`, by the `job_of_lock` of the run's own lock."""
    return holder.keys or {name: holder}


def run_id(lock: str, holder: JobHolder) -> str:
    """Return a text that identifies a run in progress, given an item of `exclusive_holders`.

    In every release, each attempt acquires the lock again, and so gets a new token. Locks that are granted together
    have the same token.
    """
    return sha256(f"{holder.session} {holder.token} {lock}".encode()).hexdigest()[:24]


def holders_by_job(holders: Iterable[tuple[str, JobHolder]]) -> dict[str, JobHolder]:
    """Return a holder for each job. Each of the `holders` comes with the `job_of_lock` of its lock."""
    jobs: dict[str, JobHolder] = {}
    keys: dict[str, dict[str, JobHolder]] = {}
    for lock, holder in holders:
        parsed = parse_job(lock)
        if parsed.kind is NameKind.SLOTS and lock in jobs and holder.held < jobs[lock].held:
            jobs[lock] = holder  # the latest grant shows whether a set makes progress
        elif parsed.kind is NameKind.KEY:
            jobs.setdefault(parsed.name, holder)
            keys.setdefault(parsed.name, {})[lock] = holder
        else:
            jobs.setdefault(lock, holder)
    return jobs | {name: jobs[name]._replace(keys=own) for name, own in keys.items()}


class StoredRun(NamedTuple):
    """The record of one period, with its place in the job's history."""

    summary: JobSummary
    #: The revision at which its latest attempt started or ended.
    position: int
    #: The revisions at which its config key was created and last written.
    created: int
    revision: int
    #: The position of the last success that the record knows of, or 0.
    success: int
    #: The positions of its earlier unsuccessful attempts, as far as they are stored.
    earlier: tuple[int, ...]
    #: Whether its latest attempt used `lock_per_key`, and so may continue after later runs have started.
    has_own_lock: bool = False
    #: Whether the caller also passed the key, which then identifies something like an order instead of a period.
    has_identifier: bool = False

    @property
    def order(self) -> tuple[int, int, float]:
        """A sort key that puts the latest run last."""
        return self.position, self.created, self.summary.began

    def belongs_to(self, holder: JobHolder | None) -> bool:
        """Return whether `holder` wrote the record. Read the holder after the record."""
        if holder is not None and self.has_own_lock:
            holder = holder.keys.get(key_job(self.summary.name, self.summary.key))
        # If an earlier release supersedes a run in progress, the position is that of the period's first attempt.
        written = self.revision if self.summary.state == RUNNING else self.position
        return holder is not None and written >= holder.revision

    def state(self, holder: JobHolder | None, *, is_latest: bool = True) -> str:
        """Return the state of the record's latest attempt. `is_latest` is whether this is the job's latest run.

        A run records its end before it releases the lock. INTERRUPTED is therefore certain only if the record is still
        unchanged after the holder was read.
        """
        is_held = (is_latest or self.has_own_lock) and self.belongs_to(holder)
        return INTERRUPTED if self.summary.state == RUNNING and not is_held else self.summary.state


def position_of(record: RunRecord, revision: int, created: int = 0) -> int:
    """Return the revision at which the record's latest attempt started or ended. Return `created` if that is unknown.

    Superseding or renewing a record rewrites it, and saves the original revision in it. Earlier releases do not save
    it, and it is invalid after the keys were copied to another group.
    """
    if not record.is_rewritten:
        return revision
    return saved if created <= (saved := record.revision) <= revision else created


def read_run(path: str, value: object, revision: int, created: int = 0, version: int = 0) -> StoredRun | None:
    """Return the run at the config key `path`, or None if the value is not a job record. See `Entry` for the rest."""
    if (summary := summarize(path, value)) is None:
        return None
    record = RunRecord(value)
    # The first releases mark no rewrite, but they write a record only twice per attempt unless it is superseded.
    is_superseded = record.is_from_first_releases and version > 2 * summary.tries
    position = created if is_superseded else position_of(record, revision, created)
    success = position if summary.state == DONE else record.success_revision
    earlier = map(RunRecord, record.earlier) if summary.state != DONE else ()
    failed = tuple(one.revision for one in earlier if one.is_dict and one.state != DONE)
    has_own_lock = record.own_lock
    has_identifier = has_own_lock and record.explicit is True
    success = success if success <= position else 0
    return StoredRun(summary, position, created, revision, success, failed, has_own_lock, has_identifier)


def recent_runs(runs: Sequence[StoredRun]) -> list[StoredRun]:
    """Return those of a job's `runs` that can affect `latest_run`, even in combination with further runs."""
    success = max(run.success for run in runs)
    return [run for run in runs if run.position >= success]


def latest_run(runs: Sequence[StoredRun]) -> StoredRun:
    """Return the latest of a job's `runs`, with the job's last success and failure count in its summary.

    The latest record alone is not enough. It omits runs that were given a different period key explicitly, and it
    contains no history if an earlier release wrote it.
    """
    last = max(runs, key=attrgetter("order"))
    best = max(runs, key=lambda run: (run.success, run.summary.last_success))
    last_success = best.summary.last_success
    if not last.success and last.summary.last_success > last_success:
        return last  # an earlier release has carried over a success whose own record is gone
    failures = sum(_failures_after(best.success, run, run is last) for run in runs)
    if last.summary.last_success == last_success:
        # Its own count includes the runs whose records have expired.
        failures = max(failures, last.summary.failures)
    return last._replace(summary=last.summary._replace(last_success=last_success, failures=failures))


def job_state(name: str, last: StoredRun | None, holder: JobHolder | None, now: float) -> JobSummary | None:
    """Return the state of a job, given the result of `latest_run` and the holder of its lock. None if it has neither.

    A run has no record before it has started, or after it has outlived the record's TTL. Its period key is then "", and
    its start is derived from `now`, a Unix timestamp.
    """
    job = None if last is None else last.summary
    if last is not None and last.state(holder) == INTERRUPTED:
        job = last.summary._replace(state=INTERRUPTED, failures=last.summary.failures + 1)
    if holder is None:
        return job
    if last is not None and last.belongs_to(holder):
        return last.summary._replace(state=RUNNING)
    history = (0.0, 0) if job is None else (job.last_success, job.failures)
    lock, holder = min(holder.keys.items(), key=lambda item: item[1].revision, default=("", holder))
    key = parse_job(lock).part
    return JobSummary(name, *history, key, RUNNING, 1, holder.owner, now - holder.held, None, "")


def _failures_after(success: int, run: StoredRun, is_last: bool) -> int:
    """Count the unsuccessful attempts of `run` after the position `success`, except for one that may be in progress."""
    summary = run.summary
    if summary.state == DONE or run.position < success:
        return 0
    is_open = summary.state == RUNNING
    if run.created <= success:
        ended = sum(position > success for position in run.earlier) + (not is_open)
    elif run.success or not summary.last_success:
        ended = summary.tries - is_open
    else:
        # An earlier release wrote the record. If the run is a repeat, only `failures` omits its successful attempt.
        ended = min(summary.tries - is_open, summary.failures)
    return ended + (is_open and not is_last and not run.has_own_lock)
