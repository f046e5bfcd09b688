"""The validity and renewal times of a session's lease."""

import math
import random

import pytest

from coord._client.lease import EXPIRED, JEOPARDY, SUSPENDED, VALID, Lease
from coord.options import Options

OPTIONS = Options()
LENGTH, TTL, DRIFT = OPTIONS.lease, OPTIONS.session_ttl, OPTIONS.clock_drift


def begun(at: float = 100.0) -> Lease:
    lease = Lease(7, OPTIONS)
    lease.begin(at, at)
    return lease


def test_the_defaults_are_those_of_the_specification() -> None:
    assert (OPTIONS.keepalive, OPTIONS.jeopardy) == (1.0, 6.0)
    assert pytest.approx(9.55) == LENGTH
    # One change of leader causes no jeopardy: the longest election, one more renewal, and a second to spare.
    assert OPTIONS.keepalive + OPTIONS.election_timeout[1] + 1.0 <= OPTIONS.jeopardy


def test_a_lease_is_invalid_until_its_session_is_open() -> None:
    lease = Lease(7, OPTIONS)
    assert lease.state(0.0) == SUSPENDED
    assert not lease.is_valid(0.0)
    assert lease.remaining(1e9) == 0.0
    assert not lease.lapsed(1e9), "a lease that has not started cannot lapse"
    assert lease.changes_at(0.0) == math.inf


@pytest.mark.parametrize(
    ("age", "state", "stands"),
    [
        (0.0, VALID, True),
        (5.99, VALID, True),
        (6.0, JEOPARDY, True),
        (LENGTH - 0.01, JEOPARDY, True),
        (LENGTH, SUSPENDED, False),
        (LENGTH + 44.0, SUSPENDED, False),
    ],
)
def test_states_follow_the_clock_alone(age: float, state: str, stands: bool) -> None:
    lease = begun(0.0)
    assert (lease.state(age), lease.is_valid(age)) == (state, stands)
    assert lease.remaining(age) == pytest.approx(max(0.0, LENGTH - age))


def test_a_lease_counts_from_when_the_renewal_was_sent() -> None:
    lease = begun(0.0)
    lease.confirm(3.0)  # the send time, however late the response arrives
    assert lease.remaining(8.0) == pytest.approx(3.0 + LENGTH - 8.0)


def test_an_out_of_order_response_does_not_shorten_the_lease() -> None:
    lease = begun(0.0)
    lease.confirm(5.0)
    lease.confirm(4.0)
    assert lease.confirmed_at == 5.0


def test_a_renewal_revives_a_suspended_lease_but_not_an_expired_one() -> None:
    lease = begun(0.0)
    assert lease.state(20.0) == SUSPENDED
    lease.confirm(19.0)
    assert (lease.state(20.0), lease.is_valid(20.0)) == (VALID, True)
    lease.ended = "expired"
    lease.confirm(20.0)
    assert (lease.state(20.0), lease.is_valid(20.0), lease.remaining(20.0)) == (EXPIRED, False, 0.0)


def test_an_owner_that_ran_late_is_in_jeopardy_until_it_is_answered() -> None:
    lease = begun(0.0)
    lease.late = True
    assert (lease.state(1.0), lease.is_valid(1.0)) == (JEOPARDY, True)
    lease.confirm(1.0)
    assert lease.state(1.0) == VALID


def test_a_delay_before_the_session_opens_causes_no_jeopardy() -> None:
    """This happens when a member applies a long log at its start."""
    lease = Lease(7, OPTIONS)
    lease.late = True
    lease.begin(requested_at=1.0, now=1.1)
    assert lease.state(1.1) == VALID


def test_a_lease_lapses_one_grace_period_after_its_end() -> None:
    lease = begun(0.0)
    lapses = LENGTH + OPTIONS.session_grace
    assert [lease.lapsed(at) for at in (lapses - 0.01, lapses)] == [False, True]


def test_a_session_that_opens_late_does_not_lapse_immediately() -> None:
    lease = Lease(7, OPTIONS)
    lease.begin(requested_at=0.0, now=500.0)
    assert not lease.is_valid(500.0), "the lease counts from the request"
    assert not lease.lapsed(500.0), "the grace period counts from when the session was seen open"
    lease.confirm(500.0)
    assert lease.is_valid(501.0)


def test_every_change_is_announced() -> None:
    lease, now, seen = begun(0.0), 0.0, []
    while (at := lease.changes_at(now)) != math.inf:
        now = at
        seen.append(lease.state(now))
    assert seen == [JEOPARDY, SUSPENDED, SUSPENDED]
    assert lease.lapsed(now), "the last change is the lapse"


def test_the_owners_lease_ends_before_the_leader_can_expire_the_session() -> None:
    """Both clocks drift by the maximum in either direction, and the request and the response have random delays."""
    rng = random.Random(1)
    for _ in range(20_000):
        owner_rate, leader_rate = rng.choice([1 - DRIFT, 1, 1 + DRIFT]), rng.choice([1 - DRIFT, 1, 1 + DRIFT])
        sent = rng.uniform(0, 100)
        received = sent + rng.expovariate(1.0)
        answered = received + rng.expovariate(0.5)
        lease = Lease(7, OPTIONS)
        lease.begin(-1e6, -1e6)
        lease.confirm(sent * owner_rate)
        ended = received + TTL / leader_rate
        assert not lease.is_valid(ended * owner_rate), f"valid at the expiry ({ended}); answered at {answered}"
