"""The rules of `schedule`, without a group or a clock."""

import math

import pytest

from coord._extensions.jobs.order import Place
from coord._extensions.jobs.plan import (
    RENEW_SECONDS,
    Jitter,
    SchedulePlan,
    completed,
    keep_seconds,
    key_ttl,
    parse,
)
from coord._records.timetable import Timetable

HOUR, DAY, YEAR = 3600, 86_400, 365 * 86_400
#: 2026-01-01 00:00 UTC.
T = 1_767_225_600
HOURLY = Timetable(HOUR, "UTC")


class Key:
    """The timetable's key, which the workers of a test share."""

    def __init__(self, timetable=HOURLY):
        self.timetable, self.value, self.writes = timetable, None, 0

    def worker(self, grace=None, jitter=0, immediately=False):
        return SchedulePlan(self.timetable, grace, Jitter("job", jitter), immediately=immediately)

    def check(self, plan, now):
        """Make a check as the timer does, and return the due time that should run."""
        plan.start(now)
        value = plan.refreshed(self.value, lambda *_: False)
        assert value["following"] == self.timetable.after(value["next"])
        self.writes += value != self.value
        self.value = value
        plan.accept(value)
        return plan.pending()

    def run(self, plan, now):
        if (due := self.check(plan, now)) is not None:
            self.value = completed(self.timetable, self.value, due, now, ran=True)
            plan.finish()
        return due


def test_a_new_schedule_waits_for_its_first_due_time():
    key = Key()
    plan = key.worker()
    assert key.run(plan, T + 5) is None
    times = {"since": T + 5, "next": T + HOUR, "following": T + 2 * HOUR, "renewed": T + 5}
    assert key.value == {"when": HOUR, "tz": "UTC", **times}
    assert key.run(key.worker(), T + 10) is None
    assert key.run(plan, T + HOUR) == T + HOUR
    assert key.value["next"] == T + 2 * HOUR
    assert key.run(plan, T + HOUR + 1) is None


def test_the_following_due_time_is_stored_for_an_uneven_timetable():
    key = Key(Timetable("0 9,10 * * *", "UTC"))
    plan = key.worker()
    key.run(plan, T)
    assert (key.value["next"], key.value["following"]) == (T + 9 * HOUR, T + 10 * HOUR)
    key.run(plan, T + 9 * HOUR)
    assert (key.value["next"], key.value["following"]) == (T + 10 * HOUR, T + DAY + 9 * HOUR)


def test_only_the_newest_due_time_runs_after_an_outage():
    key = Key()
    key.run(key.worker(), T + 5)
    assert key.check(key.worker(), T + 20 * HOUR + 900) == T + 20 * HOUR
    assert key.value["next"] == T + HOUR


def test_a_restart_does_not_repeat_the_last_run_even_without_its_record():
    key = Key()
    key.run(key.worker(), T + 5)
    key.run(key.worker(), T + HOUR)
    assert key.run(key.worker(), T + HOUR + 900) is None


@pytest.mark.parametrize(("grace", "last"), [(None, HOUR - 0.001), (60, 60), (DAY, HOUR - 0.001)])
def test_a_run_may_start_within_grace_and_before_the_next_due_time(grace, last):
    plan = SchedulePlan(HOURLY, grace)
    plan.start(T)
    assert [plan.may_start(T + late) for late in (-1, 0, last, last + 0.002)] == [False, True, True, False]


@pytest.mark.parametrize(
    ("when", "grace", "delays"),
    [
        (HOUR, None, [0, 1, 3, 9, 1800]),
        ("* * * * *", None, [0, 1, 3, 9, 30]),
        (HOUR, 8, [0, 1, 3, 4, 4]),
        (1, None, [0, 0.5, 0.5, 0.5, 0.5]),
        (HOUR, 0.25, [0, 0.125, 0.125, 0.125, 0.125]),
    ],
)
def test_backups_wait_longer_and_longer_and_all_fit_into_the_period_and_grace(when, grace, delays):
    plan = SchedulePlan(Timetable(when, "UTC"), grace)
    plan.start(T)
    window = plan.window(T)
    assert [Place(rank, 9002, 9000).delay(window) for rank in (0, 1, 2, 3, 8999)] == delays
    assert delays[-1] < Place(9000, 9002, 9000).delay(window) < Place(9001, 9002, 9000).delay(window) < window


def test_a_due_time_that_passed_during_a_run_follows_immediately():
    key = Key()
    plan = key.worker()
    key.check(plan, T + 5)
    plan.advance(T + HOUR + 10)
    assert plan.pending() == T + HOUR and plan.may_start(T + HOUR + 10)


def test_jitter_is_spread_over_its_range_and_is_the_same_in_every_release():
    delays = [Jitter("job", 600).start(T + hour * HOUR, None) - T - hour * HOUR for hour in range(200)]
    assert 0 <= min(delays) < 30 and 570 < max(delays) < 600
    assert delays[0] == pytest.approx(543.973, abs=0.001) and Jitter("other", 600).start(T, None) != T + delays[0]


def test_jitter_never_reaches_the_following_due_time():
    assert all(Jitter(str(name), DAY - 1).start(T, T + 23 * HOUR) < T + 23 * HOUR for name in range(200))


def test_grace_counts_from_the_delayed_start_even_if_the_key_was_deleted():
    key, start = Key(), Jitter("job", 3000).start(T + HOUR, None)
    plan = key.worker(grace=10, jitter=3000)
    key.run(plan, T + 5)
    assert start > T + HOUR + 60 and key.value["start"] == start and key.check(plan, start - 1) is None
    key.value = None
    assert key.check(plan, start) == T + HOUR
    assert [plan.may_start(start + late) for late in (-1, 0, 10, 11)] == [False, True, True, False]


def test_a_start_without_jitter_removes_the_delay_from_the_key():
    key = Key()
    key.check(key.worker(jitter=600), T + 5)
    key.check(key.worker(), T + 6)
    assert "start" not in key.value


@pytest.mark.parametrize("late", [0, 5, HOUR - 1])
def test_immediately_overrides_grace_and_jitter_once(late):
    key, options = Key(), {"grace": 1, "jitter": 3000, "immediately": True}
    for plan in (key.worker(**options), key.worker(**options)):
        assert key.check(plan, T + late) == T and plan.may_start(T + late)
    assert key.value["start"] == T + late
    key.run(plan, T + late)
    assert key.run(key.worker(**options), T + late + 0.5) is None
    key.value = None
    assert key.run(plan, T + late + 0.5) is None


@pytest.mark.parametrize(
    ("when", "period"), [(90, 90), ("@daily", DAY), ("0 9,10 * * *", HOUR), ("0 0 1,31 * *", DAY), ("*/7 * * * *", 240)]
)
def test_the_shortest_period(when, period):
    assert Timetable(when, "Europe/Berlin").shortest_period() == period


def test_a_clock_that_is_ahead_blocks_nothing_and_its_values_are_corrected():
    key = Key()
    ahead, plan = key.worker(), key.worker()
    key.run(ahead, T + YEAR + 5)
    assert key.run(plan, T + 10) is None
    assert key.check(plan, T + HOUR) == T + HOUR
    assert (key.value["since"], key.value["next"], key.value["renewed"]) == (T + 10, T + HOUR, T + 10)
    assert key.run(ahead, T + YEAR + HOUR) == T + YEAR + HOUR
    assert key.run(plan, T + 2 * HOUR) == T + 2 * HOUR
    assert key.value["next"] == T + 3 * HOUR


def test_a_clock_that_is_behind_does_not_start_a_new_schedule_at_an_odd_hour():
    key = Key()
    key.run(key.worker(), T + 5)
    key.run(key.worker(), T - YEAR + 10)
    assert key.run(key.worker(), T + 20) is None


def test_runs_continue_after_the_own_clock_is_set_back_by_a_year():
    key = Key()
    plan = key.worker()
    key.run(plan, T + YEAR + 5)
    key.run(plan, T + YEAR + HOUR)
    assert plan.upkeep_at(T + 10) <= T + 10
    assert key.run(plan, T + 10) is None
    assert key.value["renewed"] == T + 10
    assert key.run(plan, T + HOUR) == T + HOUR


def test_a_deleted_key_costs_no_run():
    key = Key()
    plan = key.worker()
    key.run(plan, T + 5)
    key.value = None
    assert key.run(plan, T + HOUR + 0.2) == T + HOUR
    key.value = None
    assert key.run(plan, T + HOUR + 1) is None
    assert key.value["next"] == T + 2 * HOUR


def test_lost_data_starts_no_run_at_an_odd_hour():
    key = Key()
    plan = key.worker()
    key.run(plan, T + 5)
    key.value = None
    assert key.run(plan, T + HOUR + 900) is None


def test_workers_share_the_renewals():
    key = Key(Timetable("@yearly", "UTC"))
    plans = [key.worker() for _ in range(8)]
    for number, plan in enumerate(plans):
        key.check(plan, T + 1 + 1000 * number)
    assert key.writes == 8
    while (now := min(plan.upkeep_at(math.inf) for plan in plans)) < T + 30 * DAY:
        assert now - key.value["renewed"] <= 2 * RENEW_SECONDS
        key.check(min(plans, key=lambda plan: plan.upkeep_at(math.inf)), now)
    assert key.writes <= 8 + 30 * DAY / RENEW_SECONDS * 1.2


@pytest.mark.parametrize("exists", [False, True])
def test_a_start_does_not_repeat_a_renewal_that_lost_to_another(exists):
    key = Key()
    if exists:
        key.check(key.worker(), T + 1)
    plan = key.worker()
    plan.start(T + 5)
    assert plan.refreshed(key.value, lambda *_: False)["renewed"] == T + 5
    key.check(key.worker(), T + 4.9)
    assert plan.refreshed(key.value, lambda *_: False) == key.value


def test_a_backfill_or_a_late_write_does_not_move_next_back():
    stored = {"since": T, "next": T + 5 * HOUR, "renewed": T}
    assert completed(HOURLY, stored, T + HOUR, T + HOUR, ran=False) == stored
    assert completed(HOURLY, stored, T + 3 * HOUR, T + 4 * HOUR + 1, ran=True) == stored
    assert completed(HOURLY, None, T, T, ran=True) is None


@pytest.mark.parametrize("field", ["since", "next", "renewed"])
@pytest.mark.parametrize("value", ["soon", math.nan, math.inf, -1, 1e300, [1]])
def test_a_malformed_key_counts_as_absent(field, value):
    valid = {"since": T, "next": T, "renewed": T}
    assert parse(valid) == valid
    assert parse(valid | {field: value}) is None
    assert parse(value) is None


@pytest.mark.parametrize(("when", "keep"), [(1, 600), (60, 6000), ("@hourly", 2 * DAY), ("@monthly", 2 * DAY)])
def test_records_are_kept_for_100_periods_within_limits(when, keep):
    assert keep_seconds(Timetable(when, "UTC")) == keep


@pytest.mark.parametrize(("ahead", "ttl"), [(-DAY, 400 * DAY), (30 * DAY, 430 * DAY), (40 * YEAR, 9e8)])
def test_the_key_outlasts_the_next_due_time(ahead, ttl):
    assert key_ttl({"next": T + ahead}, T) == ttl


def test_a_clock_that_was_behind_for_a_moment_starts_no_run_at_an_odd_hour():
    key = Key()
    plan = key.worker()
    for now in (T + 900, T - DAY + 10, T + 920):
        assert key.run(plan, now) is None
