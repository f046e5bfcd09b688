"""How often and how thoroughly a session on etcd is renewed."""

from __future__ import annotations

from coord.etcd.feeds import CHECK_SECONDS
from coord.etcd.pace import Pace
from coord.options import Options

OPTIONS = Options()


def renew(pace, now, unused=True):
    plan = pace.plan(now)
    pace.renewed(plan, now, unused and plan.checks_use)
    return plan


def idle_pace():
    pace = Pace(OPTIONS)
    renew(pace, 0.0)
    assert pace.idle
    return pace


def test_an_idle_client_with_watches_makes_less_than_two_requests_in_five_seconds():
    pace, now, requests, verified = idle_pace(), 0.0, 0, [0.0]
    while now < 600:
        now += pace.interval
        plan = renew(pace, now)
        requests += 1 + plan.verifies + plan.checks_use
        verified += [now] * plan.verifies
    assert requests / now + 1 / CHECK_SECONDS < 0.4
    assert max(later - earlier for earlier, later in zip(verified, [*verified[1:], now], strict=True)) < 30.001


def test_a_command_waits_for_a_verified_renewal():
    pace = idle_pace()
    in_flight = pace.plan(3.0)
    assert not in_flight.verifies and not pace.use(3.1)
    pace.renewed(in_flight, 3.0, False)
    assert not pace.use(3.2)
    assert renew(pace, 3.3).verifies and pace.use(3.4)
    assert pace.interval == OPTIONS.keepalive


def test_a_check_that_a_command_overtakes_does_not_count():
    pace = Pace(OPTIONS)
    plan = pace.plan(0.0)
    assert plan.checks_use and pace.use(0.0)
    pace.renewed(plan, 0.0, True)
    assert not pace.idle


def test_a_session_is_idle_only_after_its_last_key_is_gone():
    pace = Pace(OPTIONS)
    plans = [renew(pace, float(second), unused=False) for second in range(30)]
    assert not pace.idle and all(plan.verifies for plan in plans)
    assert sum(plan.checks_use for plan in plans) == 3
    renew(pace, 30.0)
    assert pace.idle
