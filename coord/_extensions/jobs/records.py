"""The outcomes, defaults and argument checks of jobs, shared by the library and `coord once`."""

from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from coord._consensus.machine.job_usage import NEWEST as NEWEST
from coord._consensus.machine.job_usage import RETRY_DELAYS as RETRY_DELAYS
from coord._consensus.names import shown_job
from coord._features.usage.arguments import check_address
from coord._records.job_record import DONE as DONE
from coord._records.job_record import FAILED as FAILED
from coord._records.job_record import RUNNING as RUNNING
from coord._records.job_summary import PAUSED as PAUSED
from coord._records.job_summary import RECORDS as RECORDS
from coord._records.job_summary import job_of as job_of
from coord._records.job_summary import record_path as record_path
from coord._text.strings import plain
from coord.errors import ConfigurationError

#: The values of `JobRun.outcome`, besides DONE and PAUSED.
RAN, BUSY, RESTING, GIVEN_UP, NOT_NOW = "ran", "busy", "resting", "given_up", "not_now"

#: The defaults of `keep` and `retry`.
KEEP_SECONDS, RETRY_SECONDS = 172_800.0, 60.0
#: If `keep` is omitted, finished work is remembered for up to this many days. See `coord._extensions.jobs.retention`.
REMEMBERED_DAYS = 40
DAY_SECONDS = 86_400.0
#: After an outage, the worker of an interrupted run has this many session TTLs to acquire the job's lock again. Its
#: old session and the default lock-delay can use up two of them.
SURVIVOR_TTLS = 3
#: The maximum size of a period key, in UTF-8 bytes.
_KEY_BYTES_MAX = 200


class _Omitted(float):
    pass


#: The default of `keep`. Unlike an explicit value, with which programs throttle, it lets a record last longer.
DEFAULT_KEEP: float = _Omitted(KEEP_SECONDS)


@dataclass(slots=True, frozen=True)
class JobRun:
    """The result of calling a job."""

    #: "ran" if this call ran the function. Otherwise, the reason why it did not. "done": the job has already completed
    #: for this period key. "busy": another worker is running the job or holds its lock, or `leader_only` or
    #: `locked` below the job's decorator has skipped it. "resting": the job failed less than `retry` seconds ago.
    #: "given_up": the job was started `attempts` times without success. "not_now": the key function returned None.
    #: "paused": the job is paused.
    outcome: str
    key: str | None
    #: The function's return value; None if it was not called.
    result: Any = None


def check_duration(what: str, seconds: object) -> None:
    """Raise ConfigurationError unless the argument `what` is None or a positive number of seconds."""
    if seconds is not None and (
        not isinstance(seconds, int | float) or isinstance(seconds, bool) or not 0 < seconds < 1e9
    ):
        raise ConfigurationError(
            f"{what}={seconds!r} is invalid. Pass None, or a positive number of seconds that is less than a billion."
        )


def check_flag(what: str, value: object) -> bool:
    if not isinstance(value, bool):
        raise ConfigurationError(f"{what}={value!r:.100} is invalid. Pass True or False.")
    return value


def check_due(name: str, due: object) -> datetime | None:
    """Return the `due` argument for the schedule `name`. Raises TypeError or ValueError if it is invalid."""
    if due is not None and not isinstance(due, datetime):
        raise TypeError(f"due={due!r:.100} is not a datetime. Pass a time when {shown_job(name)} is due.")
    if due is not None and due.utcoffset() is None:
        raise ValueError(f"due={due} has no time zone. Pass an aware datetime.")
    return due


def check_key(key: object) -> str:
    """Return the period key as a plain str. Raises ConfigurationError if it is invalid."""
    key = plain(key)
    with suppress(UnicodeEncodeError):  # a lone surrogate
        if isinstance(key, str) and 0 < len(key.encode()) <= _KEY_BYTES_MAX:
            check_address(key, "job key")
            return key
    raise ConfigurationError(
        f"key={key!r:.100} is invalid. Pass a string that names the period, such as '2026-12-20'. The string must be "
        f"valid Unicode and have 1 to {_KEY_BYTES_MAX} bytes in UTF-8."
    )
