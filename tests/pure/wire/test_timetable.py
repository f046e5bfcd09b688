"""The due times of cron expressions and intervals, and the rejection of invalid timetables."""

import enum
import math
import sys
import zoneinfo
from datetime import datetime, timedelta

import pytest

from coord import ConfigurationError
from coord._records import timetable as module
from coord._records.timetable import Timetable, period_key
from support import dst_cases


def utc(text):
    return datetime.fromisoformat(text + "+00:00").timestamp()


def check_due_times(timetable, due, instants):
    """Check both directions against `due`, which lists every due time from before the instants to after them."""
    for t in instants:
        assert timetable.after(t) == min(each for each in due if each > t), period_key(t)
        assert timetable.latest(t) == max(each for each in due if each <= t), period_key(t)


@pytest.fixture(params=[2 * 3600, pytest.param(300, marks=pytest.mark.slow)], ids=["sparse", "dense"])
def sample(request):
    """Return a function that lists the instants to check: every five minutes within three hours of the clock change,
    and at the parameter's interval elsewhere."""

    def instants(start, end, change):
        start, end = int(start), int(end)
        return [t for t in range(start, end, 300) if abs(t - change) <= 3 * 3600 or (t - start) % request.param == 0]

    return instants


@pytest.mark.parametrize("case", dst_cases.CASES, ids=lambda case: case.id)
def test_daylight_saving_follows_debian_cron(case, sample):
    timetable = Timetable(case.when, dst_cases.ZONE)
    before = timetable.latest(case.start)
    assert before <= case.start
    edges = [due + offset for due in case.due for offset in (-0.5, 0, 0.5)]
    change = min(dst_cases.CHANGES.values(), key=lambda change: abs(change - case.start))
    instants = [*sample(case.start, case.due[-1], change), *edges[:-2]]
    check_due_times(timetable, [before, *case.due], instants)


@pytest.mark.parametrize(
    "due",
    [
        ("2026-03-28 01:30", "2026-03-29 01:00", "2026-03-30 00:30"),
        ("2026-10-24 00:30", "2026-10-25 00:30", "2026-10-26 01:30"),
    ],
)
def test_a_skipped_or_repeated_time_is_due_once(due, sample):
    due = list(map(utc, due))
    check_due_times(Timetable("30 2 * * *", "Europe/Berlin"), due, sample(due[0], due[-1], change=due[1]))


@pytest.mark.parametrize(
    ("tz", "change", "hour"),
    [
        ("America/Santiago", "2026-09-06 04:00", 0),  # skips midnight
        ("America/Santiago", "2026-04-05 03:00", 23),
        ("America/Havana", "2026-11-01 05:00", 0),
        ("Australia/Lord_Howe", "2026-10-03 15:30", 3),  # by half an hour
        ("Australia/Lord_Howe", "2026-04-04 15:00", 1),
        ("Pacific/Chatham", "2026-09-26 14:00", 3),  # at 02:45
        ("Pacific/Chatham", "2026-04-04 14:00", 2),
    ],
)
def test_a_wildcard_is_due_whenever_the_local_time_matches(tz, change, hour):
    change, zone = int(utc(change)), zoneinfo.ZoneInfo(tz)
    before, after = (datetime.fromtimestamp(change + offset, zone) for offset in (-1, 0))
    assert before.utcoffset() != after.utcoffset()
    local = {t: datetime.fromtimestamp(t, zone) for t in range(change - 9 * 86400, change + 9 * 86400, 900)}
    due = [t for t, moment in local.items() if moment.hour == hour and moment.weekday() >= 5]
    check_due_times(Timetable(f"*/15 {hour} * * 6,7", tz), due, range(change - 3 * 3600, change + 3 * 3600, 300))
    sundays = [t for t in due if local[t].weekday() == 6]
    check_due_times(Timetable(f"*/15 {hour} * * 7", tz), sundays, [change - 86400, change - 1, change])


@pytest.mark.parametrize(
    ("when", "last", "following"),
    [
        ("* * * * *", "2026-12-20 12:00", "2026-12-20 12:01"),
        ("@daily", "2026-12-20 00:00", "2026-12-21 00:00"),
        ("@yearly", "2026-01-01 00:00", "2027-01-01 00:00"),
        ("* * * 1-6 *", "2026-06-30 23:59", "2027-01-01 00:00"),
        ("0 0 29 2 *", "2024-02-29 00:00", "2028-02-29 00:00"),
        ("0 0 LW 5 *", "2026-05-29 00:00", "2027-05-31 00:00"),
        ("5-5/10 0 * * *", "2026-12-20 00:05", "2026-12-21 00:05"),
        ("0 0 * 2 MON#5", "2016-02-29 00:00", "2044-02-29 00:00"),
    ],
)
def test_frequent_and_rare_expressions_need_few_steps(when, last, following, monkeypatch):
    timetable, steps, now = Timetable(when, "UTC"), [], utc("2026-12-20 12:00:30")
    monkeypatch.setattr(timetable, "after", lambda t, after=timetable.after: steps.append(t) or after(t))
    assert (timetable.latest(now), timetable.after(now)) == (utc(last), utc(following))
    assert len(steps) <= (3 if when == "* * * * *" else 60)


@pytest.mark.parametrize("seconds", [1, 1.001, 1.1, 4 / 3, 7, 30.0, 86400, 316_224_000])
def test_an_interval_counts_from_1970(seconds):
    timetable, now = Timetable(seconds, "Asia/Tokyo"), utc("2026-12-20 12:00:00.123")
    due = timetable.latest(now)
    assert due <= now < timetable.after(now)
    keys = []
    for _ in range(200):
        assert round(due * 1000) % round(seconds * 1000) == 0
        following = timetable.after(due)
        assert timetable.period(due) == round(following - due, 3) == round(seconds, 3)
        assert timetable.latest(due) == timetable.latest(math.nextafter(following, 0)) == due
        keys.append(period_key(due))
        due = following
    assert keys == sorted(set(keys))


def test_equal_instants_have_one_key():
    now = utc("2026-07-01 23:59:59.900")
    timetables = [("0 2 * * *", "Europe/Berlin"), ("@daily", "UTC"), (1.2, "UTC"), (60, "Asia/Tokyo")]
    assert {period_key(Timetable(*each).after(now)) for each in timetables} == {"2026-07-02T00:00:00+00:00"}


def test_a_moment_is_in_the_zone_of_the_timetable():
    timetable = Timetable("0 * * * *", "Europe/Berlin")
    assert timetable.moment(utc("2026-10-25 00:00")).isoformat() == "2026-10-25T02:00:00+02:00"
    assert timetable.moment(utc("2026-10-25 01:00")).isoformat() == "2026-10-25T02:00:00+01:00"
    assert timetable.period(utc("2026-10-25 00:00")) == 3600


def test_the_path_depends_only_on_the_name_and_the_timetable():
    class Text(str, enum.Enum):  # noqa: UP042 - unlike a StrEnum, it formats as its name
        WHEN, TZ = "0 2 * * *", "Europe/Berlin"

    # Stored: another hash would make every schedule look new after an upgrade.
    assert Timetable("30 2 * * *", "Europe/Berlin").path("a/b") == "coord/schedule/a/b/d32ab5320979"
    spellings = [
        [("0 2 * * *", "Europe/Berlin"), (" 0  2 * *\t*\n", "Europe/Berlin"), (Text.WHEN, Text.TZ)],
        [("0 2 * * *", "UTC")],
        [(30, "UTC"), (30.0, "UTC")],
        [(30.5, "UTC")],
    ]
    paths = [{Timetable(*each).path("a") for each in same} for same in spellings]
    assert [len(each) for each in paths] == [1, 1, 1, 1]
    assert len(set.union(*paths)) == 4


@pytest.mark.parametrize(
    ("when", "message"),
    [
        *((when, "five fields") for when in ("", "30", "* * * *", "0 30 2 * * *", "@reboot")),
        ("60 * * * *", "Bad minute"),
        ("\ud800 * * * *", "Bad minute"),
        ("*/0 * * * *", "Bad minute"),
        ("0 0 30 2 *", "Bad day-of-month"),
        ("0," * 5000 + "0 * * * *", "more than 256 characters"),
        ("0 0 */31 * MON#2", "never due"),
        ("*/30 2 * 3 0L", "never due in the time zone Europe/Berlin"),
        *((when, "not a valid interval") for when in (0, -5, 0.999, 1e-320, 1e9, 10**400, math.inf, math.nan)),
        *((when, "not a valid interval") for when in (True, None, b"* * * * *", timedelta(seconds=30))),
    ],
    ids=lambda value: ascii(value)[:30],
)
def test_an_invalid_when_is_rejected(when, message):
    with pytest.raises(ConfigurationError, match=message) as caught:
        Timetable(when, "Europe/Berlin")
    assert len(str(caught.value)) < 400


@pytest.mark.parametrize(
    "tz",
    [
        *("", "Mars/Olympus", "Europe", "+02:00", "Europe/Berlin\n", "Europe/Berlin\0", "X" * 5000, None, 1),
        *("localtime", "zone.tab", "right/UTC", "/usr/share/zoneinfo/UTC", "Europe/../UTC", "../zoneinfo/UTC"),
    ],
    ids=lambda value: ascii(value)[:30],
)
def test_an_invalid_zone_is_rejected(tz):
    with pytest.raises(ConfigurationError, match="not the name of a known time zone"):
        Timetable(60, tz)


def test_every_zone_of_the_database_is_accepted():
    # Some builds of the database include this file, and conda's also has it under "build/etc/".
    for tz in (tz for tz in zoneinfo.available_timezones() if not tz.endswith("localtime")):
        assert Timetable(60, tz).tz == tz


def test_only_utc_works_without_a_time_zone_database(monkeypatch):
    monkeypatch.setattr(module, "ZoneInfo", zoneinfo.ZoneInfo.no_cache)
    for name in {"tzdata", *(name for name in sys.modules if name.startswith("tzdata."))}:
        monkeypatch.setitem(sys.modules, name, None)
    zoneinfo.reset_tzpath([])
    try:
        assert Timetable("0 2 * * *", "UTC").after(0) == 7200
        with pytest.raises(ConfigurationError, match="pip install tzdata"):
            Timetable("0 2 * * *", "Europe/Berlin")
    finally:
        zoneinfo.reset_tzpath()


@pytest.mark.parametrize(
    ("days", "moves"),
    [
        *((days, False) for days in ("* * *", "* * 0-6", "* * 1-7", "1-31 1-12 *", "*/1 * SUN-SAT")),
        *((days, True) for days in ("* * 1-6", "1-30 * *", "* 1-11 *", "* 2-12 *", "L * *")),
    ],
)
def test_an_hourly_expression_depends_on_the_zone_only_if_it_omits_a_day(days, moves):
    assert Timetable(f"0 * {days}", "UTC").moves_with(timedelta(hours=1)) is moves
