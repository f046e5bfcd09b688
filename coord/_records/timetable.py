"""The due times of a schedule: a cron expression in a time zone, or a fixed interval.

All times are seconds since 1970. Nothing here reads a clock.
"""

import hashlib
import math
import os
import re
import zoneinfo
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from datetime import UTC, datetime, timedelta, tzinfo
from functools import lru_cache
from itertools import islice, pairwise, takewhile
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError

from coord._platform import forks
from coord._platform.interrupts import reraise_interrupt
from coord._text.strings import plain
from coord.errors import ConfigurationError

#: The prefix of the config keys that describe schedules. The job's name, a slash and a hash of the timetable follow.
SCHEDULES = "coord/schedule/"
#: Each process that runs schedules has ephemeral keys under this prefix: see `serving_key`. Their values list the keys
#: of its schedules, without the prefix SCHEDULES.
SERVING = "coord/serving/"
#: Like SERVING, with the names of the schedules and sets that a process declares, while no process serves them.
#: The permission `write=coord/once` includes this prefix.
UNSERVED = "coord/once-unserved/"
#: Separates the owner from the page number in such a key.
_PAGE_MARK = "~+"

_DAY_MINUTES = 24 * 60
_YEAR = 366 * 86_400
_YEAR_5000 = 95_617_584_000
_INTERVAL_MIN, _INTERVAL_MAX = 1, 10 * _YEAR
_EXPRESSION_LENGTH_MAX = 256
#: The rarest dates, such as a Monday that is 29 February, are at most 40 years apart.
_SEARCH_YEARS = 50
#: The shortest period of an expression is searched among this many due times.
_PERIOD_SAMPLES = 128
#: 2026-01-01. An expression without a due time in the `_SEARCH_YEARS` after this is rejected.
_RECENT = 1_767_225_600
#: The longest time for which a busy worker postpones a run.
_WAIT_SECONDS_MAX = 300.0
#: Deducted from each wait, because a busy process needs all of a short window to start its runs.
_MARGIN_SECONDS = 1.0
#: Debian's cron has these, and cronsim does not.
_ALIASES = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
#: The fields of a cron expression, each with its number of values.
_FIELDS = {"minute": 60, "hour": 24, "day of the month": 31, "month": 12, "weekday": 7}
#: Excludes paths, and files in the database that differ between hosts, such as `localtime`.
_ZONE_NAME = re.compile(r"[A-Z][\w+-]{0,31}(/[\w+-]{1,32}){0,2}", re.ASCII)


class Timetable:
    """Computes the due times of the schedule `when` in the time zone `tz`. Raises ConfigurationError if either argument
    is invalid.

    `when` is a cron expression with five fields, or an interval in seconds, which is counted from 1970.
    """

    def __init__(self, when: str | float, tz: str) -> None:
        #: Both are plain values, and equal for spellings that differ only in white space or in the type of number.
        self.when = _check_expression(when) if isinstance(when, str) else _check_interval(when)
        self.tz = plain(tz)
        self.zone = _load_zone(self.tz)
        if self.after(_RECENT) is None:
            raise ConfigurationError(
                f"when={self.when!r} is never due in the time zone {self.tz}. Check the day, month and weekday fields."
            )

    def after(self, t: float) -> float | None:
        """Return the first due time later than `t`, or None if there is none in the next 50 years."""
        if isinstance(self.when, str):
            return _cron_after(self.when, self.zone, math.floor(t))
        return _multiple(self.when, t, 1)

    def latest(self, t: float) -> float | None:
        """Return the newest due time at or before `t`, or None if there is none in the last 50 years."""
        if not isinstance(self.when, str):
            return _multiple(self.when, t, 0)
        # Iterating in reverse, cronsim misses a due time when it starts in a repeated hour. So search with `after`.
        span = 60
        while (due := self.after(t - span)) is None or due > t:
            if span > _SEARCH_YEARS * _YEAR:
                return None
            span = min(span * 32, _SEARCH_YEARS * _YEAR + 1)
        # The result is between `due` and `t`. Bisect, because thousands of due times may be in between.
        while (following := self.after(due)) is not None and following <= t:
            middle = (following + t) / 2
            later = self.after(middle)
            due, t = (later, t) if later is not None and later <= t else (following, middle)
        return due

    def includes(self, t: float) -> bool:
        """Return whether `t` is a due time."""
        return self.after(t - 0.001) == t

    def moment(self, due: float) -> datetime:
        """Return `due` as an aware datetime in the timetable's zone."""
        return datetime.fromtimestamp(due, self.zone)

    def next_moment(self, t: float) -> datetime:
        """Return the first due time later than `t`. The timetable must be a recurring one."""
        due = self.after(t)
        assert due is not None, "the constructor rejects an expression that is never due"
        return self.moment(due)

    def period(self, t: float) -> float:
        """Return the number of seconds between the next two due times after `t`, or infinity if fewer than two
        remain."""
        first = self.after(t)
        second = None if first is None else self.after(first)
        return math.inf if first is None or second is None else round(second - first, 3)

    @property
    def period_floor(self) -> float:
        """A lower bound for the seconds between two due times."""
        return 60 if isinstance(self.when, str) else self.when

    def shortest_period(self) -> float:
        """Return the fewest seconds between two due times, ignoring clock changes."""
        return _shortest_cron_period(self.when) if isinstance(self.when, str) else self.when

    def oversized_step(self) -> str:
        """Describe a cron step that exceeds its field, as in `0 */48 * * *`. Return "" if none does."""
        for text, (field, size) in zip(str(self.when).split(), _FIELDS.items(), strict=False):
            if any(int(step) > size for step in re.findall(r"/(\d+)", text)):
                return (
                    f"The step in {text!r} exceeds the {size} values of the {field} field, so it matches only the "
                    "first value. For a longer period, pass an interval in seconds."
                )
        return ""

    def moves_with(self, offset: timedelta) -> bool:
        """Return whether the due times differ between UTC and a zone with this offset, which must not be zero."""
        if not isinstance(self.when, str) or isinstance(self, SingleTime):
            return False
        minute, hour, *days = self.when.split()
        if not _includes_every_day(" ".join(days)):
            return True
        due = _minutes_of_day(minute, hour)
        return due != {(each + offset // timedelta(minutes=1)) % _DAY_MINUTES for each in due}

    def path(self, name: str) -> str:
        """Return the config key that stores this schedule for the job `name`."""
        digest = hashlib.sha256(f"{self.when} {self.tz}".encode()).hexdigest()
        return f"{SCHEDULES}{name}/{digest[:12]}"


class SingleTime(Timetable):
    """A timetable with only the due time `due`. Its `when` is the period key of that time."""

    def __init__(self, due: float, tz: str) -> None:
        if not 0 <= due < _YEAR_5000:
            raise ConfigurationError("The time of a single run is out of range. Pass a time from 1970 to 4999.")
        self.due = round(due, 3)
        self.when = period_key(due)
        self.tz = plain(tz)
        self.zone = _load_zone(self.tz)

    def after(self, t: float) -> float | None:
        return self.due if t < self.due else None

    def latest(self, t: float) -> float | None:
        return None if t < self.due else self.due

    @property
    def period_floor(self) -> float:
        return math.inf


def stored_timetable(when: object, tz: object) -> Timetable:
    """Return the timetable for the fields of a config key. Raises ConfigurationError if they are invalid."""
    return _shared_timetable(when if isinstance(when, int | float) else str(when), str(tz))


@lru_cache(maxsize=256)
def _shared_timetable(when: str | float, tz: str) -> Timetable:
    with suppress(ValueError):
        if is_due_key(when):
            return SingleTime(datetime.fromisoformat(str(when)).timestamp(), tz)
    return Timetable(when, tz)


def serving_key(owner: str, page: int, prefix: str = SERVING) -> str:
    """Return the config key with part number `page`, from 0, of the schedules that a session's owner announces."""
    return f"{prefix}{owner}{_PAGE_MARK}{page}" if page else prefix + owner


def serving_owner(key: str, prefix: str = SERVING) -> str:
    """Return the owner whose schedules the config key `key` lists."""
    return key.removeprefix(prefix).partition(_PAGE_MARK)[0]


def period_key(due: float) -> str:
    """Return the period key of the run at `due`, such as `2026-03-29T01:00:00+00:00`. Keys sort by time."""
    moment = datetime.fromtimestamp(round(due, 3), UTC)
    return moment.isoformat(timespec="milliseconds" if moment.microsecond else "seconds")


def is_due_key(value: object) -> bool:
    """Return whether `value` has the form of a `period_key`."""
    return isinstance(value, str) and value.endswith("+00:00")


def _multiple(interval: float, t: float, ahead: int) -> float:
    """Round `t` down to a multiple of `interval`, and add `ahead * interval`."""
    # Whole milliseconds, so that an instant is the same float in every timetable.
    step, count = round(interval * 1000), round(t / interval)
    if count * step / 1000 > t:
        count -= 1
    return (count + ahead) * step / 1000


@lru_cache(maxsize=256)
def _shortest_cron_period(expression: str) -> float:
    start = datetime.fromtimestamp(_RECENT, UTC)
    gaps = (b - a for a, b in pairwise(islice(_cron(expression, start), _PERIOD_SAMPLES)))
    return min((gap.total_seconds() for gap in gaps), default=math.inf)


@lru_cache(maxsize=256)
def _minutes_of_day(minute: str, hour: str) -> frozenset[int]:
    start = datetime.fromtimestamp(_RECENT, UTC)
    due = takewhile(lambda moment: moment <= start + timedelta(days=1), _cron(f"{minute} {hour} * * *", start))
    return frozenset(moment.hour * 60 + moment.minute for moment in due)


@lru_cache(maxsize=64)
def _includes_every_day(days: str) -> bool:
    """Return whether the last three fields of an expression match each day of a year, as `* * 0-6` does."""
    start = datetime.fromtimestamp(_RECENT, UTC)
    due = islice(_cron(f"0 0 {days}", start), 365)
    return all(moment == start + timedelta(days=number) for number, moment in enumerate(due, 1))


def _cron(expression: str, start: datetime) -> CronSim:
    # Older releases of cronsim read "5-5/10" as "5/10", so workers would disagree on the due times.
    return CronSim(re.sub(r"(?i)\b(\w+)-\1/0*[1-9]\d*", r"\1", expression), start)


@lru_cache(maxsize=1024)  # many items of a set have the same timetable
def _cron_after(expression: str, zone: tzinfo, t: int) -> float | None:
    start = datetime.fromtimestamp(t, zone)
    minute, hour, *_ = expression.split()
    if not minute.startswith("*") and not hour.startswith("*"):
        # cronsim applies Debian's rules for fixed times. It ignores `fold`, so it may return times that have passed.
        return next((due for due in map(datetime.timestamp, _cron(expression, start)) if due > t), None)
    # In the first pass of a repeated hour, earlier local times will come again.
    repeated = timedelta(seconds=start.replace(fold=1).timestamp() - t)
    found = (next((due for due in _matches(expression, local) if due > t), None) for local in {start, start - repeated})
    return min((due for due in found if due is not None), default=None)


def _matches(expression: str, start: datetime) -> Iterator[float]:
    """Yield the timestamps that match `expression` in local time, starting after the local time of `start`."""
    # Given a zone, cronsim's results depend on `start` where clocks change at midnight or within an hour.
    for local in _cron(expression, start.replace(tzinfo=None)):
        if local.year > start.year + _SEARCH_YEARS:
            return
        first, second = (local.replace(tzinfo=start.tzinfo, fold=fold).timestamp() for fold in (0, 1))
        if first <= second:  # otherwise the clocks skip this local time
            yield from (first, second)


def _check_expression(when: str) -> str:
    expression = " ".join(plain(when).split())
    expression = _ALIASES.get(expression, expression)
    # cronsim also accepts six fields, but then skips or repeats fixed times when the clocks change.
    if len(expression.split()) != 5:
        problem = "It must have five fields"
    elif len(expression) > _EXPRESSION_LENGTH_MAX:
        problem = f"It has more than {_EXPRESSION_LENGTH_MAX} characters"
    else:
        try:
            _cron(expression, datetime.fromtimestamp(_RECENT, UTC))
        except CronSimError as error:
            problem = str(error)
            if "-sun" in expression.lower():
                problem += ". A range cannot end with SUN, so write 7 there, as in SAT-7"
        else:
            return expression
    raise ConfigurationError(
        f"when={plain(when)!r:.100} is not a valid cron expression. {problem}. Pass minute, hour, day of the month, "
        "month and weekday, such as '0 2 * * *', or a number for an interval in seconds."
    )


def _check_interval(when: object) -> float:
    if isinstance(when, bool) or not isinstance(when, int | float) or not _INTERVAL_MIN <= when <= _INTERVAL_MAX:
        raise ConfigurationError(
            f"when={when!r:.100} is not a valid interval. Pass a number of seconds from {_INTERVAL_MIN} to "
            f"{_INTERVAL_MAX} (ten years), or a cron expression such as '0 2 * * *'."
        )
    seconds = round(float(when), 3)
    return int(seconds) if seconds.is_integer() else seconds


def _load_zone(tz: object) -> tzinfo:
    if tz == "UTC":  # needs no database
        return UTC
    if isinstance(tz, str) and _ZONE_NAME.fullmatch(tz):
        if zone := _find_zone(tz):
            return zone
        if not _find_zone("Etc/UTC"):
            raise ConfigurationError(
                f"tz={tz!r} cannot be loaded. This system has no time zone database. Install the tzdata package: "
                "pip install tzdata"
            )
    raise ConfigurationError(
        f"tz={tz!r:.100} is not the name of a known time zone. Pass a string from the IANA database, such as "
        "'Europe/Berlin' or 'UTC'."
    )


def _find_zone(name: str) -> ZoneInfo | None:
    is_system_zone = any(os.path.isfile(os.path.join(directory, name)) for directory in zoneinfo.TZPATH)
    # zoneinfo imports this package for any other zone.
    package = ".".join(["tzdata", "zoneinfo", *name.split("/")[:-1]])
    try:
        with nullcontext() if is_system_zone else forks.importing(package):
            return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:  # the last two: another kind of file, or a directory
        reraise_interrupt(error)
        return None


def wait_limit(window: float) -> float:
    """Return for how many seconds a busy worker may postpone a run that must start within `window` seconds."""
    return min(max(window / 2 - _MARGIN_SECONDS, 0.0), _WAIT_SECONDS_MAX)
