"""A call is skipped only if the group has answered that its lock is taken."""

from collections.abc import Iterator

import pytest

import coord
from coord._consensus.machine import commands
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.raft.batch import encode_entry
from coord._features.calls.caller import caller_of
from coord._member.leader_tasks import LeaderTasks
from coord.testing import Group
from simulated.jobs.clients import ClientDeployment
from simulated.jobs.deployment import NOON

pytestmark = pytest.mark.quick


@pytest.fixture
def group() -> Iterator[Group]:
    with Group(virtual=True, seed=3) as group:
        group.run(5)
        yield group


def call(node, **options):
    return node.locked("a", on_busy="skip", **options)(lambda: "ran")()


def delay_grants(group, seconds):
    loop = caller_of(group.leader()).running_loop()
    command = commands.close_gate(commands.EPOCH_MAX, int(seconds * NANOSECONDS), 0, True)
    loop.call(lambda: loop.engine.core.propose(loop.engine.now, [encode_entry(command)]), 60)
    group.run(0.1)


@pytest.mark.parametrize("outage_age", [0, 30])
def test_an_outage_raises_within_the_timeout(group, outage_age):
    node = group.followers()[0]
    group.partition([node])
    group.run(outage_age)
    start = group.now
    with pytest.raises(coord.Unavailable, match="no answer within 2 s"):
        call(node, timeout=2)
    assert group.now - start == pytest.approx(2, abs=0.1)
    assert node.lock("a").acquire(timeout=2) is None
    group.heal()
    assert call(node, timeout=60) == "ran"


def test_a_client_without_a_member_raises():
    with ClientDeployment(NOON, members=1, workers=2) as site:
        assert call(site["b"], timeout=2) == "ran"
        site.kill_member("a")
        with pytest.raises(coord.Unavailable):
            call(site["b"], timeout=2)


@pytest.mark.parametrize("timeout", [0.5, 60])
def test_a_taken_lock_is_skipped_even_if_an_outage_follows_the_answer(group, timeout):
    node, other = group.followers()
    other.lock("a").acquire()
    group.after(0.05, group.partition, [node])
    assert call(node, timeout=timeout) is None


@pytest.mark.parametrize("timeout", [-1, 0, 1])
def test_a_lock_in_its_lock_delay_is_skipped(group, timeout):
    node, other = group.followers()
    other.lock("a", ttl=1, lock_delay=30).acquire()
    group.wait_until(lambda: node.lock("a").describe().delay)
    assert call(node, timeout=timeout) is None


@pytest.mark.parametrize("timeout", [-1, 0, 2])
def test_a_group_that_grants_no_locks_raises(group, timeout):
    delay_grants(group, 60)
    with pytest.raises(coord.Unavailable, match=r"was not called\. The group grants no locks"):
        call(group.followers()[0], timeout=timeout)


def test_a_lock_that_a_rival_gets_after_the_delay_is_skipped(group):
    node, other = group.followers()
    delay_grants(group, 3)
    group.after(1, lambda: other.lock("a", priority=1).acquire())
    assert call(node, timeout=10) is None


@pytest.mark.parametrize("seed", range(4))
def test_the_first_call_in_a_new_group_runs(seed):
    with Group(virtual=True, seed=seed) as group:
        assert call(group.leader()) == "ran"


def test_a_call_that_is_queued_before_the_group_has_an_epoch_raises(monkeypatch):
    monkeypatch.setattr(LeaderTasks, "_settle_epoch", lambda tasks: True)
    with Group(virtual=True) as group:
        group.run(5)
        with pytest.raises(coord.Unavailable):
            call(group.leader(), timeout=2)


def test_a_single_try_outlasts_a_brief_delay(group):
    delay_grants(group, 0.4)
    assert call(group.followers()[0]) == "ran"


def test_a_waiting_job_is_busy_only_if_its_lock_is_taken(group):
    node, other = group.followers()
    job = node.once("report", key="monday", on_busy="wait", timeout=2)(lambda: "ran")
    with other.lock("once:report"):
        assert job.run().outcome == "busy"
    group.partition([node])
    with pytest.raises(coord.Unavailable, match="no answer within 2 s"):
        job.run()
