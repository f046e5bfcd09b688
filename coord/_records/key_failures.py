"""Decides whether a job whose keys are identifiers is failing.

Such keys are independent, so the latest run does not describe the job. One success must not hide many failures, and one
declined payment must not cause an alert.
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import takewhile
from operator import attrgetter
from typing import NamedTuple

from coord._consensus.machine.job_selection import RECENT_MAX
from coord._records.job_record import DONE, RUNNING
from coord._records.job_state import StoredRun
from coord._records.job_summary import JobSummary, KeyCounts
from coord._text.strings import first_line

_WINDOW_SECONDS = 3600.0
#: A job is failing if this many keys have failed, and they are either its latest keys or this share of the window.
_FAILED_MIN = 3
_SHARE_MIN = 0.2


class KeyResult(NamedTuple):
    """The part of a key's record that is needed for counting."""

    revision: int
    #: When the latest attempt ended, or else started, as a Unix timestamp.
    at: float
    #: None if the key is done, which saves memory for most keys.
    unfinished: StoredRun | None


def key_results(runs: Iterable[StoredRun]) -> list[KeyResult]:
    return [
        KeyResult(run.revision, run.summary.ended or run.summary.began, None if run.summary.state == DONE else run)
        for run in runs
        if run.has_identifier
    ]


def latest_results(results: Iterable[KeyResult]) -> list[KeyResult]:
    """Return those of a job's results that are counted, the newest first."""
    return sorted(results, key=attrgetter("revision"), reverse=True)[:RECENT_MAX]


def with_key_counts(
    job: JobSummary, latest: Sequence[KeyResult], is_interrupted: Callable[[StoredRun], bool], now: float
) -> JobSummary:
    """Return `job` with the `keys` that follow from its `latest_results`."""

    def is_first_attempt(run: StoredRun) -> bool:
        return run.summary.state == RUNNING and run.summary.tries == 1 and not is_interrupted(run)

    # A key still counts as failed during its retry.
    ended = [one for one in latest if one.unfinished is None or not is_first_attempt(one.unfinished)]
    recent = [one for one in ended if now - one.at < _WINDOW_SECONDS]
    failed = sum(one.unfinished is not None for one in recent)
    # A job that is rarely called never has several failures within the window.
    in_a_row = len(list(takewhile(attrgetter("unfinished"), ended)))
    failures = max(in_a_row, failed if failed >= _SHARE_MIN * len(recent) else 0)
    last = next((one.unfinished.summary for one in ended if one.unfinished), None)
    failing = failures if failures >= _FAILED_MIN else 0
    counts = KeyCounts(failed, len(recent), failing, last.key if last else "", first_line(last.error) if last else "")
    return job._replace(keys=counts)
