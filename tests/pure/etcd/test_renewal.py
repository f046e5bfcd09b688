"""How often and how thoroughly a session on etcd is renewed."""

from coord._backends.etcd.feeds import CHECK_SECONDS
from coord._backends.etcd.renewal_schedule import RenewalSchedule
from coord.options import Options

OPTIONS = Options()


def renew(schedule, now, unused=True):
    plan = schedule.plan(now)
    schedule.renewed(plan, now, unused and plan.checks_use)
    return plan


def idle_schedule():
    schedule = RenewalSchedule(OPTIONS)
    renew(schedule, 0.0)
    assert schedule.idle
    return schedule


def test_an_idle_client_with_watches_makes_less_than_two_requests_in_five_seconds():
    schedule, now, requests, verified = idle_schedule(), 0.0, 0, [0.0]
    while now < 600:
        now += schedule.interval
        plan = renew(schedule, now)
        requests += 1 + plan.verifies + plan.checks_use
        verified += [now] * plan.verifies
    assert requests / now + 1 / CHECK_SECONDS < 0.4
    assert max(later - earlier for earlier, later in zip(verified, [*verified[1:], now], strict=True)) < 30.001


def test_a_command_waits_for_a_verified_renewal():
    schedule = idle_schedule()
    in_flight = schedule.plan(3.0)
    assert not in_flight.verifies and not schedule.use(3.1)
    schedule.renewed(in_flight, 3.0, False)
    assert not schedule.use(3.2)
    assert renew(schedule, 3.3).verifies and schedule.use(3.4)
    assert schedule.interval == OPTIONS.keepalive


def test_a_check_that_a_command_overtakes_does_not_count():
    schedule = RenewalSchedule(OPTIONS)
    plan = schedule.plan(0.0)
    assert plan.checks_use and schedule.use(0.0)
    schedule.renewed(plan, 0.0, True)
    assert not schedule.idle


def test_a_session_is_idle_only_after_its_last_key_is_gone():
    schedule = RenewalSchedule(OPTIONS)
    plans = [renew(schedule, float(second), unused=False) for second in range(30)]
    assert not schedule.idle and all(plan.verifies for plan in plans)
    assert sum(plan.checks_use for plan in plans) == 3
    renew(schedule, 30.0)
    assert schedule.idle
