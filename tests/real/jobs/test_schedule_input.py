"""The arguments of `schedule`, the functions that it accepts, and manual calls of a scheduled job."""

import math
from datetime import UTC, date, datetime, timedelta, timezone
from functools import partial
from zoneinfo import ZoneInfo

import pytest

import coord
import coord.aio
from coord._extensions.jobs.definition import DECLARED
from coord._features.calls.caller import caller_of
from coord.testing import Group

NOW = datetime(2026, 6, 10, 14, tzinfo=UTC)
TODAY = NOW.replace(hour=2)


@pytest.fixture
def here():
    with Group(members=1, virtual=True) as group:
        node = group.leader()
        caller_of(node).loop.wall_clock = NOW.timestamp
        yield node


@pytest.mark.parametrize(
    ("argument", "value"),
    [
        *[("when", value) for value in ("", "0 25 * * *", "30", 0, -1, math.nan, True, None, timedelta(0))],
        *[("tz", value) for value in ("Europe/Nowhere", "", None, timezone(timedelta(hours=2)))],
        *[("grace", value) for value in (0, -1, math.nan, math.inf, True, "60")],
        *[("attempts", value) for value in (0, 1.5, True)],
        *[("retry", value) for value in (-1, math.nan, "60")],
        *[(name, value) for name in ("time_limit", "lock_delay") for value in (-1, math.nan, True)],
        *[("jitter", value) for value in (-1, math.nan, math.inf, True, None, "5", 60, 61)],
        *[(name, value) for name in ("immediately", "replace") for value in (1, None, "no")],
        *[("name", value) for value in ("", "x" * 201)],
    ],
)
def test_an_invalid_argument_is_named_at_the_decorator(argument, value):
    with pytest.raises(coord.ConfigurationError, match=argument):
        coord.Coordinator().schedule(**{"name": "job", "when": 60, argument: value})


def test_jitter_must_be_shorter_than_the_shortest_period():
    coord.Coordinator().schedule("job", "0 9,10 * * *", jitter=3599)
    with pytest.raises(coord.ConfigurationError, match="due again after 3600 s"):
        coord.Coordinator().schedule("job", "0 9,10 * * *", jitter=3600)


def test_a_function_that_the_timer_cannot_call_is_rejected():
    async def coroutine():
        pass

    def generator():
        yield

    class Billing:
        def charge(self, due):
            pass

    here = coord.Coordinator()
    for fn in (lambda due, tenant: None, lambda *, key: None, Billing.charge, classmethod(Billing.charge)):
        with pytest.raises(TypeError, match="passes only `due` and `hold`"):
            here.schedule("job", 60)(fn)
    for fn in (coroutine, generator, None):
        with pytest.raises(TypeError):
            here.schedule("job", 60)(fn)
    with pytest.raises(TypeError, match="job name must be a str"):
        here.schedule(lambda: "job", 60)
    assert not DECLARED.get(caller_of(here))


def test_bound_methods_partials_and_defaults_are_accepted(here):
    class Billing:
        def charge(self, due, hold, copies=1):
            return due, hold.held(), copies

    assert here.schedule("a", "0 2 * * *")(Billing().charge)() == (TODAY, True, 1)
    assert here.schedule("b", "0 2 * * *")(Billing().charge)(copies=2) == (TODAY, True, 2)
    assert here.schedule("c", "0 2 * * *")(partial(Billing().charge, copies=3))() == (TODAY, True, 3)


def test_a_name_belongs_to_one_function_and_timetable():
    here = coord.Coordinator()

    @here.schedule("job", 60)
    def first():
        pass

    with pytest.raises(coord.ConfigurationError, match=r"already runs .*first with when=60"):
        here.schedule("job", 60)(lambda: None)
    with pytest.raises(coord.ConfigurationError, match="declared twice"):
        here.schedule("job", 30)(first)


@pytest.mark.parametrize("asynchronous", [False, True])
def test_schedule_decorators_cannot_be_stacked(asynchronous):
    here = coord.aio.Coordinator(coord.Coordinator()) if asynchronous else coord.Coordinator()
    weekdays = here.schedule("weekdays", "0 9 * * 1-5")(lambda due: None)
    with pytest.raises(TypeError, match="already the job of schedule 'weekdays'"):
        here.schedule("weekend", "0 12 * * 6,0")(weekdays)


def test_a_call_runs_the_newest_or_the_given_due_time_once(here):
    job = here.schedule("job", "0 4 * * *", tz="Europe/Berlin", grace=1)(lambda due: due.isoformat())
    assert job() == "2026-06-10T04:00:00+02:00"
    assert job.run(due=TODAY).outcome == "done"
    assert job(due=TODAY - timedelta(days=3)) == "2026-06-07T04:00:00+02:00"
    assert job.run(due=datetime(2026, 6, 7, 4, tzinfo=ZoneInfo("Europe/Berlin"))).outcome == "done"
    assert here.config["coord/once-newest/job"] == TODAY.isoformat()


@pytest.mark.parametrize(
    ("due", "error", "message"),
    [
        (TODAY.replace(tzinfo=None), ValueError, "no time zone"),
        (TODAY + timedelta(days=1), ValueError, "in the future"),
        (TODAY + timedelta(microseconds=1), ValueError, "The previous due time is 2026-06-10 02:00:00"),
        (datetime.min.replace(tzinfo=UTC), ValueError, "not a due time"),
        (date(2026, 6, 10), TypeError, "not a datetime"),
        (TODAY.isoformat(), TypeError, "not a datetime"),
    ],
)
def test_a_call_with_an_invalid_due_time_runs_nothing(here, due, error, message):
    job = here.schedule("job", "0 2 * * *")(lambda: None)
    with pytest.raises(error, match=message):
        job(due=due)
    assert not here.config.keys("coord/once")


@pytest.mark.parametrize("fn", [lambda due: None, lambda due, customer="all": None])
def test_a_due_time_that_is_passed_by_position_runs_nothing(here, fn):
    job = here.schedule("job", "0 2 * * *")(fn)
    with pytest.raises(TypeError, match="by keyword"):
        job(TODAY - timedelta(days=3))
    assert not here.config.keys("coord/once")
