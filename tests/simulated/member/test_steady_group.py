"""The costs of a stable group, in loop iterations and in virtual time."""

import pytest

from coord import Options
from coord._consensus.machine.overwrites import Overwrites
from coord.testing import Group
from support.slow import seed_parameters

HEARTBEAT = Options().heartbeat
SEEDS = seed_parameters(1, 4)


def engine(node):
    return node._caller.running_loop().engine


@pytest.mark.parametrize("seed", SEEDS)
def test_an_idle_member_wakes_mostly_for_heartbeats(seed):
    with Group(members=3, virtual=True, seed=seed) as group:
        nodes = [group.leader(), *group.followers()]
        group.run(5)
        before = [engine(node).counters.iterations for node in nodes]
        group.run(100 * HEARTBEAT)
        leader, *followers = (
            engine(node).counters.iterations - iterations for node, iterations in zip(nodes, before, strict=True)
        )
        # For each heartbeat, the leader sends once and receives two responses. Every sixth also renews all sessions.
        assert leader <= 350
        assert max(followers) <= 125
        assert {node.session.state for node in nodes} == {"VALID"}


@pytest.mark.parametrize("seed", SEEDS)
def test_a_read_is_answered_with_the_first_quorum(seed):
    with Group(members=3, virtual=True, seed=seed) as group:
        leader = group.leader()
        group.run(2)
        group.partition(group.followers()[:1])
        started_at = group.now
        for _ in range(10):
            leader.config.get("k", linearizable=True)
        assert group.now - started_at < HEARTBEAT


@pytest.mark.parametrize("seed", SEEDS)
def test_a_waiter_on_a_follower_does_not_wait_for_the_next_append(seed):
    with Group(members=3, virtual=True, seed=seed) as group:
        leader, follower = group.leader(), group.followers()[0]
        hold, core = leader.lock("x").acquire(), engine(leader).core
        notices = core.leading.notices
        notices._pause = 100.0
        received = []
        group.after(1.0, lambda: (hold.release(), received.append(notices.awaited[follower.name] - core.commit)))
        assert follower.lock("x").acquire(timeout=5)
        assert received == [0]


@pytest.mark.parametrize("seed", SEEDS)
def test_a_lock_on_one_follower_sends_the_other_no_urgent_notice(seed):
    with Group(members=3, virtual=True, seed=seed) as group:
        leader, (follower, other) = group.leader(), group.followers()
        group.run(3)
        awaited = engine(leader).core.leading.notices.awaited
        before = awaited.get(other.name)
        follower.lock("x").acquire().release()
        group.run(0.01)
        assert awaited.get(other.name) == before


@pytest.mark.parametrize("seed", SEEDS)
def test_a_write_after_an_idle_period_keeps_sessions_valid(seed):
    with Group(members=3, virtual=True, seed=seed, options=Options(session_ttl=60)) as group:
        group.run(5)
        for node in group.running:
            for pause in (1, 2, 3):
                group.run(pause)
                node.config["k"] = pause
                assert node.session.state == "VALID"


def test_a_start_that_replays_keeps_state_and_history(monkeypatch):
    put, replayed = Overwrites.put, []
    monkeypatch.setattr(Overwrites, "put", lambda *given: replayed.append(given) or put(*given))
    with Group(members=3, virtual=True, options=Options(history_revisions=20)) as group:
        leader, name = group.leader(), group.followers()[0].name
        for number in range(200):
            leader.config.put(f"k/{number % 7}", number, ttl=None if number % 31 else 1000)
        group.run(1)
        group.kill(name)
        again = group.restart(name)
        group.run(2)
        one, other = engine(leader).machine, engine(again).machine
        assert len(replayed) > 150
        assert (one.state_hash, one.compacted) == (other.state_hash, other.compacted)
        assert one.changes_since(one.compacted) == other.changes_since(one.compacted)
