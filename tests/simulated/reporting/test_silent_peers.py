"""Which peers' host names a member resolves again, in virtual time and with the default thresholds."""

import pytest

import coord.testing
from simulated.reporting.surveyed import Surveyed

pytestmark = pytest.mark.quick


@pytest.fixture
def site():
    with coord.testing.Group(virtual=True) as group:
        yield Surveyed(group)


def checked_by(site, name, seconds):
    checked = []
    for _ in range(seconds):
        site.advance(1)
        site.replica(name).survey.check_addresses(checked.append)
    return checked


def test_an_idle_group_resolves_no_name(site):
    assert not checked_by(site, site.leader, 30)
    assert not checked_by(site, site.followers[0], 30)


def test_a_peer_is_checked_until_it_answers(site):
    host, other = site.followers
    site.group.cut(host, other)
    checked = checked_by(site, host, 40)
    assert set(checked) == {other}
    assert 2 <= len(checked) <= 9
    site.group.heal()
    checked_by(site, host, 15)
    assert not checked_by(site, host, 30)
