"""Locks, elections, jobs and schedules while a new or recovered group delays all grants (its gate is closed)."""

import logging
import math
from collections.abc import Iterator

import pytest

import coord
from coord._consensus.machine import commands, replies
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.raft.batch import encode_entry
from coord._features.calls.caller import caller_of
from coord._features.elections.decorators import LeadershipFinder
from coord._logs import logs
from coord.testing import Group

pytestmark = pytest.mark.quick

WAIT = 60
NOTICE = r"grants no locks for about \d+ s more"


def propose(group: Group, command: bytes) -> None:
    loop = caller_of(group.leader()).running_loop()
    loop.call(lambda: loop.engine.core.propose(loop.engine.now, [encode_entry(command)]), 60)
    group.run(1)


@pytest.fixture(autouse=True)
def unlimited_repeats(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the log's rate limit from hiding a message that earlier tests have logged."""
    monkeypatch.setattr(logs, "REPEATS_MAX", math.inf)


@pytest.fixture
def group() -> Iterator[Group]:
    with Group(virtual=True, seed=3) as group:
        group.run(5)
        yield group


@pytest.fixture
def node(group: Group) -> coord.Node:
    """A follower of a group whose gate has just closed."""
    propose(group, commands.close_gate(commands.EPOCH_MAX, WAIT * NANOSECONDS, 0, True))
    return group.followers()[0]


def test_a_lock_says_why_it_waits(group, node, caplog):
    start = group.now
    node.config["key"] = 1
    assert node.lock("a").acquire(blocking=False) is None
    assert "is not granting locks yet" in node.lock("a").describe().why
    with pytest.raises(coord.LockTimeout, match=NOTICE), node.lock("a", timeout=1):
        pass
    with pytest.raises(coord.LockTimeout, match=f"was not called.*{NOTICE}"):
        node.locked("a", on_busy="raise")(lambda: None)()
    hold = node.lock("a").acquire()
    assert WAIT - 2 < group.now - start < WAIT + 1
    with pytest.raises(coord.LockTimeout, match="to see the current holder"), node.lock("a", timeout=1):
        pass
    hold.release()
    logs.flush(60)
    assert caplog.text.count("cannot be granted yet") == 1


def test_a_contended_update_does_not_wait_for_its_queue(group, node, caplog):
    def increment(value):
        if value % 3 != 2:
            node.config["n"] = value + 1  # a rival writes first
        return value + 1

    start = group.now
    assert [node.config.update("n", increment, default=0) for _ in range(2)] == [3, 6]
    assert group.now - start < 1
    assert not node.lock("update:n").describe().waiting
    logs.flush(60)
    assert "cannot be granted yet" not in caplog.text
    group.run(WAIT)
    node.config.update("n", lambda value: increment(value) if value == 6 else node.lock("update:n").locked())
    assert node.config["n"] is True, "updates queue again"


def test_an_application_lock_with_the_name_of_an_update_still_waits(node):
    assert node.lock("update:n").acquire(timeout=2 * WAIT)


@pytest.mark.parametrize("has_rival", [False, True])
def test_a_first_leader_only_call_waits_for_the_election_after_a_short_delay(group, has_rival):
    propose(group, commands.close_gate(commands.EPOCH_MAX, 3 * NANOSECONDS, 0, True))
    node, other = group.followers()
    rival = other.election("job", priority=1)
    if has_rival:
        rival.volunteer()
    start = group.now
    assert node.leader_only("job")(lambda: "ran")() == (None if has_rival else "ran")
    assert rival.is_leader is has_rival
    assert group.now - start < 4


def test_the_shortcut_of_async_calls_does_not_skip_the_first_call_during_a_short_delay(group):
    propose(group, commands.close_gate(commands.EPOCH_MAX, 3 * NANOSECONDS, 0, True))
    node = group.followers()[0]
    node.election("job").volunteer()
    group.run(0.5)
    finder = LeadershipFinder(caller_of(node), "job", None)
    assert finder.try_find() == (False, None)
    assert finder.find() is not None


def test_further_leader_only_calls_do_not_wait_beside_the_first(group):
    propose(group, commands.close_gate(commands.EPOCH_MAX, 3 * NANOSECONDS, 0, True))
    work = group.followers()[0].leader_only("job")(lambda: "ran")
    results = []
    group.after(0.5, lambda: results.append(work()))
    results.append(work())
    assert results == [None, "ran"]


@pytest.mark.parametrize("seed", range(8))
def test_a_first_leader_only_call_waits_for_the_epoch_of_a_new_group(seed):
    with Group(virtual=True, seed=seed) as group:
        assert group["a"].leader_only("job")(lambda: "ran")() == "ran"


def test_a_first_leader_only_call_does_not_wait_during_a_long_delay(group, node):
    start = group.now
    assert node.leader_only("job")(lambda: "ran")() is None
    assert group.now - start < 1


def test_an_election_says_why_it_waits(node, caplog):
    election = node.election("boss")
    with pytest.raises(coord.LockTimeout, match=NOTICE), election.lead(timeout=1):
        pass
    assert "cannot be granted yet" not in caplog.text, "a waiting candidate needs no warning"
    node.lock("a").acquire(blocking=False)
    assert "'a' cannot be granted yet" in caplog.text
    with election.lead(timeout=WAIT) as leadership:
        assert leadership.held()


@pytest.mark.parametrize("options", [{}, {"on_busy": "wait", "timeout": 1}])
def test_a_job_is_not_reported_as_busy(group, node, options):
    job = node.once("report", key="monday", **options)(lambda: "result")
    with pytest.raises(coord.Unavailable, match=f"Job 'report' was not started.*{NOTICE}"):
        job()
    group.run(WAIT)
    assert job() == "result"


def test_a_schedule_logs_the_wait_and_runs_after_it(group, node, caplog):
    caplog.set_level(logging.INFO, "coord.session")
    runs, start = [], group.now
    node.schedule("sweep", 20)(lambda: runs.append(group.now))
    group.wait_until(lambda: runs, 2 * WAIT)
    assert WAIT - 2 < runs[0] - start < WAIT + 3
    logs.flush(60)
    assert [record.levelname for record in caplog.records if "grants no locks" in record.getMessage()] == ["INFO"]
    assert "Keep waiting" not in caplog.text and "fencing tokens" in caplog.text


def test_a_refused_request_does_not_repeat_the_warning(group, node, caplog):
    assert node.lock("a").acquire(blocking=False) is None
    requests = caller_of(node).running_loop().engine.requests
    requests.gate.record("a", (replies.QUEUE_FULL, 1), caller_of(node).running_loop().clock())
    assert node.lock("b").acquire(blocking=False) is None
    logs.flush(60)
    assert caplog.text.count("grants no locks") == 1


def test_changes_of_leader_do_not_shorten_the_wait(group, node):
    start = group.now
    for _ in range(3):
        group.run(10)
        group.kill(leader := group.leader().name)
        group.leader()
        group.restart(leader)
    with group.leader().lock("a"):
        assert WAIT - 2 < group.now - start < WAIT + 15


def test_a_long_hold_lasts_for_its_ttl_but_not_beyond_the_sessions_lease(group):
    propose(group, commands.limit_ttl(10 * NANOSECONDS))
    node = group.followers()[0]
    hold = node.lock("a", ttl=60).acquire()
    group.run(50)
    hold.renew(600)
    group.run(50)
    assert 0 < hold.remaining() < 10
    for other in set(group.names) - {node.name}:
        group.kill(other)
    group.run(10)
    assert not hold.held()


def test_a_leader_without_voters_removes_the_limit(group):
    propose(group, commands.limit_ttl(10 * NANOSECONDS))
    group.kill(group.leader())
    group.run(10)
    assert caller_of(group.leader()).running_loop().engine.machine.locks.gate.ttl_max == 0


def test_a_timeout_without_a_leader_does_not_blame_a_holder(coord_virtual_group):
    node = coord_virtual_group.followers()[0]
    coord_virtual_group.partition([node])
    with pytest.raises(coord.LockTimeout, match="The group is unavailable"), node.lock("a", timeout=3.5):
        pass
