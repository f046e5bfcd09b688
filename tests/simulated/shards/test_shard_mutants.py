"""A wrong plan causes no overlap, and the simulation detects the defects that do."""

import itertools

import pytest

from coord._extensions.recipes.shards import ownership, planner
from coord._records import shard_layout
from simulated.shards.deployment import Deployment


class EveryWorker(str):
    """An entry of the plan that equals the name of every worker."""

    __hash__ = str.__hash__

    def __eq__(self, other):
        return True


@pytest.fixture
def item_0_is_assigned_to_every_worker(monkeypatch):
    """The stored format has one worker for each item, so the mutant planner needs a reader that expands a wildcard."""
    plan, read_plan = planner.plan, shard_layout.read_plan

    def plan_with_wildcard(items, *arguments, **keywords):
        return {**plan(items[1:], *arguments, **keywords), 0: "*"}

    def read_wildcard(name, rows):
        if (stored := read_plan(name, rows)) is not None and stored.assigned[0] == "*":
            stored.assigned[0] = EveryWorker("*")
        return stored

    monkeypatch.setattr(planner, "plan", plan_with_wildcard)
    monkeypatch.setattr(shard_layout, "read_plan", read_wildcard)


@pytest.mark.usefixtures("item_0_is_assigned_to_every_worker")
def test_an_item_that_is_assigned_twice_has_one_owner_at_a_time():
    with Deployment(count=5, members=1) as deployment:
        deployment.start(4, linger=lambda item: 1)
        assert len(deployment.observer.lock("shard:mail/0").describe().waiting) == 3
        for fault in (deployment.stop, deployment.kill, lambda worker: deployment.simulation.pause(worker.name, 30)):
            fault(deployment.holders[0].worker)
            deployment.run(25)
        deployment.run(10)
        calls = [call for call in deployment.calls if call.shard.item == 0]
        assert len({call.worker for call in calls}) == 4
        assert [call.shard.held() for call in calls] == [False, False, False, True]


@pytest.mark.usefixtures("item_0_is_assigned_to_every_worker")
def test_the_same_plan_without_a_common_lock_is_detected(monkeypatch):
    numbers = itertools.count()
    monkeypatch.setattr(ownership, "shard_lock", lambda name, item: f"shard:{name}/{item}-{next(numbers)}")
    with Deployment(count=5, members=1) as deployment, pytest.raises(AssertionError, match="two holders"):
        deployment.start(2)


def test_a_planner_that_ignores_the_locks_of_the_old_layout_is_detected(monkeypatch):
    monkeypatch.setattr(planner.Planner, "_locks_are_free", lambda self: True)
    with Deployment(count=1, members=1) as deployment:
        (old,) = deployment.start(1, linger=lambda item: 4.5)
        deployment.add(count=2)
        deployment.stop(old)
        with pytest.raises(AssertionError, match="two layouts"):
            deployment.run(10)
