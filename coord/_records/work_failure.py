"""The record of the last failure of an election or a shard set. `coord._features.elections.work_failures` writes it."""

from typing import NamedTuple

from coord._consensus.machine.records import KeyRecord
from coord._consensus.machine.values import decode_value
from coord._records.job_attempts import stored_traceback
from coord._records.stored_values import number_in, text_in
from coord.errors import UnstorableValue

#: Followed by "election/NAME" or "shard/NAME".
FAILURES = "coord/failures/"
#: A group keeps this many records, each for this many seconds.
RECORDS_MAX = 100
KEEP_SECONDS = 86_400.0
#: The start of the error that is recorded for work whose event loop is blocked.
BLOCKED_LOOP = "The event loop has not run"
_RETRIES_MAX = 10
#: The limits of `WorkFailure.probation`. Failures that are further apart than the maximum are unrelated.
_PROBATION_SECONDS_MIN = 15.0
_PROBATION_SECONDS_MAX = 600.0


class WorkFailure(NamedTuple):
    """The last failure of an election or a shard set. Times are Unix timestamps from the worker's clock."""

    error: str
    traceback: str
    by: str
    #: The fencing token of the failed term, in decimal. The failure lasts at least as long as that term. May be "".
    token: str
    #: The shard's item, or "" for an election.
    item: str
    at: float
    #: The number of failures that were recorded since the work last recovered.
    failures: int
    #: For the workers that failed recently, the time at which their retry delay ends.
    retries: dict[str, float]
    #: For how many seconds the work must run to count as recovered. A crashing loop also runs between its crashes.
    probation: float
    #: The exception went to the caller of `run` or `lead`, which may handle it.
    raised: bool = False

    @property
    def retry_at(self) -> float:
        """The time by which all failed work is due to have started again."""
        return max(self.retries.values(), default=self.at)

    @property
    def recovers_at(self) -> float:
        return self.retry_at + self.probation

    def following(self, previous: WorkFailure | None, *, is_new: bool = True) -> WorkFailure:
        """Return the record that replaces `previous`. A failure that only persists is not counted again."""
        if previous is None or self.at > previous.retry_at + _PROBATION_SECONDS_MAX:
            return self
        retries = previous.retries | {self.by: max(self.retry_at, previous.retries.get(self.by, 0.0))}
        # Only the application knows when it repeats a call that has raised, so the last interval is the estimate.
        probation = probation_after(self.at - previous.at) if self.raised else self.probation
        has_recovered = not self.raised and self.at >= previous.recovers_at
        return self._replace(
            failures=1 if has_recovered else previous.failures + int(is_new),
            retries=_latest(retries),
            probation=max(probation, previous.probation),
        )


def probation_after(ran: float) -> float:
    """Return how long new work must run to count as recovered, if the failed work ran for `ran` seconds.

    Twice that time shows that a crash loop has ended. A crash after a very long run counts as an isolated failure.
    """
    if ran > _PROBATION_SECONDS_MAX:
        return _PROBATION_SECONDS_MIN
    return min(max(2 * ran, _PROBATION_SECONDS_MIN), _PROBATION_SECONDS_MAX)


def _latest(retries: object) -> dict[str, float]:
    """Return the valid entries of `WorkFailure.retries` that end last."""
    entries = retries.items() if isinstance(retries, dict) else ()
    ordered = sorted((number_in(end) or 0.0, text_in(worker)) for worker, end in entries)
    return {worker: end for end, worker in ordered[-_RETRIES_MAX:]}


def decode_failure(record: KeyRecord) -> WorkFailure | None:
    """Return the failure in `record`, or None if it is malformed. Any writer can create keys under the prefix."""
    try:
        fields = decode_value(record.value)
    except UnstorableValue:
        return None
    if not isinstance(fields, dict) or (at := number_in(fields.get("at"))) is None:
        return None
    return WorkFailure(
        error=text_in(fields.get("error")),
        traceback=stored_traceback(str(fields.get("traceback", ""))),
        by=text_in(fields.get("by")),
        token=text_in(fields.get("token")),
        item=text_in(fields.get("item")),
        at=at,
        failures=int(number_in(fields.get("failures")) or 1),
        retries=_latest(fields.get("retries")),
        probation=number_in(fields.get("probation")) or 0.0,
        raised=fields.get("raised") is True,
    )
