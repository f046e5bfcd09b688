"""Loop iterations that skip the timers (`coord._member.fast_path`) delay nothing that a caller can see."""

import pytest

from coord import Options
from coord._member.replica import Replica
from coord.testing import Group

HEARTBEAT = Options().heartbeat
#: Offsets within a heartbeat, so that writes fall at every distance from a full iteration.
PAUSES = [HEARTBEAT * share / 10 for share in range(1, 11)]


@pytest.fixture
def group():
    with Group(members=3, virtual=True) as group:
        group.leader()
        group.run(3)
        yield group


def test_most_iterations_under_load_are_fast(group, monkeypatch):
    end, full = Replica._end_full_iteration, []
    monkeypatch.setattr(
        Replica, "_end_full_iteration", lambda replica, *rest: full.append(replica) or end(replica, *rest)
    )
    leader = group.leader()
    for number in range(200):
        leader.config["k"] = number
    assert 0 < len(full) < 100, "each write takes at least four iterations"


def test_a_short_ttl_expires_on_time():
    # A larger group's commit notice would cause a full iteration.
    with Group(members=1, virtual=True) as group:
        leader = group.leader()
        for pause in PAUSES:
            group.run(pause)
            leader.config.put("k", 1, ttl=HEARTBEAT / 10)
            group.run(HEARTBEAT / 5)
            assert "k" not in leader.config


@pytest.mark.parametrize("writer", range(3))
def test_every_member_gets_a_write_before_the_next_heartbeat(group, writer):
    for pause in PAUSES:
        group.run(pause)
        group.running[writer].config["k"] = pause
        group.run(HEARTBEAT / 5)
        assert [member.config["k"] for member in group.running] == [pause] * 3


def test_the_age_of_the_leaders_copy_stays_near_one_heartbeat(group):
    leader = group.leader()
    for _ in range(100):
        group.run(HEARTBEAT / 7)
        assert leader.config.age() < 1.2 * HEARTBEAT
