"""A missed run survives a stop, whereas a schedule that serving workers do not declare is hidden and then forgotten."""

import pytest

import coord
from coord._extensions.jobs import operations
from coord._extensions.jobs.listing import list_jobs
from coord._extensions.jobs.undeclared import count_hour
from coord._features.calls.caller import caller_of
from simulated.jobs.clients import ClientDeployment
from simulated.jobs.deployment import DAY, HOUR, MINUTE, NOON, utc
from simulated.jobs.shortcuts import seconds, store

DAILY, YEARLY = "0 13 * * *", "@yearly"


def leave_behind(site, when=DAILY):
    """Store the timetable of "job", and restart the workers without schedules."""
    site.declare(when)
    site.group.run(2)
    site.restart()


def serve(site, hours, on=None):
    """Let workers that have just started serve only the schedule "other"."""
    site.declare(YEARLY, name="other", on=on)
    site.group.run(MINUTE + 2)
    continue_for(site, hours)


def continue_for(site, hours):
    for _ in range(hours):
        site.skip_to(site.now + HOUR)
        site.group.run(0.5)


def is_listed(site):
    """Return whether "job" is listed with a schedule. The commands and the member's alerts must agree."""
    replica = site.group._replica(site.group.leader().name)
    in_alerts = "job" in {one.name for one in replica.schedule_index.overview([], site.now).schedules}
    job = list_jobs(store(site)).get("job")
    assert (job is not None and job.schedule is not None) == in_alerts
    return in_alerts


@pytest.mark.parametrize("days", [4, 399])
def test_the_newest_missed_run_follows_a_long_stop(single, days):
    leave_behind(single)
    single.skip_to(NOON + days * DAY)
    single.declare(DAILY)
    single.group.run(5)
    assert seconds(single) == [(days - 1) * DAY + HOUR] and is_listed(single) and single.overdue() == 0


def test_a_stop_does_not_count_against_an_application_that_starts_later(single):
    leave_behind(single)
    serve(single, 2)
    single.outage(NOON + 10 * DAY, members_stay=True)
    serve(single, 24)
    single.declare(DAILY)
    single.group.run(5)
    assert seconds(single) == [10 * DAY + HOUR]


@pytest.mark.parametrize(("when", "end"), [(DAILY, NOON + 2 * DAY + HOUR), ("0 0 10 * *", utc("2026-06-11 00:00"))])
def test_a_schedule_without_workers_is_hidden_but_kept(single, when, end):
    leave_behind(single, when)
    single.skip_to(end - 2 * HOUR)
    assert is_listed(single)
    single.skip_to(end + MINUTE)
    assert not is_listed(single) and single.timetables()


def test_a_schedule_whose_run_hangs_for_days_is_neither_hidden_nor_deleted():
    with ClientDeployment(NOON + 1, members=1) as site:  # only these workers give a run its own thread
        site.declare(DAILY, work=lambda run: site.group.run(DAY))
        site.run_through([NOON + HOUR])
        serve(site, 50)
        assert site.timetables()[0]["renewed"] < NOON + HOUR and is_listed(site)


def test_a_schedule_is_new_after_workers_have_served_for_two_days_without_it(site):
    leave_behind(site)
    site.skip_to(NOON + 3 * DAY)
    serve(site, 47)
    assert site.timetables()
    continue_for(site, 2)
    assert not site.timetables() and site.timetables("other")
    site.declare(DAILY)
    site.group.run(5)
    assert not site.runs


def test_the_served_time_adds_up_across_restarts_and_stops(single):
    leave_behind(single)
    for _ in range(5):
        assert single.timetables()
        serve(single, 10)
        single.outage(single.now + DAY, members_stay=True)
    assert not single.timetables()


def test_a_declaration_restarts_the_count(single):
    leave_behind(single)
    serve(single, 40)
    leave_behind(single)
    single.skip_to(single.now + 3 * DAY)
    serve(single, 40)
    assert single.timetables()


def test_a_rare_schedule_is_kept_until_its_alert_has_had_a_day(single):
    leave_behind(single, "0 0 10 * *")
    serve(single, 50)
    single.skip_to(utc("2026-06-10 22:00"))
    continue_for(single, 1)
    assert is_listed(single)
    continue_for(single, 2)
    assert not single.timetables()


def test_the_schedules_of_other_live_workers_and_the_items_of_sets_are_left_alone(site):
    site.declare(YEARLY, on="b")
    site["c"].schedule_set("reports")(lambda item: None).set("1", DAILY)
    site.restart("c")
    serve(site, 52, on="a")
    assert "undeclared" not in site.timetables()[0]
    assert list_jobs(store(site))["reports"].set.counts["items"] == 1


def test_an_hour_counts_once_even_if_several_workers_count_it(single):
    leave_behind(single)
    for hour in (1, 1, 2, 2):
        count_hour(caller_of(single.group.leader()), hour, single.now)
    assert single.timetables()[0]["undeclared"]["hours"] == 1


def test_a_hidden_schedule_can_be_removed(single):
    leave_behind(single)
    single.skip_to(NOON + 3 * DAY)
    operations.remove(store(single), "job")
    assert not single.timetables()
    with pytest.raises(coord.CoordError, match="There is no job 'job'"):
        operations.remove(store(single), "job")
