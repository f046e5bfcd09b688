"""A group in virtual time: waits take no real time, runs are deterministic, and no call blocks forever."""

import concurrent.futures
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import coord
from coord._platform.clock import clock
from coord.testing import Group, virtual

pytestmark = pytest.mark.quick

DEFAULTS = coord.Options()


@pytest.fixture
def group() -> Iterator[Group]:
    with Group(virtual=True, seed=7) as group:
        yield group


def test_the_members_use_the_default_options(group: Group) -> None:
    assert group["a"].options == DEFAULTS


def test_a_timeout_takes_its_time_in_virtual_time_only(group: Group) -> None:
    leader = group.leader()
    group.partition([leader])
    started_at, before = clock(), group.now
    with pytest.raises(coord.OutcomeUnknown, match="within 100 s"):
        leader.config.put("k", 1, timeout=100)
    assert group.now - before == pytest.approx(100)
    with pytest.raises(coord.Unavailable, match="within 10 s"):
        leader.config.get("k", linearizable=True)
    assert clock() - started_at < group.now - before


def test_exactly_the_timeout_passes(group: Group) -> None:
    leader = group.leader()
    group.partition(*group.names)
    for seconds in (0.0, 0.25, 10.0):
        started_at = group.now
        with pytest.raises(coord.CoordError):
            leader.config.put("k", 1, timeout=seconds)
        assert group.now - started_at == pytest.approx(seconds)


def test_run_advances_time_and_expires_keys(group: Group) -> None:
    group["a"].config.put("k", 1, ttl=60)
    group.run(55)
    assert group["a"].config["k"] == 1
    group.run(10)
    assert "k" not in group["a"].config
    assert 65 < group.now < 70
    with pytest.raises(ValueError, match=r"seconds must not be negative.* got -1"):
        group.run(-1)


def test_a_planned_action_runs_in_the_middle_of_a_call(group: Group) -> None:
    leader = group.leader()
    group.delay = 1.0
    group.after(0.5, group.kill, leader)
    with pytest.raises(coord.OutcomeUnknown, match="was killed by the test"):
        leader.config["k"] = 1


def test_the_error_of_a_planned_action_is_raised(group: Group) -> None:
    group.after(1.0, group.resume, "a")
    with pytest.raises(RuntimeError, match="'a' is not paused"):
        group.run(2.0)


def test_a_partitioned_member_gets_its_reply_after_healing(group: Group) -> None:
    follower = group.followers()[0]
    group.partition([follower])
    group.after(3.0, group.heal)
    started_at = group.now
    follower.config["k"] = 1
    assert 3.0 < group.now - started_at < DEFAULTS.default_timeout


def test_a_call_to_a_paused_member_waits_until_it_is_resumed(group: Group) -> None:
    follower = group.followers()[0]
    group.pause(follower)
    with pytest.raises(coord.Unavailable, match="is paused"):
        follower.status()
    group.after(2.0, group.resume, follower)
    started_at = group.now
    follower.config["k"] = 1
    assert 2.0 < group.now - started_at < 4.0
    assert follower.status().applied_index > 0


def test_a_paused_member_runs_no_iteration(group: Group) -> None:
    follower = group.followers()[0]
    group.pause(follower)
    term = group.leader().status().term
    iterations = follower._caller.running_loop().engine.counters.iterations
    group.run(60)
    assert follower._caller.running_loop().engine.counters.iterations == iterations
    assert group.leader().status().term == term
    group.resume(follower)
    group.wait_converged()


def test_futures(group: Group) -> None:
    follower = group.followers()[0]
    futures = [follower.config.put_async("k", number) for number in range(2000)]
    revisions = [future.result() for future in futures]
    assert revisions == sorted(revisions)
    assert concurrent.futures.wait(futures).not_done == set(), "wait() must work if all futures are done"
    assert follower.config["k"] == 1999
    deleted = follower.config.delete_async("k")
    assert deleted.exception() is None
    assert deleted.result() is True


def test_a_future_without_an_answer(group: Group) -> None:
    leader = group.leader()
    group.partition([leader])
    future = leader.config.put_async("k", 1, timeout=5)
    with pytest.raises((TimeoutError, concurrent.futures.TimeoutError)):
        future.result(timeout=1)
    with pytest.raises(coord.OutcomeUnknown):
        future.result()
    assert 5 <= group.now < 7
    future = leader.config.put_async("k", 1)
    group.kill(leader)
    with pytest.raises(coord.CoordError):
        future.result()


@pytest.mark.parametrize(
    "wait", [concurrent.futures.wait, lambda futures: list(concurrent.futures.as_completed(futures))]
)
def test_waiting_for_several_futures_as_with_threads_is_refused(group: Group, wait: Callable[[Any], Any]) -> None:
    future = group["a"].config.put_async("k", 1)
    with pytest.raises(RuntimeError, match="would block forever, because virtual time"):
        wait([future])
    assert future.result() > 0


def test_callbacks_come_one_at_a_time_and_may_wait(group: Group) -> None:
    node = group["a"]
    received: list[str] = []
    inside: list[str] = []
    together: list[list[str]] = []

    def callback(event: coord.Event) -> None:
        inside.append(event.key)
        together.append(list(inside))
        if event.key.startswith("in/"):
            node.config[f"out/{event.key}"] = event.value
        received.append(event.key)
        inside.remove(event.key)

    watches = [node.config.watch(prefix, callback=callback) for prefix in ("in/1", "in/2", "out/")]
    futures = [group[name].config.put_async(key, 1) for name, key in (("b", "in/1"), ("c", "in/2"))]
    group.wait_until(lambda: len(received) == 4)
    assert all(future.done() for future in futures)
    assert sorted(received) == ["in/1", "in/2", "out/in/1", "out/in/2"]
    assert [len(keys) for keys in together] == [1, 1, 1, 1]
    for watch in watches:
        watch.close()
    done: list[int] = []
    node.config.put_async("k", 1).add_done_callback(lambda future: done.append(future.result()))
    assert done == []
    group.run(1)
    assert done == [node.config.revision]


def test_watches_with_and_without_a_timeout(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(virtual, "_FOREVER_SECONDS", 60.0)
    watch = group["a"].config.watch("k", timeout=30)
    group.after(20, group["b"].config.put, "k", 1)
    started_at = group.now
    assert [event.value for event in watch] == [1]
    assert group.now - started_at == pytest.approx(50, abs=1)
    watch = group["a"].config.watch("other")
    group.after(20, watch.close)
    assert list(watch) == []
    with pytest.raises(RuntimeError, match="without a timeout"):
        next(group["a"].config.watch("never"))


def test_conflicting_updates(group: Group) -> None:
    """Another member writes the key while the update's function runs."""
    calls = []

    def slow(value: int) -> int:
        calls.append(value)
        if len(calls) < 4:
            group["b"].config.update("n", lambda value: value + 1, default=0)
        return value + 10

    assert group["a"].config.update("n", slow, default=0) == 13
    assert calls == [0, 1, 2, 3]


def test_waiting_for_the_end_of_a_member(group: Group) -> None:
    node, started_at = group["a"], group.now
    assert node.wait(5.0) is False
    assert group.now >= started_at + 5.0
    group.after(1.0, group.kill, "a")
    assert node.wait() is True


def test_handing_over_and_stopping(group: Group) -> None:
    leader, (follower, _) = group.leader(), group.followers()
    leader.cluster.transfer_leadership(follower.name)
    assert group.leader() is follower
    started_at = group.now
    follower.stop()
    assert group.leader() is not follower
    assert group.now - started_at < DEFAULTS.election_timeout[0], "the stopped leader did not transfer its leadership"
    with pytest.raises(coord.ClosedError, match="has been stopped"):
        follower.config["k"]
    group.restart(follower).config["k"] = 1


def test_a_stop_without_a_majority_returns(group: Group) -> None:
    leader = group.leader()
    group.partition(*group.names)
    started_at = group.now
    leader.stop(timeout=5)
    assert group.now - started_at < 8


def test_an_old_node_does_not_affect_the_restarted_member(group: Group) -> None:
    old = group.leader()
    # Fail the member as a disk error would.
    old._caller.running_loop().engine.fail(coord.StorageError("made up"))
    group.run(1)
    with pytest.raises(coord.StorageError, match="made up"):
        old.config["k"]
    assert "made up" in group.describe()
    new = group.restart(old)
    old.stop()
    new.config["k"] = 1
    group.wait_converged()


def test_a_group_of_one_and_one_of_seven() -> None:
    with Group(members=1, virtual=True) as group:
        group["a"].config.put("k", 1, ephemeral=True)
        group.lose_lock_now("a")
        assert "k" not in group["a"].config
        assert group["a"].config.age() >= 0
    with Group(members=7, virtual=True) as group:
        group["g"].config["k"] = 1
        group.wait_converged()


def test_other_threads_are_refused(group: Group) -> None:
    group["a"].config["k"] = 1
    received: list[str] = []

    def use(call: Callable[[], Any]) -> None:
        try:
            call()
        except RuntimeError as error:
            received.append(str(error))

    calls: list[Callable[[], Any]] = [
        lambda: group["a"].config["k"],
        lambda: group["a"].config.put("k", 2),
        lambda: group["a"].status(),
        lambda: group["a"].stop(),
        lambda: group.run(1),
        lambda: group.leader(),
    ]
    for call in calls:
        thread = threading.Thread(target=use, args=(call,))
        thread.start()
        thread.join()
    assert len(received) == len(calls)
    assert all("another thread" in text for text in received)
    assert group["a"].config["k"] == 1


def test_no_thread_is_started(group: Group) -> None:
    group["a"].config.watch(callback=lambda event: None)
    group["a"].config["k"] = 1
    assert [thread.name for thread in threading.enumerate() if thread.name.startswith("coord")] == []


def test_virtual_time_methods_raise_in_real_time() -> None:
    with Group(members=1) as group:
        with pytest.raises(RuntimeError, match=r"run\(\) requires virtual time.*wait_until"):
            group.run(1)
        with pytest.raises(RuntimeError, match=r"after\(\) requires virtual time"):
            group.after(1, print)
