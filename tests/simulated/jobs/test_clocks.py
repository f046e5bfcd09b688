"""Schedules across daylight saving, and on hosts whose clocks are wrong."""

from collections import Counter

import pytest

from simulated.jobs.deployment import DAY, HOUR, MINUTE, utc
from support import dst_cases
from support.slow import slow

NOON = utc("2026-06-01 12:00")
YEAR = 365 * DAY


def repeated(site):
    return [due for due, calls in Counter(site.dues()).items() if calls > 1]


# -- daylight saving


@pytest.mark.parametrize(("day", "due"), [("2026-03-29", "01:00"), ("2026-10-25", "00:30")])
def test_half_past_two_in_berlin_runs_once_with_a_restart_every_fifth_minute(deploy, day, due):
    midnight = utc(f"{day} 00:00")
    with deploy(midnight - HOUR, members=1) as site:
        for time in range(int(midnight - HOUR), int(midnight + 3 * HOUR), 5 * MINUTE):
            site.skip_to(time)
            site.restart()
            site.declare("30 2 * * *", tz="Europe/Berlin")
            site.group.run(5)
        assert site.dues() == [utc(f"{day} {due}")]
        assert 0 <= site.runs[0].began - site.runs[0].due < 5


@pytest.mark.parametrize("case", dst_cases.CASES, ids=lambda case: case.id)
def test_runs_follow_debian_cron_when_the_clocks_change(deploy, case):
    # A wrong due time within three hours of the change would run at one of these stops.
    change = min(dst_cases.CHANGES.values(), key=lambda change: abs(change - case.start))
    near = (change + quarter * 15 * MINUTE for quarter in range(-12, 13))
    with deploy(case.start, members=1) as site:
        site.declare(case.when, tz=dst_cases.ZONE)
        site.group.run(1)
        site.run_through(sorted({*case.due, *(time for time in near if case.start < time < case.due[-1])}))
        assert site.dues() == case.due
        assert all(0 <= run.began - run.due < 0.5 for run in site.runs)


# -- clocks that differ


@pytest.mark.parametrize("minutes", [15, *slow(100)])
def test_no_due_time_runs_twice_with_clocks_90_s_ahead_and_behind(deploy, minutes):
    with deploy(NOON + 1) as site:
        site.set_clock("a", 90)
        site.set_clock("c", -90)
        site.declare(MINUTE)
        site.group.run(1)
        site.run_through(NOON + 30 * half for half in range(1, 2 * minutes + 1))
        assert not repeated(site)
        assert set(site.dues()) >= {NOON + minute * MINUTE for minute in range(1, minutes + 1)}


@pytest.mark.parametrize("order", ["ab", "ba"], ids=["declares first", "declares last"])
def test_a_clock_that_is_a_year_ahead_blocks_no_other_run(deploy, order):
    with deploy(NOON + 1) as site:
        site.set_clock("a", YEAR)
        for worker in order:
            site.declare(10, on=worker)
            site.group.run(1)
        site.run_until(NOON + 45)
        assert not repeated(site)
        assert [run.due - NOON for run in site.runs if run.worker == "b"] == [10, 20, 30, 40]


def test_a_host_that_was_a_year_ahead_leaves_nothing_that_blocks_runs_or_the_alert(deploy):
    with deploy(NOON + 1) as site:
        site.set_clock("a", YEAR)
        site.declare("0 * * * *", on="a")
        site.run_through([NOON + HOUR])
        site.group.run(MINUTE)
        site.restart("a")
        site.set_clock("a", 0)
        site.declare("0 * * * *")
        site.group.run(5)
        site.run_through([NOON + 2 * HOUR])
        assert site.dues() == [NOON + HOUR + YEAR, NOON + 2 * HOUR]
        (timetable,) = site.timetables()
        assert timetable["next"] == NOON + 3 * HOUR and timetable["renewed"] <= site.now


def test_a_missed_run_follows_an_outage_although_another_clock_is_a_year_ahead(deploy):
    with deploy(NOON + 1) as site:
        site.set_clock("a", YEAR)
        site.declare("0 * * * *", on="ab")
        site.run_through([NOON + HOUR])
        site.group.run(5)
        site.restart("b")
        site.run_through([NOON + 2 * HOUR])
        site.skip_to(NOON + 2.5 * HOUR)
        site.declare("0 * * * *", on="b")
        site.group.run(5)
        assert [run.due for run in site.runs if run.worker == "b"] == [NOON + HOUR, NOON + 2 * HOUR]


@pytest.mark.parametrize("behind", [HOUR, YEAR])
def test_a_clock_that_is_far_behind_makes_no_other_worker_run_at_an_odd_hour(deploy, behind):
    with deploy(NOON + 10 * MINUTE) as site:
        site.declare("0 * * * *", on="a")
        site.group.run(1)
        site.set_clock("b", -behind)
        site.declare("0 * * * *", on="b")
        site.group.run(5)
        site.restart("a")
        site.declare("0 * * * *", on="a")
        site.group.run(5)
        assert site.dues() == []


# -- clocks that jump


def test_a_clock_that_jumps_forward_runs_only_the_newest_due_time(deploy):
    with deploy(NOON + 1, members=1) as site:
        site.declare(MINUTE)
        site.run_until(NOON + 70)
        site.set_clock("a", HOUR)
        site.group.run(1.5)
        assert site.dues() == [NOON + MINUTE, NOON + HOUR + MINUTE]


def test_a_clock_that_jumps_back_repeats_no_run(deploy):
    with deploy(NOON + 1, members=1) as site:
        site.declare(10)
        site.run_until(NOON + 65)
        site.set_clock("a", -40)
        site.run_until(NOON + 125)
        assert [due - NOON for due in site.dues()] == list(range(10, 81, 10))


def test_runs_continue_after_a_clock_was_a_year_ahead_for_a_moment(deploy):
    with deploy(NOON + 1, members=1) as site:
        site.declare(10)
        site.run_until(NOON + 23)
        site.set_clock("a", YEAR)
        site.run_until(NOON + 26)
        site.set_clock("a", 0)
        site.run_until(NOON + 45)
        assert [due - NOON for due in site.dues()] == [10, 20, YEAR + 20, 30, 40]
        assert [timetable["next"] for timetable in site.timetables()] == [NOON + 50]


def test_the_timetable_key_is_still_renewed_after_the_clock_jumped_back_by_a_week(deploy):
    with deploy(NOON + 10 * DAY, members=1) as site:
        site.declare("0 0 12 * *")
        site.group.run(5)
        site.set_clock("a", -7 * DAY)
        site.skip_to(site.now + 3 * DAY)
        assert [timetable["since"] for timetable in site.timetables()] == [pytest.approx(NOON + 10 * DAY, abs=1)]
        assert site.dues() == []


@pytest.mark.parametrize("wrong_at_start", [True, False])
def test_correcting_a_clock_that_was_behind_runs_nothing_from_before_the_first_deployment(deploy, wrong_at_start):
    with deploy(NOON) as site:
        site.declare("0 2 * * *", on="a" if wrong_at_start else "ab")
        site.group.run(2)
        site.set_clock("b", -YEAR)
        if wrong_at_start:
            site.declare("0 2 * * *", on="b")
        site.group.run(2)
        site.set_clock("b", 0)
        site.group.run(3)
        assert site.dues() == []


def test_a_backup_takes_over_after_the_clocks_were_ahead_for_one_run(deploy):
    with deploy(NOON + 1) as site:
        site.declare(20, on="ab")
        first, second = site.order()
        for error in HOUR, 0:
            for worker in first, second:  # the backup finds the run done, so it starts no check
                site.set_clock(worker, error)
                site.group.run(3)
        site[first].stop()
        site.runs.clear()
        site.run_until(NOON + 65)
        assert [(run.due - NOON, run.worker) for run in site.runs] == [(20, second), (40, second), (60, second)]
