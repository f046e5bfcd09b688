"""Shards with clients as workers, in virtual time. `pytest -s` prints the measured times."""

import math

import pytest

import coord
from coord._records.shard_layout import plan_key
from simulated.shards.deployment import Deployment
from simulated.shards.faults import run_seed
from support.slow import seed_parameters, slow

#: The default session TTL plus the default lock-delay.
EXPIRY_SECONDS = 20


def pick(deployment, planner):
    """Return the planner, or another worker."""
    elected = deployment.planner()
    return next(worker for worker in deployment.workers if (worker is elected) == planner)


def stopped_items(deployment):
    return sorted(call.shard.item for call in deployment.calls if call.stopping_at < math.inf)


@pytest.mark.parametrize("planner", [False, True])
def test_only_the_items_of_a_killed_worker_move(planner):
    with Deployment(count=12) as deployment:
        deployment.start(3)
        victim = pick(deployment, planner)
        items, killed_at = victim.items(), deployment.now
        deployment.kill(victim)
        seconds = deployment.wait_until_even()
        print(f"without an owner after a kill: {seconds:.2f} s")
        deployment.run(40)
        assert deployment.loads() == [6, 6]
        assert len(items) == 4
        assert deployment.moves(killed_at) == dict.fromkeys(items, 1)
        assert not stopped_items(deployment)
        assert seconds < EXPIRY_SECONDS + 1


@pytest.mark.parametrize("planner", [False, True])
def test_a_clean_stop_hands_over_immediately(planner):
    with Deployment(count=12) as deployment:
        deployment.start(3)
        leaving = pick(deployment, planner)
        items = leaving.items()
        deployment.stop(leaving)
        deployment.run(10)
        print(f"without an owner after a clean stop: {max(deployment.handovers()):.3f} s")
        assert deployment.loads() == [6, 6]
        assert stopped_items(deployment) == sorted(items)
        assert all(0 < gap < 0.2 for gap in deployment.handovers())


def test_a_returning_worker_gets_its_share():
    with Deployment(count=100, members=1) as deployment:
        deployment.stop(deployment.start(40)[17])
        deployment.wait_until_even()
        returned_at = deployment.now
        deployment.add()
        deployment.run(5)
        assert deployment.loads() == [2] * 20 + [3] * 20
        assert deployment.moves(returned_at).total() == 2


def test_a_fifth_worker_takes_12_of_64_items_and_disturbs_no_other():
    with Deployment(count=64) as deployment:
        deployment.start(4)
        joined_at, fifth = deployment.now, deployment.add()
        seconds = deployment.wait_until_even()
        print(f"even {seconds:.2f} s after the join")
        deployment.run(40)
        assert 3 <= seconds < 5
        assert deployment.loads() == [12, 13, 13, 13, 13]
        assert deployment.moves(joined_at) == dict.fromkeys(fifth.items(), 1)
        assert stopped_items(deployment) == sorted(fifth.items())


@pytest.mark.parametrize(("interval", "surge"), [(0.05, False), (1, True), *slow((4, False))])
def test_a_rolling_replacement_leaves_no_item_without_an_owner_for_a_second(interval, surge):
    with Deployment(count=32, members=1) as deployment:
        for old in deployment.start(8):
            steps = [deployment.add, lambda old=old: deployment.stop(old)]
            for step in steps if surge else reversed(steps):
                step()
                deployment.run(interval)
        deployment.wait_until_even()
        gaps = deployment.handovers()
        print(f"{len(gaps)} moves, longest {max(gaps):.3f} s")
        assert len(gaps) >= 32
        assert all(0 < gap < 1 for gap in gaps)


@pytest.mark.parametrize("planner", [False, True])
def test_a_fence_rejects_the_late_write_of_a_paused_owner(planner):
    guard = coord.FenceGuard()
    with Deployment(count=6) as deployment:
        deployment.start(3)
        paused = pick(deployment, planner)
        item = paused.items()[0]
        old = deployment.holders[item]
        assert guard.accept("row", old.token)
        deployment.simulation.pause(paused.name, 30)
        deployment.run(29.9)
        new = deployment.holders[item]
        assert new.worker is not paused
        assert guard.accept("row", new.token)
        assert old.stopping_at == math.inf
        assert not old.shard.held()
        assert not guard.accept("row", old.token)
        deployment.run(0.2)
        assert old.stopping_at < math.inf
        deployment.wait_until_even()
        assert deployment.loads() == [2, 2, 2]


def test_1024_items_are_assigned_quickly_and_cost_no_log_entries_at_rest():
    with Deployment(count=1024, members=1) as deployment:
        for _ in range(16):
            deployment.add()
        deployment.wait_until(lambda: plan_key("mail") in deployment.observer.config)
        seconds = deployment.wait_until_even()
        print(f"assigned {seconds:.2f} s after the first plan")
        assert seconds < 10
        assert deployment.loads() == [64] * 16
        assert len(deployment.calls) == 1024
        assert deployment.observer.shards("mail", count=1024).owners() == deployment.owners()
        deployment.run(5)
        index = deployment.log_index()
        deployment.run(35)
        assert deployment.log_index() == index


@pytest.mark.parametrize("last", ["stops", "is killed", "is paused"])
def test_two_counts_never_run_at_the_same_time(last):
    with Deployment(count=16, members=1) as deployment:
        *others, last_old = deployment.start(4, linger=lambda item: 2 * (item % 2))
        for old in others:
            deployment.add(count=32)
            deployment.run(4)
            deployment.stop(old)
            deployment.run(4)
        assert sorted(last_old.items()) == list(range(16))
        if last == "stops":
            deployment.stop(last_old)
        elif last == "is killed":
            deployment.kill(last_old)
        else:
            deployment.simulation.pause(last_old.name, 30)
        left_at = deployment.now
        deployment.run(45)
        assert sorted(deployment.owners()) == list(range(32))
        assert not last_old.items()
        first_new = min(call.started_at for call in deployment.calls if call.worker.layout == 32)
        # The old locks must be free, which includes their lock-delay.
        assert first_new - left_at > (2 if last == "stops" else EXPIRY_SECONDS - 1.5)


def test_a_slow_function_delays_only_its_own_item():
    with Deployment(count=8, members=1) as deployment:
        (first,) = deployment.start(1, linger=lambda item: 0 if stopped_items(deployment)[1:] else 8)
        second = deployment.add()
        deployment.run(5)
        assert (len(first.items()), len(second.items())) == (5, 3)
        deployment.wait_until_even()
        assert all(0 < gap < 0.2 for gap in deployment.handovers())


def test_workers_that_start_one_after_another_cause_no_moves():
    with Deployment(count=24, members=1) as deployment:
        deployment.run(4)
        for _ in range(6):
            deployment.add()
            deployment.run(2)
        deployment.run(10)
        assert deployment.loads() == [4] * 6
        assert len(deployment.calls) == 24


def test_constant_change_postpones_rebalancing_for_30_seconds_at_most():
    with Deployment(count=12) as deployment:
        deployment.start(1)
        deployment.run(5)
        joined_at, second = deployment.now, deployment.add()
        while not second.items() and deployment.now < joined_at + 40:
            brief = deployment.add()
            deployment.run(1)
            deployment.stop(brief)
            deployment.run(1)
        assert 30 <= min(call.stopping_at for call in deployment.calls) - joined_at < 31


def test_a_minority_owns_nothing_and_gets_its_share_back():
    with Deployment(count=12) as deployment:
        first, *_ = deployment.start(3)
        deployment.isolate([first.name, "a"], 30)
        deployment.run(29)
        assert not first.items()
        assert deployment.loads() == [0, 6, 6]
        deployment.wait_until_even(seconds=15)


@pytest.mark.parametrize("seed", seed_parameters(3, 9))
def test_random_faults(seed):
    run_seed(seed)
