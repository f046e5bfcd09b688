"""`age()` is an upper bound on the staleness of a member's copy, and `max_age` holds."""

import math

import pytest

from coord import Options, TooStale
from coord.testing import Group
from support.slow import seed_parameters

pytestmark = pytest.mark.quick

HEARTBEAT = Options().heartbeat
#: Some simulated members never take the fast path.
SEEDS = seed_parameters(2, 4)


def engine(node):
    return node._caller.running_loop().engine


@pytest.mark.parametrize("seed", SEEDS)
def test_frames_that_waited_during_a_pause_do_not_make_the_copy_fresh(seed):
    with Group(members=3, virtual=True, seed=seed) as group:
        leader, follower = group.leader(), group.followers()[0]
        leader.config["mode"] = "old"
        group.run(1)
        group.pause(follower)
        group.run(1)  # heartbeats, and the answer to a renewal, queue up
        group.partition([follower])
        leader.config["mode"] = "new"
        written = group.now
        group.run(5)
        group.resume(follower)
        group.run(0.2)
        assert follower.config.get("mode", max_age=math.inf) == "old"
        assert follower.config.age() >= group.now - written
        started_at = group.now
        with pytest.raises(TooStale):
            follower.config.get("mode", max_age=1)
        assert group.now - started_at <= 1.001
        group.heal()
        group.wait_until(lambda: follower.config.age() < 1)
        assert follower.config.get("mode", max_age=1) == "new"


def test_heartbeats_of_a_leader_without_a_quorum_do_not_make_the_copy_fresh():
    with Group(members=5, virtual=True) as group:
        leader, follower = group.leader(), group.followers()[0]
        group.run(2)
        group.partition([leader, follower])
        group.run(2)
        assert engine(follower).core.leader == leader.name
        assert follower.config.age() >= 2


@pytest.mark.parametrize("session_ttl", [10, 300])
@pytest.mark.parametrize("members", [1, 3])
def test_an_idle_group_serves_max_age_of_a_second_without_waiting(members, session_ttl):
    with Group(members=members, virtual=True, options=Options(session_ttl=session_ttl)) as group:
        group.leader().config["k"] = 1
        group.run(2)
        for _ in range(200):
            group.run(0.037)
            now = group.now
            assert [node.config.get("k", max_age=1) for node in group.running] == [1] * members
            assert group.now == now


def test_a_smaller_max_age_asks_the_leader():
    with Group(members=3, virtual=True) as group:
        leader, follower = group.leader(), group.followers()[0]
        for number in range(20):
            leader.config["k"] = number
            group.run(0.06)
            assert follower.config.get("k", max_age=0.05) == number
            assert follower.config.age() <= 0.05


def test_an_idle_follower_sends_only_answers_to_heartbeats_renewals_and_health_requests():
    with Group(members=3, virtual=True) as group:
        group.run(5)
        before = [engine(node).counters.frames_sent for node in group.followers()]
        group.run(100 * HEARTBEAT)
        for node, sent in zip(group.followers(), before, strict=True):
            assert engine(node).counters.frames_sent - sent <= 122 + 3  # one health request every 5 s


def test_a_follower_without_a_session_stays_fresh():
    with Group(members=3, virtual=True) as group:
        follower = group.followers()[0]
        group.run(2)
        engine(follower).own.beat_by = 0.0  # as when its health check fails: it renews nothing
        group.run(8)
        assert follower.config.age() < 2
