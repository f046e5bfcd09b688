"""Typical first calls: a job, a read right after the start, and a busy lock."""

import math
from collections.abc import Iterator

import pytest

import coord
from coord._logs import logs
from coord.testing import Group
from support.waiting import MAX_WAIT

pytestmark = pytest.mark.quick


@pytest.fixture
def group() -> Iterator[Group]:
    with Group(virtual=True, seed=5) as group:
        yield group


def followers(group: Group) -> list[coord.Node]:
    leader = group.leader()
    return [node for node in group.running if node is not leader]


def test_the_first_calls_of_a_leader_only_function_run_it_in_exactly_one_process(group: Group) -> None:
    """Regression test: the first call only started the campaign, so no process ran the function."""
    jobs = [node.leader_only("jobs")(lambda name=node.name: name) for node in group.running]
    first = [job() for job in jobs]
    assert len([name for name in first if name]) == 1
    assert [job() for job in jobs] == first


def test_lead_with_a_zero_timeout_wins_or_fails_immediately(group: Group) -> None:
    a, b = (node.election("job", value=node.name) for node in followers(group))
    with a.lead(timeout=0) as leadership:
        assert leadership.held()
        started_at = group.now
        with pytest.raises(coord.LockTimeout), b.lead(timeout=0):
            raise AssertionError("two leaders")
        assert group.now < started_at + 1.0
    with b.lead(timeout=0):
        assert b.is_leader


def test_a_with_statement_uses_the_timeout_of_its_lock(group: Group) -> None:
    a, b = followers(group)
    with a.lock("x"):
        started_at = group.now
        with pytest.raises(coord.LockTimeout), b.lock("x", timeout=2.0):
            raise AssertionError("two holders")
        assert started_at + 2.0 <= group.now < started_at + 3.0
    with b.lock("x", timeout=2.0) as hold:
        assert hold.held()


def test_nonblocking_calls_do_not_wait_without_a_majority(group: Group) -> None:
    """Regression test: the call used to wait for the whole `default_timeout`."""
    alone = followers(group)[0]
    group.partition([alone])
    group.run(10.0)
    started_at = group.now
    with pytest.raises(coord.Unavailable):
        alone.lock("x").acquire(blocking=False)
    assert group.now < started_at + 0.1
    group.heal()
    assert alone.wait_ready(30.0)
    assert alone.lock("x").acquire(blocking=False)


@pytest.mark.parametrize("max_age", [None, math.inf])
def test_the_first_read_after_a_start_is_not_stale(group: Group, max_age: float | None) -> None:
    back, other = followers(group)
    other.config["flag"] = "old"
    group.wait_converged()
    group.kill(back)
    other.config["flag"] = "new"
    assert group.restart(back.name).config.get("flag", "DEFAULT", max_age=max_age) == "new"


def test_without_a_majority_a_first_read_with_max_age_returns_the_local_copy(group: Group) -> None:
    back, other = followers(group)
    other.config["flag"] = "old"
    other.config["later"] = "so that all have noted on disk that the flag is committed"
    group.wait_converged()
    group.run(1.0)
    for node in list(group.running):
        group.kill(node)
    node, started_at = group.restart(back.name), group.now
    assert node.config.get("flag", max_age=math.inf) == "old"
    assert started_at + 1.0 <= group.now < started_at + 1.5
    assert node.config.get("flag", max_age=math.inf) == "old" and group.now < started_at + 1.5, (
        "only the first read may wait"
    )
    assert not node.wait_ready(1.0)


def test_a_first_read_in_a_later_outage_does_not_blame_the_startup(
    group: Group, caplog: pytest.LogCaptureFixture
) -> None:
    back, other = followers(group)
    other.config["flag"] = "old"
    other.config["later"] = "so that every disk records that the flag is committed"
    group.run(1.0)
    group.kill(back)
    node = group.restart(back.name)
    group.run(10.0)
    group.partition([node])
    group.run(10.0)
    assert node.config.get("flag", max_age=math.inf) == "old"
    logs.flush(MAX_WAIT)
    assert "since startup" not in caplog.text


def test_reads_of_several_keys_are_as_fresh_as_reads_of_one(group: Group) -> None:
    a, b = followers(group)
    a.config["k/1"], a.config["k/2"] = 1, 2
    assert b.config.keys("k/", linearizable=True) == ["k/1", "k/2"]
    assert b.config.items("k/", linearizable=True) == [("k/1", 1), ("k/2", 2)]
    assert b.config.values("k/", linearizable=True) == [1, 2]
    group.partition([b])
    with pytest.raises(coord.Unavailable):
        b.config.items("k/", linearizable=True, timeout=1.0)


def test_a_conflict_names_its_key_and_an_unstorable_value_raises_a_coord_error(group: Group) -> None:
    a, b = followers(group)
    a.config.put("mine", 1, ephemeral=True)
    for write in (
        lambda: b.config.put("mine", 2, ephemeral=True),
        lambda: b.config.compare_and_set("mine", 2, revision=1),
        lambda: b.config.compare_and_set("none", 2, revision=1),
    ):
        with pytest.raises(coord.Conflict) as caught:
            write()
        assert caught.value.key in ("mine", "none")
    with pytest.raises(coord.UnstorableValue) as refused:
        a.config["k"] = {1, 2}
    assert isinstance(refused.value, ValueError) and isinstance(refused.value, coord.CoordError)
