"""Advice to raise a limit names COORD_OPTIONS, with a higher value that this variable accepts."""

import re

import pytest

import coord
from coord._backends import settings
from coord._features.calls.caller import caller_of
from coord._member.replica import member_of
from coord._reporting.facts import Facts
from coord._reporting.quota_rows import scarce_quotas
from coord._reporting.write_problems import store_problems
from coord._settings.option_advice import how_to_raise
from coord.cli.diagnostics.checks import MemberSetup, check_clock
from coord.metrics.alerts import ALERTS
from coord.testing import Group


def advised(text):
    (value,) = re.findall(r"(\w+=\S+) in COORD_OPTIONS", text)
    return settings.merge(*settings.read({"COORD_OPTIONS": value})).options


@pytest.mark.parametrize(
    "name", ["max_state_bytes", "max_keys", "max_sessions", "max_lock_requests", "session_ttl", "default_timeout"]
)
def test_repeated_advice_is_accepted_until_the_range_ends(name):
    value = first = getattr(coord.Options(), name)
    while "options.md" not in (text := how_to_raise(name, value)):
        previous, value = value, getattr(advised(text), name)
        assert value > previous
    assert value > first


@pytest.mark.parametrize("fills", ["keys", "job names", "records"])
def test_a_full_quota(fills):
    with Group(members=1, virtual=True, options=coord.Options(max_keys=32)) as group:
        here = group.leader()

        def fill():
            for number in map(str, range(1000)):
                if fills == "keys":
                    here.config.put(number, 1)
                elif fills == "job names":
                    here.once(number, key=lambda: "today")(lambda: None)()
                else:
                    here.once("job", keep=3600, lock_per_key=True)(lambda: None)(key=number)

        with pytest.raises(coord.QuotaExceeded) as refused:
            fill()
        (problem,) = store_problems(Facts(quotas=scarce_quotas(member_of(caller_of(here).running_loop()).machine)))
    assert advised(str(refused.value)) == advised(problem.remedy) == coord.Options(max_keys=64)


def test_the_advice_for_a_clock_covers_its_error():
    assert advised(check_clock(MemberSetup("data"), -0.0312345, 5.0).fix).clock_drift > 0.0312345


def test_the_advice_of_an_alert():
    (advice,) = [alert.advice for alert in ALERTS if "default_timeout" in alert.advice]
    assert advised(advice).default_timeout > coord.Options().default_timeout
