"""Declares the record of a job's run, which is stored as a dict in one config key for each period.

`coord._extensions.jobs.rules` decides what is written. Workers of other releases share the records, and any writer can
replace them. So a key may be absent, unknown or malformed, and a rewrite must preserve every key that it does not set.
"""

from collections.abc import Callable
from typing import Any

from coord._records.stored_values import number_in, text_in

#: The values of a record's `state`.
RUNNING, DONE, FAILED = "running", "done", "failed"
#: The `error` of an interrupted attempt that a later worker has recorded as failed. Its `ended` is the time of that
#: write, and not of the interruption.
CRASHED = "interrupted: the worker died or lost the job's lock"
#: The keys that can be large. They are omitted if a quota leaves no room for them.
DETAILS = "earlier", "traceback"

#: A record keeps this many earlier attempts, with these keys of each.
EARLIER_MAX = 4
_ATTEMPT_KEYS = "state", "tries", "by", "began", "ended", "error", "traceback", "triggered_by"


class _Key[T]:
    """A key of the record, named after its attribute. `read` converts any stored value, or `absent` if none exists."""

    def __init__(self, read: Callable[[Any], T], absent: object = None) -> None:
        self._read = read
        self._absent = absent

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, record: RunRecord, owner: type) -> T:
        if record is None:
            return self  # an access through the class, as by `help`
        return self._read(record.stored.get(self._name, self._absent))


def _state(value: Any) -> str | None:
    return value if value in (RUNNING, DONE, FAILED) else None


def _any_int(value: object) -> int:
    return value if isinstance(value, int) else 0


def _count(value: object) -> int:
    return int(number_in(value) or 0)


def _optional_count(value: object) -> int | None:
    return None if (number := number_in(value)) is None else int(number)


def _flag(value: object) -> bool:
    return value is True


def _optional_flag(value: object) -> bool | None:
    return value if isinstance(value, bool) else None


def _optional_name(value: object) -> str | None:
    return value if isinstance(value, str) else None


def _list(value: object) -> list[Any]:
    return value if isinstance(value, list) else []


class RunRecord:
    """A view of a stored record. An absent or malformed key reads as None, or as the empty value of its type.

    Times are Unix timestamps from the writer's clock, and durations are in seconds.
    """

    # The latest attempt.
    #: RUNNING, DONE or FAILED.
    state: _Key[str | None] = _Key(_state)
    #: How often the job was started in this period. See also `attempt_number`.
    tries: _Key[int] = _Key(_any_int)
    #: The name of the coordinator that started the attempt.
    by: _Key[str] = _Key(text_in)
    #: The member on that coordinator's machine, if any. See `is_written_on`.
    host: _Key[str | None] = _Key(_optional_name)
    #: When the attempt started.
    began: _Key[float | None] = _Key(number_in)
    #: When the attempt ended. None while it is running.
    ended: _Key[float | None] = _Key(number_in)
    #: The description of the attempt's failure.
    error: _Key[str] = _Key(text_in)
    #: The traceback of that failure. Pass it through `stored_traceback` before showing it.
    traceback: _Key[str] = _Key(str, absent="")
    #: The retry delay that started with that failure. See `retry_or`.
    retry: _Key[float | None] = _Key(number_in)
    #: Who asked for the attempt, if a trigger started it.
    triggered_by: _Key[str] = _Key(text_in)
    #: If a trigger started the running attempt during a retry delay: the end of that delay, which still applies if the
    #: attempt is interrupted. Only for display.
    delayed_until: _Key[float | None] = _Key(number_in)

    # The job's settings, for readers that do not know them.
    #: Whether the caller chose the period key, as in a backfill. The first releases do not store it.
    explicit: _Key[bool | None] = _Key(_optional_flag)
    #: The TTL that the record gets once its period is not the current one. Older releases do not store it.
    keep: _Key[float | None] = _Key(number_in)
    #: If `keep` was omitted: the days for which a finished explicit key is remembered. Only `keep` is guaranteed.
    days: _Key[int] = _Key(_count)
    #: The retry delay that applies if the attempt fails or is cancelled. See `delay_or`.
    delay: _Key[float | None] = _Key(number_in)
    #: Whether `attempts` allows no further attempt. Only for display: a later deployment may allow more.
    is_last: _Key[bool] = _Key(_flag)
    #: Whether the attempt used `lock_per_key`, so that other periods may run beside it.
    own_lock: _Key[bool] = _Key(_flag)
    #: With `grace`: the time after which no retry starts. Only for display.
    grace_end: _Key[float | None] = _Key(number_in)
    #: Whether the attempt may continue after an outage. The key is removed when the attempt ends.
    resumable: _Key[bool] = _Key(_flag)

    # The history that each attempt inherits. Older releases write none of it.
    #: When the job's last successful run ended.
    last_success: _Key[float | None] = _Key(number_in)
    #: The revision at which that success was recorded.
    success_revision: _Key[int] = _Key(_count)
    #: The job's attempts that failed or were interrupted since that success.
    failures: _Key[int | None] = _Key(_optional_count)
    #: For a schedule: the latest due time whose run succeeded. See `coord._extensions.jobs.successes`.
    last_due: _Key[float | None] = _Key(number_in)
    #: The attempts of this period that were interrupted.
    crashes: _Key[int] = _Key(_count)
    #: The stored values of this period's earlier attempts, oldest first. Each can be read as a `RunRecord`.
    earlier: _Key[list[Any]] = _Key(_list)

    # The marks of a rewrite, which supersedes or renews the record without starting or ending an attempt.
    #: When the record was last rewritten.
    changed: _Key[float | None] = _Key(number_in)
    #: The revision at which the attempt started or ended. Earlier attempts store it too.
    revision: _Key[int] = _Key(_count)
    #: Whether the latest renewal followed a long time in which the period key was not used.
    was_absent: _Key[bool] = _Key(bool)

    __slots__ = ("is_dict", "stored")

    def __init__(self, value: object) -> None:
        """Read the value of a config key. A value that is not a dict, such as None, reads as an empty record."""
        self.is_dict = isinstance(value, dict)
        #: The value to store, with its unknown and malformed keys. Do not modify it.
        self.stored: dict[str, Any] = value if isinstance(value, dict) else {}

    def updated(self, **values: object) -> RunRecord:
        """Return a copy with `values`. Existing keys keep their position, and new keys follow in the order given."""
        assert values.keys() <= KEYS, f"undeclared keys of a job record: {sorted(values.keys() - KEYS)}"
        return RunRecord(self.stored | values)

    def without(self, *keys: str) -> RunRecord:
        return RunRecord({key: value for key, value in self.stored.items() if key not in keys})

    def history_after(self, position: int) -> list[Any]:
        """Return `earlier` for the next attempt. `position` is the revision at which this one started or ended."""
        latest = {key: self.stored[key] for key in _ATTEMPT_KEYS if key in self.stored} | {"revision": position}
        return [*self.earlier, latest][-EARLIER_MAX:]

    @property
    def retry_at(self) -> float | None:
        """When the period's retry delay ends, or None if the record shows none."""
        if self.state == FAILED and self.ended is not None and self.retry is not None:
            return self.ended + self.retry
        return self.delayed_until if self.state == RUNNING else None

    @property
    def attempt_number(self) -> int:
        """`tries` for display, which is always a plausible number of at least 1."""
        return max(1, _count(self.stored.get("tries")))

    @property
    def last_change(self) -> float:
        """When the record was last written, or 0.0 if that is unknown."""
        return max(self.began or 0.0, self.ended or 0.0, self.changed or 0.0)

    @property
    def is_resumable(self) -> bool:
        """Whether an attempt is in progress that may continue after an outage."""
        return self.state == RUNNING and self.resumable

    # These readings distinguish an absent key from a malformed one.

    @property
    def has_ended(self) -> bool:
        return self.stored.get("ended") is not None

    @property
    def is_rewritten(self) -> bool:
        """Whether the record is marked as superseded or renewed."""
        return "changed" in self.stored

    @property
    def is_from_first_releases(self) -> bool:
        """Whether the writer was a release that marks neither explicit period keys nor rewrites."""
        return "explicit" not in self.stored

    def retry_or(self, default: float) -> float | None:
        """Return `retry`, or `default` if the writer's release did not store it."""
        return self.retry if "retry" in self.stored else number_in(default)

    def delay_or(self, default: float) -> float | None:
        """Return `delay`, or `default` if the writer's release did not store it."""
        return self.delay if "delay" in self.stored else number_in(default)

    def is_written_on(self, host: str | None) -> bool:
        """Return whether the record's timestamps come from the given host's clock.

        Older releases do not store the host, so their records match any host.
        """
        return host is not None and ("host" not in self.stored or self.host == host)

    # Comparisons use the stored values, because reading can make different values equal.

    def has_same_start(self, other: RunRecord) -> bool:
        """Return whether both records describe an attempt with the same number and start time."""
        return self._agrees(other, "tries", "began")

    def is_same_attempt(self, other: RunRecord) -> bool:
        """Like `has_same_start`, but the worker must also be the same."""
        return self._agrees(other, "tries", "by", "began")

    def is_still_running(self, started: RunRecord) -> bool:
        """Return whether the attempt that began with the record `started` is still the latest, and has not ended."""
        return self._agrees(started, "state") and self.is_same_attempt(started)

    def is_unchanged_since(self, started: RunRecord) -> bool:
        """Return whether this is still the record `started`, with which an attempt began."""
        return self._agrees(started, *(key for key in self.stored | started.stored if key not in DETAILS))

    def _agrees(self, other: RunRecord, *keys: str) -> bool:
        return self.is_dict and all(self.stored.get(key) == other.stored.get(key) for key in keys)


#: The names of the declared keys.
KEYS = frozenset(name for name, attribute in vars(RunRecord).items() if isinstance(attribute, _Key))
