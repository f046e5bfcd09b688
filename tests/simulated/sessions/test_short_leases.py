"""Leases of less than a second. In real time, any pause of the machine would end them early."""

import pytest

import coord
from coord.testing import Group

pytestmark = pytest.mark.quick

TTL = 0.4


@pytest.fixture
def group():
    options = coord.Options(heartbeat=0.02, election_timeout=(0.1, 0.2), session_ttl=TTL)
    with Group(virtual=True, options=options) as group:
        yield group


def test_a_session_lasts_until_a_beat_is_missed(group):
    node = group.followers()[0]
    node.config.put("k", 1, ephemeral=True)
    session = node.session.id
    group.run(5 * TTL)
    assert node.session.id == session
    node.session.beat(0.01)
    group.wait_until(lambda: node.session.id != session, 2 * TTL)
    assert group.leader().config.get("k", linearizable=True) is None


def test_an_operator_ends_a_session(group):
    node = group.followers()[0]
    node.config.put("k", 1, ephemeral=True)
    group.leader().cluster.end_session(node.session.id, timeout=TTL)
    group.wait_until(lambda: "k" not in group.leader().config, 2 * TTL)


def test_a_hold_ends_before_its_lock_passes_on(group):
    first, second = group.followers()
    hold = first.lock("lock", ttl=0.2, lock_delay=0).acquire()
    assert second.lock("lock").acquire(timeout=0.1) is None
    token = hold.token
    assert second.lock("lock").acquire(timeout=0.3).token > token
    assert not hold.held()


def test_a_key_expires(group):
    config = group.leader().config
    config.put("k", 1, ttl=0.3)
    group.run(0.25)
    assert "k" in config
    group.wait_until(lambda: "k" not in config, 0.2)
