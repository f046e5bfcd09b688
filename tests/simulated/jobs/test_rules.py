"""Which due times run: after deployments, outages, long runs and failures."""

import itertools
import logging

import pytest

from coord._extensions.jobs.records import record_path
from coord._logs import logs
from simulated.jobs.deployment import DAY, HOUR, MINUTE, NOON, utc
from simulated.jobs.shortcuts import fail, seconds


def test_a_virtual_group_runs_schedules_from_a_fixed_date(coord_virtual_group):
    dues = []
    for node in coord_virtual_group.running:
        node.schedule("job", 10)(lambda due: dues.append(due.isoformat()))
    coord_virtual_group.run(25)
    assert dues == ["2026-01-01T00:00:10+00:00", "2026-01-01T00:00:20+00:00"]


def test_skipped_time_counts_for_ttls_across_a_change_of_leader(site):
    site["a"].config.put("k", 1, ttl=DAY)
    site.skip_to(NOON + DAY - MINUTE)
    site.restart(site.group.leader().name)
    assert site.keys() == ["k"]
    site.skip_to(NOON + DAY + MINUTE)
    assert site.keys() == []


def test_each_due_time_runs_once_and_promptly(site):
    site.declare(2)
    site.run_until(NOON + 31)
    assert seconds(site) == list(range(2, 31, 2))
    assert all(0 <= run.began - run.due < 0.5 for run in site.runs)


# -- deployments


def test_neither_a_first_start_nor_a_changed_timetable_runs_at_an_odd_hour(deploy):
    night, afternoon = utc("2026-06-02 02:00"), utc("2026-06-03 13:00")
    with deploy(utc("2026-06-01 14:00")) as site:
        site.declare("0 2 * * *")
        site.run_through([night])
        site.skip_to(utc("2026-06-02 14:00"))
        assert site.dues() == [night]
        site.restart()
        site.declare("0 13 * * *")
        site.run_through([night + DAY, afternoon])
        assert site.dues() == [night, afternoon]
        assert all(0 <= run.began - run.due < 0.5 for run in site.runs)


def test_a_changed_time_zone_is_a_new_timetable(single):
    single.declare("0 13 * * *")
    single.run_until(NOON + 5)
    single.restart()
    single.declare("0 13 * * *", tz="Europe/Berlin")  # was due an hour ago
    single.run_through([NOON + HOUR, NOON + 23 * HOUR])
    assert seconds(single) == [23 * HOUR]


def test_a_group_that_has_lost_its_data_does_not_repeat_the_last_run(deploy, single):
    single.declare("0 13 * * *")
    single.run_through([NOON + HOUR])
    assert seconds(single) == [HOUR]
    with deploy(single.now + MINUTE, members=1) as empty:
        empty.declare("0 13 * * *")
        empty.run_through([NOON + HOUR + DAY])
        assert seconds(empty) == [HOUR + DAY]


def test_running_workers_continue_after_all_keys_are_deleted(site):
    site.declare("0 * * * *")
    site.run_through([NOON + HOUR])
    site.skip_to(NOON + 1.5 * HOUR)
    for key in site.keys("coord/"):
        site.group.leader().config.delete(key)
    site.run_through([NOON + 2 * HOUR, NOON + 3 * HOUR])
    assert seconds(site) == [HOUR, 2 * HOUR, 3 * HOUR]
    assert [timetable["next"] for timetable in site.timetables()] == [NOON + 4 * HOUR]


def test_old_and_new_timetables_both_apply_and_equal_instants_run_once(site):
    site.declare(4, on="ab")
    site.declare(6, on="c")
    site.run_until(NOON + 39)
    assert seconds(site) == sorted({*range(4, 39, 4), *range(6, 39, 6)})
    assert sorted(timetable["next"] - NOON for timetable in site.timetables()) == [40, 42]


def test_equal_instants_in_different_time_zones_run_once(site):
    site.declare("0 13 * * *", on="a")
    site.declare("0 15 * * *", on="b", tz="Europe/Berlin")
    site.declare(HOUR, on="c", tz="Asia/Tokyo")
    site.run_until(NOON + 5)
    site.run_through([NOON + HOUR])
    site.group.run(5)
    assert seconds(site) == [HOUR]


def test_a_restart_does_not_repeat_a_run_whose_record_another_timetable_has_superseded(site):
    site.declare("0 13 1 * *", on="a")
    site.declare("0 14 * * *", on="b")
    site.run_through([NOON + HOUR, *(NOON + 2 * HOUR + day * DAY for day in range(4))])
    before = seconds(site)
    assert before[0] == HOUR and not site.keys("coord/once/job/2026-06-01")
    site.restart("a")
    site.declare("0 13 1 * *", on="a")
    site.group.run(10)
    assert seconds(site) == before


@pytest.mark.parametrize("hour", [1, 3])
def test_a_rollback_does_not_repeat_the_night_at_an_odd_hour(site, hour):
    midnight = NOON + 12 * HOUR
    for when in ("0 2 * * *", f"0 {hour} * * *"):
        site.restart()
        site.declare(when)
        site.group.run(5)
    site.run_through([midnight + hour * HOUR])
    site.skip_to(NOON + DAY)
    site.restart()
    site.declare("0 2 * * *")
    site.group.run(5)
    assert site.dues() == [midnight + hour * HOUR]
    assert max(site.timetables(), key=lambda one: one["renewed"])["next"] == midnight + DAY + 2 * HOUR, "not overdue"
    site.run_through([midnight + DAY + 2 * HOUR])
    assert site.dues()[1:] == [midnight + DAY + 2 * HOUR]


@pytest.mark.parametrize(
    ("other", "when"), [("job", "0 14 * * *"), ("job/part", "0 0 * * *")], ids=["broken release", "another job"]
)
def test_a_missed_run_follows_unless_another_timetable_has_kept_the_job_up_to_date(single, other, when):
    single.declare("0 13 * * *")
    single.group.run(5)
    single.restart()
    single.declare(when, name=other)
    single.group.run(5)
    single.outage(NOON + 5 * HOUR, members_stay=True)
    single.declare("0 13 * * *")
    single.group.run(5)
    assert seconds(single) == [HOUR]


def test_a_restart_during_a_rolling_deployment_does_not_cancel_a_retry(site):
    site.declare("0 13 * * *", on="a", retry=5 * MINUTE, work=fail)
    site.group.run(5)
    site.declare("0 0 * * *", on="b")
    site.run_through([NOON + HOUR])
    site.restart("a")
    site.skip_to(NOON + 2 * HOUR)
    site.declare("0 13 * * *", on="a")
    site.group.run(5)
    assert seconds(site) == [HOUR, HOUR]


# -- outages


@pytest.mark.parametrize("members_stay", [True, False])
@pytest.mark.parametrize(("grace", "late"), [(None, [151]), (30, [151]), (10, [])])
def test_after_150_missed_periods_only_the_newest_runs_and_only_within_grace(site, members_stay, grace, late):
    site.declare(MINUTE, grace=grace)
    site.run_through([NOON + MINUTE])
    site.outage(NOON + 151 * MINUTE + 20, members_stay=members_stay)
    site.declare(MINUTE, grace=grace)
    site.group.run(5)
    assert seconds(site) == [minute * MINUTE for minute in (1, *late)]
    site.run_through([NOON + 152 * MINUTE])
    assert seconds(site) == [minute * MINUTE for minute in (1, *late, 152)]


def test_the_first_due_time_runs_late_if_the_workers_were_down_for_it(site):
    site.declare("0 13 * * *")
    site.run_until(NOON + 5)
    site.outage(NOON + 5 * HOUR, members_stay=True)
    assert [timetable["next"] for timetable in site.timetables()] == [NOON + HOUR]
    site.declare("0 13 * * *")
    site.group.run(5)
    assert seconds(site) == [HOUR]
    assert [timetable["next"] for timetable in site.timetables()] == [NOON + HOUR + DAY]


def test_a_monthly_run_follows_an_outage_of_weeks_that_ends_on_its_day(single):
    single.declare("0 6 1 * *")
    single.run_until(NOON + 5)
    single.outage(utc("2026-07-01 18:00"), members_stay=True)
    single.declare("0 6 1 * *")
    single.group.run(5)
    assert single.dues() == [utc("2026-07-01 06:00")]


def test_a_due_time_without_a_quorum_runs_when_the_quorum_is_back(site):
    site.declare(MINUTE, on="a")
    site.skip_to(NOON + 55)
    site.kill("b")
    site.kill("c")
    site.group.after(30, site.start, "b")
    site.run_until(NOON + 100)
    assert seconds(site) == [60] and site.runs[0].began > NOON + 85


# -- long runs


def test_runs_never_overlap_and_the_newest_due_time_follows_a_long_run(site):
    site.declare(5, work=lambda run: site.group.run(17 if run.due == NOON + 10 else 0.1))
    site.run_until(NOON + 37)
    assert seconds(site) == [5, 10, 25, 30, 35]
    assert all(earlier.ended <= later.began for earlier, later in itertools.pairwise(site.runs))
    assert site.runs[2].began - site.runs[1].ended < 0.5


def test_a_slow_run_is_overdue_only_once_it_blocks_the_following_due_time(single):
    night, overdue = NOON + 14 * HOUR, []

    def work(run):
        if run.due == night:
            for delay in (23 * HOUR, DAY + 10 * MINUTE):
                single.skip_to(night + delay)
                overdue.append(single.overdue())

    single.declare("0 2 * * *", work=work)
    single.run_through([night])
    single.group.wait_until(lambda: single.runs[0].ended)
    single.group.run(2)
    assert overdue == [0, pytest.approx(10 * MINUTE, abs=1)]
    assert single.dues() == [night, night + DAY] and single.overdue() == 0


def test_grace_limits_the_start_of_a_run_but_not_its_length(site):
    site.declare(10, grace=2, work=lambda run: site.group.run(15 if run.due == NOON + 10 else 0))
    site.run_until(NOON + 35)
    assert seconds(site) == [10, 30]
    assert site.group.leader().config[record_path("job", "2026-06-01T12:00:10+00:00")]["state"] == "done"


def test_a_long_run_does_not_delay_another_schedule(single):
    single.declare(10, name="slow", work=lambda run: single.group.run(8))
    single.declare(3)
    single.run_until(NOON + 19)
    assert single.dues("slow") == [NOON + 10] and seconds(single) == list(range(3, 19, 3))


# -- failures


@pytest.mark.parametrize("error", [OSError("no printer"), SystemExit(1), KeyboardInterrupt()], ids=repr)
def test_an_exception_is_logged_and_recorded_and_the_timer_continues(single, caplog, error):
    def work(run):
        if run.due == NOON + 5:
            raise error

    single.declare(5, work=work)
    single.run_until(NOON + 16)
    assert seconds(single) == [5, 10, 15]
    record = single["a"].config[record_path("job", "2026-06-01T12:00:05+00:00")]
    assert (record["state"], record["error"]) == ("failed", repr(error))
    logs.flush(60)
    assert [entry.exc_info[1] for entry in caplog.records if entry.levelno == logging.ERROR] == [error]


@pytest.mark.parametrize(
    ("options", "starts"),
    [({}, 4), ({"attempts": 2}, 2), ({"attempts": 1}, 1), ({"grace": 15}, 3), ({"retry": 60}, 1)],
    ids=str,
)
def test_retries_end_with_attempts_grace_or_the_next_due_time_in_every_period(site, options, starts):
    options = {"retry": 6, **options}
    site.skip_to(NOON + 20)
    site.declare(24, work=fail, **options)
    site.run_until(NOON + 71.9)
    assert seconds(site) == [24] * starts + [48] * starts
    for earlier, later in itertools.pairwise(site.runs):
        assert earlier.due != later.due or 6 <= later.began - earlier.began < 7.5
    assert [timetable["next"] for timetable in site.timetables()] == [NOON + 24], "the schedule is overdue"


def test_a_successful_retry_completes_the_due_time(site):
    site.declare(20, retry=2, work=lambda run: len(site.runs) > 2 or fail(run))
    site.run_until(NOON + 39)
    assert seconds(site) == [20, 20, 20]
    assert [timetable["next"] for timetable in site.timetables()] == [NOON + 40]


@pytest.mark.parametrize(("attempts", "expected"), [(None, [60, 60, 120]), (1, [60, 120])])
def test_another_worker_repeats_the_run_of_a_killed_worker_unless_attempts_is_1(site, attempts, expected):
    site.declare(MINUTE, attempts=attempts, work=lambda run: len(site.runs) > 1 or site.kill(run.worker))
    site.skip_to(NOON + 59)
    site.run_until(NOON + 85)
    assert seconds(site) == expected[:-1]
    site.run_through([NOON + 120])
    assert seconds(site) == expected
