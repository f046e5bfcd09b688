"""Party, Barrier, DoubleBarrier and Counter under kills, partitions, lost sessions and leader changes."""

import gc
import math
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

import coord
from coord._extensions.recipes import party as parties
from coord._extensions.recipes.barrier import COUNT_MAX, Barrier, DoubleBarrier
from coord._extensions.recipes.counter import Counter
from coord._extensions.recipes.party import Party
from coord._extensions.recipes.reconciler import Reconciler
from coord._features.usage.arguments import NAME_BYTES_MAX
from coord._logs import logs
from coord.testing import Group
from support.slow import slow

pytestmark = pytest.mark.quick

TTL = coord.Options().session_ttl
#: The limit on names is in bytes, and each of these characters takes two.
LONGEST = "ä" * (NAME_BYTES_MAX // 2)


@pytest.fixture
def group() -> Iterator[Group]:
    with Group(virtual=True, seed=7) as group:
        yield group


def followers(group: Group) -> list[coord.Node]:
    leader = group.leader()
    return [group[name] for name in group.names if group[name] is not leader]


def keys(node: coord.Node, prefix: str = "coord/") -> list[str]:
    return node.config.keys(prefix)


def has_grown(items: list[Any], size: int) -> bool:
    return len(items) >= size


def cut_off_and_fail(group: Group) -> None:
    group.partition(*group.names)
    raise ZeroDivisionError


# ---------------------------------------------------------------------------------------------------------------------
# Names and arguments.


@pytest.mark.parametrize("make", [Party, Barrier, Counter, lambda node, name: DoubleBarrier(node, name, 1)])
def test_an_invalid_name_is_rejected(make: Callable[[coord.Node, Any], Any]) -> None:
    node = coord.Node(registry=None)
    for name in ("", LONGEST + "x", "\ud800"):
        with pytest.raises(coord.ConfigurationError, match="name"):
            make(node, name)
    with pytest.raises(TypeError, match="name"):
        make(node, 1)
    # Creating a handle works before the start, and sends no request.
    assert make(node, LONGEST).name == LONGEST


@pytest.mark.parametrize("count", [0, -1, COUNT_MAX + 1, 1.0, True, "2"])
def test_an_invalid_count_is_rejected(count: Any) -> None:
    with pytest.raises(coord.ConfigurationError, match="count="):
        DoubleBarrier(coord.Node(registry=None), "x", count)


@pytest.mark.parametrize("default", [1 << 63, -(1 << 63) - 1, 1.0, True, None])
def test_an_invalid_default_is_rejected(default: Any) -> None:
    with pytest.raises(coord.ConfigurationError, match="default="):
        Counter(coord.Node(registry=None), "x", default)


def test_the_longest_names_work(group: Group) -> None:
    node = group.leader()
    party = Party(node, LONGEST, "v")
    party.join()
    assert party.members() == {node.name: "v"}
    assert DoubleBarrier(node, LONGEST, 1).enter()
    assert Barrier(node, LONGEST).create()
    assert Counter(node, LONGEST).add(1) == 1


def test_a_name_is_not_treated_as_a_prefix_of_another(group: Group) -> None:
    """Names may have slashes in them."""
    a, b = group["a"], group["b"]
    Party(a, "x").join()
    Party(b, "x/y").join()
    assert list(Party(a, "x")) == ["a"]
    assert list(Party(b, "x/y")) == ["b"]
    Barrier(a, "x/y").create()
    assert Barrier(b, "x").wait()
    # Each barrier has one of the two participants, so neither opens.
    one = Participant(a, "x/y", 2)
    one.start_entering()
    assert not DoubleBarrier(b, "x", 2).enter(timeout=4)
    assert one.waits


# ---------------------------------------------------------------------------------------------------------------------
# Party.


def test_members_come_and_go(group: Group) -> None:
    a, b, c = (Party(group[name], "workers", {"port": number}) for number, name in enumerate("abc"))
    assert (a.members(), len(a), list(a), "a" in a) == ({}, 0, [], False)
    c.join()
    a.join()
    assert (a.joined, b.joined) == (True, False)
    assert list(b.members(linearizable=True).items()) == [("a", {"port": 0}), ("c", {"port": 2})], "in order of names"
    assert (len(b), list(b), "a" in b, "b" in b) == (2, ["a", "c"], True, False)
    a.join()
    a.leave()
    assert (a.joined, list(a)) == (False, ["c"])
    a.leave()
    with b:
        assert "b" in b
    assert list(c.members(linearizable=True)) == ["c"]
    assert keys(group["c"]) == ["coord/party/workers/c"]


def test_a_stopped_member_leaves_immediately_and_a_dead_one_when_its_session_expires(group: Group) -> None:
    victim, other = followers(group)
    watcher = Party(group.leader(), "p")
    Party(victim, "p").join()
    Party(other, "p").join()
    victim.stop()
    group.wait_until(lambda: other.name in watcher and len(watcher) == 1, 2, "the stopped member to leave the party")
    group.restart(victim)
    group.kill(other)
    group.run(TTL / 2)
    assert list(watcher) == [other.name], "a dead member stays until its session expires"
    group.wait_until(lambda: not list(watcher), 2 * TTL, "the killed member to leave the party")


def test_a_member_rejoins_automatically_after_losing_its_session(group: Group) -> None:
    """kazoo's Party does not: the application has to notice, and to call join() again."""
    node, other = followers(group)
    party = Party(node, "p", 1)
    party.join()
    seen: list[dict[str, Any]] = []
    Party(other, "p").watch(seen.append)
    group.run(0.5)
    for _ in range(3):
        before, id = len(seen), node.session.id
        group.lose_lock_now(node)
        group.wait_until(partial(has_grown, seen, before + 2), 20, "the member to rejoin")
        assert node.session.id != id
        assert seen[before:] == [{}, {node.name: 1}]
    assert party.joined


def test_a_partitioned_member_expires_and_rejoins(group: Group) -> None:
    node, other = followers(group)
    party, view = Party(node, "p", "v"), Party(other, "p")
    party.join()
    assert view.members(linearizable=True) == {node.name: "v"}
    group.partition([node])
    group.wait_until(lambda: not len(view), 3 * TTL, "the member's session to end")
    assert len(party.members(max_age=math.inf)) == 1, "a partitioned member cannot see its own expiry"
    group.heal()
    group.wait_until(lambda: view.members() == {node.name: "v"}, 30, "the member to rejoin")


def test_a_partitioned_leader_rejoins(group: Group) -> None:
    old = group.leader()
    others = followers(group)
    Party(old, "p").join()
    view = Party(others[0], "p")
    group.partition([old])
    group.wait_until(lambda: others[0].cluster.leader() in (others[0].name, others[1].name), 20)
    group.wait_until(lambda: not len(view), 4 * TTL, "the member's session to end")
    group.heal()
    group.wait_until(lambda: list(view) == [old.name], 30, "the member to rejoin")


def test_a_change_of_leader_does_not_change_the_party(group: Group) -> None:
    one, two = followers(group)
    Party(one, "p", 1).join()
    Party(two, "p", 2).join()
    expected = {one.name: 1, two.name: 2}
    group.wait_converged()
    seen: list[Any] = []
    Party(one, "p").watch(seen.append)
    group.kill(group.leader())
    group.run(3 * TTL)
    assert Party(two, "p").members(linearizable=True, timeout=30) == expected
    assert seen == [expected], "the failover changed the party"


def test_a_member_that_left_does_not_rejoin(group: Group) -> None:
    node, other = followers(group)
    party, view = Party(node, "p"), Party(other, "p")
    party.join()
    party.leave()
    group.wait_converged()
    seen: list[Any] = []
    view.watch(seen.append)
    group.lose_lock_now(node)
    group.run(3 * TTL)
    assert (seen, party.joined) == ([{}], False)


def test_a_member_that_leaves_without_a_session_does_not_rejoin(group: Group) -> None:
    """Races the automatic rejoin against `leave()`, at a range of offsets."""
    node, other = followers(group)
    for number in range(40):
        party, view = Party(node, f"p{number}"), Party(other, f"p{number}")
        party.join()
        group.after(0.0005 * number, group.lose_lock_now, node)
        group.run(0.005)
        party.leave()
        assert not len(party), "the member is still listed after leave() returned"
        group.run(1.0)
        assert view.members(linearizable=True) == {}, f"the member rejoined in attempt {number}"


def test_a_stopped_member_does_not_rejoin(group: Group) -> None:
    node, other = followers(group)
    party, view = Party(node, "p"), Party(other, "p")
    with party:
        node.stop()
    party.leave()
    group.run(2 * TTL)
    assert view.members(linearizable=True) == {}
    with pytest.raises(coord.ClosedError):
        party.join()


def test_a_process_that_starts_again_has_to_join_again(group: Group) -> None:
    node, other = followers(group)
    Party(node, "p").join()
    view = Party(other, "p")
    group.kill(node)
    again = group.restart(node.name)
    group.wait_until(lambda: not len(view), 8, "the previous process to leave the party")
    party = Party(again, "p", "new")
    party.join()
    assert view.members(linearizable=True) == {node.name: "new"}
    group.run(2 * TTL)
    assert list(view) == [node.name]


def test_a_member_does_not_adopt_the_key_of_its_predecessor(group: Group) -> None:
    """The old key is deleted when the new session opens, so its presence does not mean that the member has joined."""
    node, _ = followers(group)
    Party(node, "p", "v").join()
    group.kill(node)
    again = group.restart(node.name)
    party = Party(again, "p", "v")
    store = again._caller.loop.engine.machine.store
    group.wait_until(lambda: store.get(f"coord/party/p/{node.name}"), 10, "the key of the previous process")
    party.join()
    entry = again.config.entry(f"coord/party/p/{node.name}")
    assert entry is not None
    assert entry.session == again.session.id, "joined by the session of a dead process"


def test_a_rejected_rejoin_is_retried_until_it_succeeds(group: Group, caplog: pytest.LogCaptureFixture) -> None:
    node, other = followers(group)
    party, key = Party(node, "p", "v"), f"coord/party/p/{node.name}"
    party.join()
    group.wait_converged()
    group.partition([node])
    group.wait_until(lambda: key not in other.config, 3 * TTL, "the member's session to end")
    other.config.put(key, "squatter", ephemeral=True)
    group.heal()
    group.wait_until(lambda: node.session.state == "VALID", 30, "another session")
    group.run(10.0)
    assert (party.members(), party.joined) == ({node.name: "squatter"}, True)
    logs.flush(5.0)
    tries = [record for record in caplog.records if "cannot be changed now" in record.getMessage()]
    assert 2 <= len(tries) <= 13, "the rejoin must be retried about once a second"
    with pytest.raises(coord.Conflict):
        party.join()
    other.config.delete(key)
    group.wait_until(lambda: party.members() == {node.name: "v"}, 3, "the member to rejoin")


def test_handles_may_join_by_names_of_their_own(group: Group) -> None:
    node, other = followers(group)
    gpus = [node.party("gpus", speed, member=f"gpu/{speed}") for speed in (1, 2)]
    for gpu in gpus:
        gpu.join()
    other.party("gpus").join()
    assert gpus[0].members(linearizable=True) == {other.name: None, "gpu/1": 1, "gpu/2": 2}
    gpus[0].leave()
    assert sorted(gpus[1]) == sorted(["gpu/2", other.name])
    with pytest.raises(coord.ConfigurationError, match="name has 0 bytes"):
        node.party("gpus", member="")


def test_handles_of_one_coordinator_are_one_member_until_the_last_leaves(group: Group) -> None:
    node = group.leader()
    one, two, three = (Party(node, "p", value) for value in ("one", "two", "three"))
    one.join()
    two.join()
    assert (one.members(), len(one)) == ({node.name: "two"}, 1), "the value of the one that joined last"
    three.leave()
    assert one.members() == {node.name: "two"}, "leave() on a handle that has not joined must do nothing"
    two.leave()
    group.wait_until(lambda: one.members() == {node.name: "one"}, 5, "the value of the remaining handle")
    one.join()
    one.leave()
    assert one.members() == {}


def test_a_join_that_timed_out_is_withdrawn(group: Group) -> None:
    node, other = followers(group)
    party, view = Party(node, "p"), Party(other, "p")
    group.partition([node])
    started_at = group.now
    with pytest.raises(coord.OutcomeUnknown, match="withdrawn"):
        party.join(timeout=1.5)
    assert group.now - started_at == pytest.approx(1.5, abs=0.01)
    assert not party.joined
    seen: list[Any] = []
    view.watch(seen.append)
    group.heal()
    group.run(30.0)
    assert view.members(linearizable=True) == {}, "the withdrawn join took effect"
    assert seen[-1] == {}


def test_a_leave_that_timed_out_completes_later(group: Group) -> None:
    node, other = followers(group)
    party, view = Party(node, "p"), Party(other, "p")
    party.join()
    group.partition(*group.names)
    with pytest.raises(coord.OutcomeUnknown, match="as soon as"):
        party.leave(timeout=1.0)
    assert not party.joined
    group.heal()
    group.wait_until(lambda: view.members() == {}, 30, "the member to leave")
    # A `with` does not hide what was raised inside of it.
    with pytest.raises(ZeroDivisionError), party:
        cut_off_and_fail(group)


def test_a_join_overrides_a_pending_leave(group: Group) -> None:
    node, other = followers(group)
    party = Party(node, "p")
    party.join()
    group.partition(*group.names)
    with pytest.raises(coord.OutcomeUnknown):
        party.leave(timeout=0.5)
    group.after(3.0, group.heal)
    started_at = group.now
    party.join(timeout=60)
    assert group.now - started_at > 3.0, "join() returned before the partition healed"
    assert list(Party(other, "p").members(linearizable=True)) == [node.name]


def test_a_rejected_value_raises_and_leaves_no_key(group: Group) -> None:
    node = group.leader()
    with pytest.raises(coord.QuotaExceeded):
        Party(node, "p", "x" * (1 << 18)).join()
    small = Party(node, "p", 1)
    small.join()
    assert small.members() == {node.name: 1}
    with pytest.raises(ValueError, match="cannot be stored"):
        Party(node, "p", object())


def test_unrelated_keys_are_not_listed_as_members(group: Group) -> None:
    node = group.leader()
    node.config["coord/party/p/intruder"] = 1
    assert Party(node, "p").members() == {}


def test_a_watch_reports_the_members_initially_and_after_each_change(group: Group) -> None:
    node, other = followers(group)
    view = Party(group.leader(), "p")
    seen: list[dict[str, Any]] = []
    watch = view.watch(seen.append)
    group.run(0.1)
    assert seen == [{}], "the initial state must be reported even if it is empty"
    one, two = Party(node, "p", 1), Party(other, "p", 2)
    one.join()
    group.run(0.1)
    two.join()
    group.run(0.1)
    one.leave()
    group.run(0.1)
    assert seen == [{}, {node.name: 1}, {node.name: 1, other.name: 2}, {other.name: 2}]
    late: list[dict[str, Any]] = []
    view.watch(late.append)
    group.run(0.1)
    assert late == [{other.name: 2}]
    watch.close()
    two.leave()
    group.run(0.1)
    assert (len(seen), late[-1]) == (4, {})


def test_changes_in_one_revision_are_reported_once(group: Group) -> None:
    """A session's keys are deleted in one revision. A revision that changes several keys must cause only one call."""
    leader = group.leader()
    config, seen = leader.config, list[Any]()
    for name in "xyz":
        config.put(f"coord/party/p/{name}", name, ephemeral=True)
    group.wait_converged()
    Party(followers(group)[0], "p").watch(seen.append)
    group.run(0.1)
    assert seen == [{"x": "x", "y": "y", "z": "z"}]
    with config.transaction() as t:
        t.put("coord/party/p/x", 1, ephemeral=True)
        t.delete("coord/party/p/y")
        t.delete("coord/party/p/z")
    group.run(0.1)
    assert seen[1:] == [{"x": 1}]
    # 1 and True are equal in Python, but are different stored values.
    config.put("coord/party/p/x", True, ephemeral=True)
    group.run(0.1)
    assert [type(state["x"]) for state in seen[1:]] == [int, bool]


def test_a_callback_that_raises_is_called_again(group: Group, caplog: pytest.LogCaptureFixture) -> None:
    node = group.leader()
    seen: list[Any] = []

    def record(members: dict[str, Any]) -> None:
        seen.append(members)
        raise RuntimeError("not today")

    Party(node, "p").watch(record)
    Party(node, "p").join()
    group.run(0.1)
    assert seen == [{}, {node.name: None}]
    logs.flush(5.0)
    assert "not today" in caplog.text


def test_a_callback_may_join_and_leave(group: Group) -> None:
    """The callback blocks the callback thread, so `join()` and `leave()` must not depend on that thread."""
    node = group.leader()
    inner, seen = Party(node, "inner"), list[bool]()

    def follow(members: dict[str, Any]) -> None:
        if members:
            inner.join()
        else:
            inner.leave()
        seen.append(node.name in inner)

    party = Party(node, "p")
    party.watch(follow)
    group.run(0.1)
    with party:
        group.wait_until(lambda: len(seen) == 2, 5, "the callback")
    group.wait_until(lambda: len(seen) == 3, 5, "the callback")
    assert seen == [False, True, False]


def test_leaving_a_party_closes_its_watch(group: Group) -> None:
    node = group.leader()
    watches = node._caller.running_loop().engine.watches
    before = len(watches)
    with Party(node, "p"):
        assert len(watches) == before + 1
    group.run(0.1)
    assert len(watches) == before


# ---------------------------------------------------------------------------------------------------------------------
# Barrier.


def test_a_barrier_blocks_until_it_is_removed(group: Group) -> None:
    node, other = followers(group)
    barrier = Barrier(node, "go")
    assert barrier.wait(timeout=5), "a barrier that does not exist must not block"
    assert barrier.create()
    assert not barrier.create(), "the barrier already existed"
    started_at = group.now
    assert not Barrier(other, "go").wait(timeout=2)
    assert group.now - started_at == pytest.approx(2, abs=0.01)
    group.after(3, lambda: barrier.remove())
    started_at = group.now
    assert Barrier(other, "go").wait(timeout=60)
    assert group.now - started_at == pytest.approx(3.1, abs=0.11), "the waiter must be notified, not poll"
    assert not barrier.remove()


def test_a_barrier_blocks_even_if_the_local_copy_is_stale(group: Group) -> None:
    """A caller may know of the barrier through another channel, so `wait()` must see every earlier write."""
    node, other = followers(group)
    assert other.config.get("x", linearizable=True) is None
    group.delay = 0.05
    for number in range(5):
        Barrier(node, f"go{number}").create()
        assert not Barrier(other, f"go{number}").wait(timeout=1.0), "passed the barrier on a stale read"


def test_a_barrier_survives_its_creator_and_a_change_of_leader(group: Group) -> None:
    leader = group.leader()
    Barrier(leader, "go").create()
    one, two = followers(group)
    group.after(0.5, group.kill, leader)
    started_at, remove = group.now, Barrier(two, "go").remove
    group.after(3 * TTL, lambda: remove(timeout=20))
    assert Barrier(one, "go").wait(timeout=100)
    assert group.now - started_at > 3 * TTL - 0.001


def test_a_barrier_that_cannot_be_read_blocks(group: Group) -> None:
    node, other = followers(group)
    group.partition([node])
    started_at = group.now
    assert not Barrier(node, "go").wait(timeout=3), "wait() must not succeed without a quorum"
    assert group.now - started_at == pytest.approx(3, abs=0.01)
    # A waiter that is partitioned during its wait is notified after it reconnects.
    Barrier(other, "go").create(timeout=20)
    group.heal()
    group.wait_converged()
    started_at = group.now
    group.after(1.0, group.partition, [node])
    group.after(2.0, lambda: Barrier(other, "go").remove(timeout=20))
    group.after(8.0, group.heal)
    assert Barrier(node, "go").wait(timeout=100)
    assert group.now - started_at > 7.999, "wait() returned before the partition healed"


def test_a_stop_interrupts_a_wait_at_a_barrier(group: Group) -> None:
    node, _ = followers(group)
    Barrier(node, "go").create()
    group.after(1.0, group.kill, node)
    with pytest.raises(coord.ClosedError):
        Barrier(node, "go").wait(timeout=100)


# ---------------------------------------------------------------------------------------------------------------------
# DoubleBarrier.


class Participant:
    """A handle with non-blocking forms of `enter` and `leave`, so that one thread can drive several participants."""

    def __init__(self, node: coord.Node, name: str = "d", count: int = 3) -> None:
        self.node = node
        self.barrier = DoubleBarrier(node, name, count)

    def start_entering(self) -> None:
        self.barrier._begin_entering(self.node._caller.running_loop())

    def start_leaving(self) -> None:
        self.barrier._begin_leaving(self.node._caller.running_loop())

    @property
    def waits(self) -> bool:
        return self.barrier._mode == "entering"

    @property
    def inside(self) -> bool:
        return self.barrier._mode == "inside"

    @property
    def ended(self) -> bool:
        return self.barrier._mode == "out" and not self.barrier._round


def all_enter(group: Group, *participants: Participant) -> None:
    for one in participants:
        one.start_entering()
    group.wait_until(lambda: all(one.inside for one in participants), 30, "all participants to enter")


def all_leave(group: Group, *participants: Participant) -> None:
    for one in participants:
        one.start_leaving()
    group.wait_until(lambda: all(one.ended for one in participants), 30, "all participants to leave")


def test_participants_enter_and_leave_together_in_every_round(group: Group) -> None:
    a, b, c = (Participant(group[name]) for name in group.names)
    for _ in range(3):
        a.start_entering()
        b.start_entering()
        group.run(5.0)
        assert (a.waits, b.waits) == (True, True), "one participant has not arrived yet"
        assert c.barrier.enter(timeout=10)
        group.wait_until(lambda: a.inside and b.inside, 1, "all participants to enter")
        b.start_leaving()
        c.start_leaving()
        group.run(5.0)
        assert (b.ended, c.ended) == (False, False), "one participant is still inside"
        assert a.barrier.leave(timeout=10)
        group.wait_until(lambda: b.ended and c.ended, 1, "all participants to leave")
    group.run(0.1)
    assert keys(group["a"]) == []


def test_enter_and_leave_wait(group: Group) -> None:
    a, b = (Participant(group[name], count=2) for name in "ab")
    started_at = group.now
    group.after(4.0, b.start_entering)
    assert a.barrier.enter(timeout=-1)
    assert group.now - started_at == pytest.approx(4.1, abs=0.11), "the waiter must be notified, not poll"
    group.wait_until(lambda: b.inside, 1)
    assert not a.barrier.leave(timeout=1.0), "the other participant is still inside"
    group.run(1.0)
    assert (a.ended, b.inside) == (True, True), "a leave() that times out must still leave"
    group.after(4.0, a.start_entering)
    assert b.barrier.leave(timeout=1.0)
    group.run(5.0)
    assert a.waits


def test_a_participant_that_times_out_does_not_count(group: Group) -> None:
    a, b, c = (Participant(group[name]) for name in group.names)
    started_at = group.now
    assert not a.barrier.enter(timeout=2)
    assert group.now - started_at == pytest.approx(2, abs=0.1), "only one round trip may follow the timeout"
    assert keys(group["a"]) == []
    b.start_entering()
    assert not c.barrier.enter(timeout=4), "two of three are there"
    assert b.waits


def test_misuse_raises(group: Group) -> None:
    a = DoubleBarrier(group["a"], "d", 1)
    with pytest.raises(coord.NotHeld):
        a.leave()
    assert a.enter()
    with pytest.raises(coord.AlreadyHeld, match="inside"):
        a.enter()
    assert a.leave(), "the rejected enter() must leave the handle inside"
    with pytest.raises(coord.NotHeld):
        a.leave()
    two = Participant(group["a"], "two", 2)
    two.start_entering()
    group.run(1.0)
    with pytest.raises(coord.AlreadyHeld, match="entering"):
        two.barrier.enter()
    with pytest.raises(coord.ConfigurationError, match="count=2"):
        DoubleBarrier(group["b"], "two", 3).enter(timeout=3)
    group.run(1.0)
    assert (two.waits, two.barrier._refusal) == (True, None), "the first participant's count applies"
    assert len(keys(group["a"], "coord/double-barrier/two")) == 1, "the rejected participant must delete its key"


@pytest.mark.parametrize("value", [None, 1, "gate", [1], [[1, 2]], [["a"]], [["a", [1]]], {"a": 1}])
def test_a_gate_key_that_was_set_manually_is_harmless(group: Group, value: Any) -> None:
    a, b = (Participant(group[name], count=2) for name in "ab")
    group["c"].config["coord/double-barrier/d/gate"] = value
    group["c"].config["coord/double-barrier/d/seat"] = value
    all_enter(group, a, b)
    all_leave(group, a, b)


def test_a_participant_that_dies_while_waiting_does_not_count(group: Group) -> None:
    leader, (one, two) = group.leader(), followers(group)
    alive, dying, late, spare = (Participant(node) for node in (leader, one, two, two))
    alive.start_entering()
    dying.start_entering()
    group.run(1.0)
    group.kill(one)
    group.run(3 * TTL)
    late.start_entering()
    group.run(TTL)
    assert (alive.waits, late.waits) == (True, True), "one of the three is dead"
    assert spare.barrier.enter(timeout=20)
    group.wait_until(lambda: alive.inside and late.inside, 1, "all participants to enter")


def test_a_participant_that_dies_inside_has_left(group: Group) -> None:
    dead, _ = followers(group)
    all_three = [Participant(group[name]) for name in group.names]
    all_enter(group, *all_three)
    one, two = (one for one in all_three if one.node is not dead)
    group.kill(dead)
    one.start_leaving()
    started_at = group.now
    assert two.barrier.leave(timeout=100), "leave() must not wait forever for a dead participant"
    assert TTL / 2 < group.now - started_at < 2 * TTL, "leave() must wait until the dead session expires"
    group.wait_until(lambda: one.ended, 1)
    # In the next round, a new participant replaces the dead one.
    three = Participant(group.restart(dead))
    all_enter(group, one, two, three)
    all_leave(group, one, two, three)


def test_a_waiting_participant_rejoins_after_losing_its_session(group: Group) -> None:
    node, other = followers(group)
    one = Participant(node, count=2)
    one.start_entering()
    group.run(1.0)
    for _ in range(3):
        group.lose_lock_now(node)
        group.run(1.0)
        assert one.waits
    assert DoubleBarrier(other, "d", 2).enter(timeout=20)
    group.wait_until(lambda: one.inside, 1, "the waiting participant to enter")


def test_a_participant_that_loses_its_session_inside_neither_waits_nor_blocks_others(group: Group) -> None:
    node, other = followers(group)
    lost, well = Participant(node, count=2), Participant(other, count=2)
    all_enter(group, lost, well)
    group.lose_lock_now(node)
    group.run(3 * TTL)
    assert lost.inside
    assert len(keys(other, "coord/double-barrier/d/")) == 2, (
        "only the gate and one participant may have a key: a participant that is inside must not rejoin"
    )
    assert well.barrier.leave(timeout=5)
    assert lost.barrier.leave(timeout=5)
    all_enter(group, lost, well)


def test_the_next_round_begins_when_the_last_of_this_one_has_left(group: Group) -> None:
    """ZooKeeper's recipe lets a late participant through, because it checks only whether the gate is open."""
    node, other = followers(group)
    first = [Participant(node, count=2), Participant(other, count=2)]
    second = [Participant(node, count=2), Participant(other, count=2)]
    all_enter(group, *first)
    for one in second:
        one.start_entering()
    group.run(5.0)
    assert all(one.waits for one in second), "nobody has left yet"
    assert not first[0].barrier.leave(timeout=2)
    group.run(5.0)
    assert all(one.waits for one in second), "one of the first round is inside"
    # The round also ends if its last participant loses its session instead of leaving.
    group.lose_lock_now(other)
    group.wait_until(lambda: all(one.inside for one in second), 20, "the next round to begin")


def test_a_surplus_participant_waits_for_the_next_round(group: Group) -> None:
    node, other = followers(group)
    five = [Participant(one, count=2) for one in (node, other, node, other, node)]
    for one in five:
        one.start_entering()
    for left in (3, 1):
        group.wait_until(lambda: sum(one.inside for one in five) == 2, 20, "two participants to enter")
        group.run(5.0)
        assert (sum(one.inside for one in five), sum(one.waits for one in five)) == (2, left)
        all_leave(group, *[one for one in five if one.inside])
    group.run(20.0)
    assert [one.waits for one in five].count(True) == 1


def test_a_change_of_leader_while_participants_arrive(group: Group) -> None:
    leader, (one, two) = group.leader(), followers(group)
    first, second = Participant(one, count=2), Participant(two, count=2)
    first.start_entering()
    group.run(0.5)
    group.kill(leader)
    assert second.barrier.enter(timeout=60)
    group.wait_until(lambda: first.inside, 1)
    all_leave(group, first, second)


def test_a_partitioned_participant_gets_an_unknown_outcome(group: Group) -> None:
    node, other = followers(group)
    victim, well = Participant(node, count=2), Participant(other, count=2)
    group.after(1.0, group.partition, [node])
    group.after(1.5, well.start_entering)
    started_at = group.now
    with pytest.raises(coord.OutcomeUnknown, match="did not confirm whether this handle entered"):
        victim.barrier.enter(timeout=3)
    limit = 3 + node.default_timeout
    assert group.now - started_at == pytest.approx(limit, abs=0.1)
    assert well.inside, "the partitioned participant's session was still valid"
    assert not victim.inside
    assert well.barrier.leave(timeout=60), "the partitioned participant leaves when its session expires"
    group.heal()
    group.wait_until(lambda: victim.ended, 30, "the victim to give up its place")
    group.wait_until(
        lambda: not any(other.config.entry(key).session for key in keys(other)), 30, "the ephemeral keys to be removed"
    )
    assert not well.barrier.enter(timeout=5), "nobody else is there"
    all_enter(group, victim, well)


def test_participants_agree_if_a_deadline_races_with_the_last_arrival(group: Group) -> None:
    """Both participants enter, or neither does. A participant never enters with a partner that has timed out."""
    node, other = followers(group)
    outcomes = set()
    for number in range(80):
        one, two = (Participant(member, f"d{number}", 2) for member in (node, other))
        group.after(0.04 + 0.0002 * number, two.start_entering)
        result = one.barrier.enter(timeout=0.05)
        group.run(1.0)
        assert result == one.inside == two.inside, f"only one participant entered in attempt {number}"
        assert two.inside or two.waits
        seats = [key for key in keys(other, f"coord/double-barrier/d{number}/") if not key.endswith("/gate")]
        assert len(seats) == (2 if result else 1), f"the keys do not match the participants: {seats}"
        outcomes.add(result)
    assert outcomes == {True, False}, "the tested offsets did not produce every outcome"


@pytest.mark.parametrize("fault", [*slow("partition"), "kill", "lose"])
def test_the_survivors_agree_if_a_participant_fails_at_any_moment(group: Group, fault: str) -> None:
    """Either all surviving participants of a round enter, or none does."""
    outcomes = set()
    for number in range(12):
        leader, (victim, other) = group.leader(), followers(group)
        one, two, third = (Participant(node, f"d{number}", 3) for node in (leader, other, victim))
        one.start_entering()
        two.start_entering()
        group.run(0.5)
        third.start_entering()
        group.run(0.0008 * number)
        if fault == "partition":
            group.partition([victim])
        elif fault == "kill":
            group.kill(victim)
        else:
            group.lose_lock_now(victim)
            third.barrier._set_mode(victim._caller.running_loop(), "leaving", unless=("inside", "out"))
        # Unless the test ends the session, it must wait for the session to expire.
        group.run(2.0 if fault == "lose" else 2 * TTL)
        assert (one.inside, one.waits) == (two.inside, two.waits), f"only one participant entered in attempt {number}"
        assert one.inside or one.waits
        outcomes.add(one.inside)
        group.heal()
        if fault == "kill":
            group.restart(victim)
        group.wait_converged()
        group.run(5.0)
    assert True in outcomes
    assert fault == "lose" or False in outcomes, "the tested offsets did not produce every outcome"


def test_a_stop_interrupts_a_waiting_participant(group: Group) -> None:
    node, other = followers(group)
    group.after(1.0, node.stop)
    with pytest.raises(coord.ClosedError):
        DoubleBarrier(node, "d", 2).enter(timeout=100)
    assert not DoubleBarrier(other, "d", 2).enter(timeout=3), "the one that was stopped is not counted"


def test_an_interrupted_call_leaves_nothing_behind(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    node, other = followers(group)
    loop = node._caller.running_loop()
    wait_for = loop.wait_for

    def interrupted(condition: threading.Condition, predicate: Callable[[], bool], seconds: float | None) -> Any:
        wait_for(condition, lambda: False, 1.0)
        raise KeyboardInterrupt

    monkeypatch.setattr(loop, "wait_for", interrupted)
    with pytest.raises(KeyboardInterrupt):
        DoubleBarrier(node, "d", 2).enter(timeout=20)
    with pytest.raises(KeyboardInterrupt):
        Party(node, "p").join()
    monkeypatch.undo()
    group.run(1.0)
    assert keys(other) == [], "an interrupted call left a key behind"


# ---------------------------------------------------------------------------------------------------------------------
# Counter.


def test_a_counter_counts(group: Group) -> None:
    node, other = followers(group)
    counter = Counter(node, "n", default=10)
    assert (counter.value, counter.get()) == (10, 10)
    assert "coord/counter/n" not in node.config, "nothing was added yet"
    assert counter.add() == 11
    assert counter.add(-20) == -9
    counter += 5
    counter -= 1
    assert (counter.value, Counter(other, "n").get()) == (-5, -5)
    assert isinstance(counter, Counter)


def test_a_counter_can_be_read_linearizably(group: Group) -> None:
    node, other = followers(group)
    assert Counter(other, "n").get() == 0
    group.delay = 0.05
    for number in range(1, 6):
        Counter(node, "n").add()
        assert Counter(other, "n").get() == number


def test_a_counter_has_64_bits_and_holds_whole_numbers_only(group: Group) -> None:
    node = group.leader()
    high, low = Counter(node, "high", (1 << 63) - 2), Counter(node, "low", 1 - (1 << 63))
    assert high.add(1) == (1 << 63) - 1
    assert low.add(-1) == -(1 << 63)
    for counter, step in ((high, 1), (low, -1)):
        before = counter.value
        with pytest.raises(OverflowError, match="64 bits"):
            counter.add(step)
        assert counter.get() == before
    for wrong in (1.0, "1", True, None):
        with pytest.raises(TypeError):
            high.add(wrong)
    node.config["coord/counter/text"] = "ten"
    text = Counter(node, "text")
    with pytest.raises(TypeError, match="not an integer"):
        text.add()
    with pytest.raises(TypeError, match="not an integer"):
        text.get()
    with pytest.raises(TypeError, match="not an integer"):
        text.value  # noqa: B018


def test_a_change_of_leader_counts_nothing_twice(group: Group) -> None:
    """Each increment counts once, even if requests are retried and responses are lost."""
    alive, _ = followers(group)
    counter, sums = Counter(alive, "n"), list[int]()
    group.loss = 0.05
    group.after(0.3, group.kill, group.leader())
    for _ in range(30):
        sums.append(counter.add(1, timeout=60))
    assert sums == list(range(1, 31))
    assert counter.get(timeout=60) == 30


def test_a_lost_session_counts_nothing_twice(group: Group) -> None:
    node, other = followers(group)
    counter = Counter(node, "n")
    for number in range(1, 21):
        group.after(0.0005 * number, group.lose_lock_now, node)
        assert counter.add(1, timeout=60) == number
        group.run(1.0)
    assert Counter(other, "n").get() == 20


def test_the_error_of_an_unanswered_add_shows_whether_it_may_have_counted(group: Group) -> None:
    """After Unavailable, the increment did not count. After OutcomeUnknown, it counted at most once."""
    node, other = followers(group)
    counter, view = Counter(node, "n"), Counter(other, "n")
    counted, unknown, kinds = 0, 0, set()
    for number in range(15):
        group.after(0.0012 * number, group.partition, [node])
        try:
            counter.add(1, timeout=1.0)
            counted += 1
            kinds.add("counted")
        except coord.OutcomeUnknown:
            unknown += 1
            kinds.add("unknown")
        except coord.Unavailable:
            kinds.add("not counted")
        group.run(0.1)
        group.heal()
        group.wait_until(lambda: node.cluster.leader() is not None, 30)
        group.run(15.0)
        assert counted <= view.get(timeout=30) <= counted + unknown
    assert kinds == {"counted", "unknown", "not counted"}, "the tested offsets did not produce every outcome"


def test_a_join_succeeds_if_another_handle_leaves_concurrently(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    one, other = Party(group["a"], "p", 1), Party(group["a"], "p", 2)
    other.join()
    membership = other._membership()
    wait = membership._wait

    def wait_and_be_overtaken(loop, *arguments):
        came = wait(loop, *arguments)
        membership._drop(loop, other)
        return came

    monkeypatch.setattr(membership, "_wait", wait_and_be_overtaken)
    one.join()
    assert one.members(linearizable=True) == {"a": 1}


# ---------------------------------------------------------------------------------------------------------------------
# Cleanup and cost.


def live_objects(kind: type) -> int:
    gc.collect()
    # `isinstance` would evaluate the lazy proxies of other libraries, such as Django's settings.
    return sum(issubclass(type(one), kind) for one in gc.get_objects())


def test_nothing_remains_of_parties_that_were_left(group: Group) -> None:
    node, before = group["a"], live_objects(Reconciler)
    for number in range(5):
        assert not node.party(f"only asked/{number}").joined
        with node.party(f"p/{number}"):
            pass
    group.run(0.1)
    assert (live_objects(Reconciler), keys(node)) == (before, [])


def test_a_handle_joins_although_the_membership_ends_at_that_moment(
    group: Group, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = group["a"].party("p"), group["a"].party("p")
    first.join()
    membership = first._membership()

    def leave_first(*arguments: Any) -> Any:
        monkeypatch.undo()
        first.leave()
        return membership.join(*arguments)

    monkeypatch.setattr(membership, "join", leave_first)
    second.join()
    revision = group["a"].config.revision
    membership._wake(group["a"]._caller.running_loop())
    group.run(1)
    assert (second.joined, group["a"].config.revision) == (True, revision)
    second.leave()
    assert keys(group["a"]) == []


def test_a_watcher_reads_the_party_once_when_many_leave_together(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    leaving, staying = followers(group)
    for number in range(30):
        Party(leaving if number % 2 else staying, "p", member=f"w{number}").join()
    group.wait_converged()
    party, sizes, reads = staying.party("p"), [], []
    present = parties._present
    monkeypatch.setattr(parties, "_present", lambda prefix, rows: reads.append(rows) or present(prefix, rows))
    with party.watch(lambda members: sizes.append(len(members))):
        group.run(1)
        leaving.stop()
        group.run(1)
    assert (sizes, len(reads)) == ([30, 15], 2)


def test_repeated_listings_of_a_party_decode_each_name_once(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    names, decoded, unquote = ["10.0.0.1:8000", "größe/%41"], [], parties.unquote
    for name in names:
        Party(group["a"], "p", member=name).join()
    parties._name_of.cache_clear()
    monkeypatch.setattr(parties, "unquote", lambda part: decoded.append(part) or unquote(part))
    assert [list(group["a"].party("p")) for _ in range(3)] == [names] * 3
    assert len(decoded) == len(names)


def test_nothing_remains_of_double_barriers_that_were_left(group: Group) -> None:
    node, before = group["a"], live_objects(Reconciler)
    for number in range(5):
        barrier = node.double_barrier(f"d/{number}", 1)
        assert barrier.enter()
        assert barrier.leave()
        assert keys(node) == []
    del barrier
    group.run(0.1)
    assert live_objects(Reconciler) == before


@pytest.fixture
def gate_ttl(monkeypatch: pytest.MonkeyPatch) -> int:
    monkeypatch.setattr("coord._extensions.recipes.barrier._GATE_TTL", 30 * 10**9)
    monkeypatch.setattr("coord._extensions.recipes.barrier._RENEWAL_SECONDS", 10)
    return 30


def test_the_gate_outlasts_a_long_round_and_expires_if_the_participants_die(group: Group, gate_ttl: int) -> None:
    node, other = followers(group)
    first, second, late = Participant(node, count=2), Participant(other, count=2), Participant(other, count=2)
    all_enter(group, first, second)
    second.start_leaving()
    late.start_entering()
    group.run(2 * gate_ttl)
    assert late.waits, "the first participant is still inside"
    late.barrier._set_mode(other._caller.running_loop(), "withdrawing", unless=())
    group.kill(node)
    group.wait_until(lambda: keys(other) == [], gate_ttl + 1)


def test_a_partitioned_participant_learns_of_its_round_after_the_others_have_left(group: Group) -> None:
    node, other = followers(group)
    cut_off = Participant(node, count=2)
    cut_off.start_entering()
    group.run(1)
    group.partition([node], [other, group.leader()])
    barrier = DoubleBarrier(other, "d", 2)
    assert barrier.enter()
    assert barrier.leave(timeout=3 * TTL)
    group.heal()
    group.wait_until(lambda: cut_off.inside, 30)


def test_a_participant_can_leave_although_the_map_is_over_its_limit(group: Group) -> None:
    barrier = DoubleBarrier(group["a"], "d", 1)
    assert barrier.enter()
    for node in group.running:
        machine = node._caller.loop.engine.machine
        machine.limits = replace(machine.limits, state_bytes=1)
    assert barrier.leave(timeout=5)


def test_receipts_do_not_accumulate_over_rounds_in_which_a_participant_dies(group: Group) -> None:
    steady = group.leader()
    barrier, counts = steady.double_barrier("d", 2), []
    for _ in range(3):
        dying = followers(group)[0]
        doomed = dying.double_barrier("d", 2)
        group.after(0.5, partial(barrier.enter, 30))
        assert doomed.enter(30)
        group.run(1)
        group.kill(dying)
        assert barrier.leave(60)
        assert group.restart(dying.name).wait_ready()
        counts.append(len(keys(steady)))
    assert counts == [2, 2, 2], "the gate and one receipt"
