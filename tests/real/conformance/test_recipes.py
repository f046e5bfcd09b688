"""Parties, barriers, double barriers and counters."""

from functools import partial

import pytest

import coord
from real.conformance.holds import catch_up, in_thread, in_threads, sync
from support.waiting import MAX_WAIT, until

COVERS = (coord.Party, coord.Barrier, coord.DoubleBarrier, coord.Counter)


def test_invalid_arguments(here):
    for make in (here.party, here.barrier, here.counter, partial(here.double_barrier, count=2)):
        for name in ("", "x" * 201):
            with pytest.raises(coord.ConfigurationError, match="name has"):
                make(name)
    with pytest.raises(coord.ConfigurationError, match="name has 0 bytes"):
        here.party("gpus", member="")
    with pytest.raises(coord.ConfigurationError, match="too long"):
        here.party("gpus", member="ü" * 100).join()
    with pytest.raises(coord.UnstorableValue):
        here.party("gpus", {1, 2})
    for count in (0, 128, True):
        with pytest.raises(coord.ConfigurationError, match="count="):
            here.double_barrier("round", count)
    with pytest.raises(coord.ConfigurationError, match="default="):
        here.counter("n", default=1.0)


# -- parties


def test_members_join_and_leave(here, other, fork):
    mine, theirs = here.party("workers", {"port": 0}), other.party("workers", {"port": 1})
    fork()
    assert (mine.name, mine.members(), mine.joined) == ("workers", {}, False)
    theirs.join()
    mine.join()
    assert (mine.joined, here.party("workers").joined) == (True, False)
    expected = sorted([(here.name, {"port": 0}), (other.name, {"port": 1})])
    assert list(mine.members().items()) == list(theirs.members(linearizable=True).items()) == expected
    mine.join()
    mine.leave()
    assert (mine.joined, list(mine.members())) == (False, [other.name])
    mine.leave()
    with mine as entered:
        assert entered is mine and here.name in mine.members()
    assert list(theirs.members(linearizable=True)) == [other.name]
    assert here.config.keys("coord/") == [f"coord/party/workers/{other.name}"]


@pytest.mark.not_on("aio")
def test_a_party_is_a_collection_of_names(here):
    party = here.party("workers")
    assert (len(party), list(party), here.name in party) == (0, [], False)
    with party, here.party("workers", member="~last"):
        assert (len(party), list(party)) == (2, [here.name, "~last"])
        assert here.name in party and "absent" not in party
    here.config["coord/party/workers/manual"] = None
    with here.party("workers", member="a/b:c"), here.party("workers/nested", member="name"):
        assert "a/b:c" in party
        for other in "manual", "nested/name", "a%2Fb%3Ac", "", "x" * 5000, "\ud800", None, 1:
            assert other not in party
    with pytest.raises(TypeError):
        _ = [] in party


def test_handles_may_join_under_their_own_names(here, other):
    slow, fast = (here.party("gpus", speed, member=f"gpu/{speed}") for speed in (1, 2))
    other.party("gpus").join()
    other.party("gpus/spare").join()
    with fast:
        with slow:
            assert slow.members(linearizable=True) == {other.name: None, "gpu/1": 1, "gpu/2": 2}
        assert sorted(fast.members()) == sorted(["gpu/2", other.name])
        with pytest.raises(coord.Conflict):
            other.party("gpus", member="gpu/2").join()


def test_a_member_rejoins_after_the_loss_of_its_session(here, other, lose_session):
    party, states = here.party("workers", "mine"), []
    watch = party.watch(states.append)
    until(lambda: states == [{}], "the initial state")
    everybody = {here.name: "mine", other.name: "theirs"}
    with party, other.party("workers", "theirs"):
        for coordinator in (here, other):
            lose_session(coordinator)
        assert party.joined
        until(lambda: party.members(linearizable=True) == everybody, "both to rejoin")
        until(lambda: states[-1] == everybody, "the callback")
    assert party.members(linearizable=True) == {}
    until(lambda: states[-1] == {}, "the callback")
    watch.close()


def test_the_watch_of_a_party_reports_new_members(here, other, fork):
    states = []
    watch = here.party("workers").watch(states.append)
    fork()
    with here.party("workers"), other.party("workers"):
        until(lambda: states and states[-1] == {here.name: None, other.name: None}, "the callback")
    watch.close()


@pytest.mark.only_on("fork")
def test_a_forked_child_joins_under_its_own_name(here, fork):
    party, parent = here.party("workers", "value"), here.name
    party.join()
    fork()
    assert party.joined
    until(lambda: len(party) == 2, "the child to join")
    assert party.members() == {parent: "value", here.name: "value"}
    party.leave()
    assert party.members(linearizable=True) == {parent: "value"}


def test_a_coordinator_is_listed_until_its_last_handle_has_left(here, other, size):
    def come_and_go(party):
        for _ in range(size(10)):
            with party:
                assert here.name in party.members()

    in_threads(*[partial(come_and_go, here.party("workers", number)) for number in range(4)])
    assert other.party("workers").members(linearizable=True) == {}


def test_a_handle_joins_while_another_one_leaves(here, monkeypatch):
    leaving = sync(here).party("workers", 2)
    leaving.join()
    membership = leaving._membership()
    wait = membership._wait

    def wait_and_be_overtaken(loop, *arguments):
        came = wait(loop, *arguments)
        membership._drop(loop, leaving)
        return came

    monkeypatch.setattr(membership, "_wait", wait_and_be_overtaken)
    with here.party("workers", 1) as party:
        assert party.members(linearizable=True) == {here.name: 1}


# -- barriers


def test_a_barrier_holds_its_waiters_until_it_is_removed(here, other, fork):
    barrier = here.barrier("go")
    fork()
    assert (barrier.name, barrier.wait(), barrier.remove()) == ("go", True, False)
    assert (barrier.create(), barrier.create(), other.barrier("go").create()) == (True, False, False)
    waiters = [in_thread(coordinator.barrier("go").wait, timeout=-1) for coordinator in (here, other) * 3]
    assert other.barrier("go-2").create() and other.barrier("go-2").remove()
    assert not barrier.wait(timeout=0.05)
    assert not any(waiter.done() for waiter in waiters)
    assert barrier.remove()
    assert [waiter.result(MAX_WAIT) for waiter in waiters] == [True] * 6
    assert here.config.keys("coord/") == []


def test_a_waiter_passes_a_barrier_that_is_created_again_immediately(here, other, monkeypatch):
    barrier, watch = other.barrier("go"), coord.ConfigMap.watch
    barrier.create()

    def reopen_before_the_watch(config, *arguments, **options):
        monkeypatch.undo()
        assert barrier.remove() and barrier.create()
        catch_up(sync(here))
        return watch(config, *arguments, **options)

    monkeypatch.setattr(coord.ConfigMap, "watch", reopen_before_the_watch)
    assert here.barrier("go").wait(timeout=MAX_WAIT)
    assert not here.barrier("go").wait(timeout=0.01)


def test_a_double_barrier_begins_and_ends_each_round_together(here, other, fork, size):
    barriers = [coordinator.double_barrier("round", 4) for coordinator in (here, other) * 2]
    fork()
    log, rounds = [], range(2 + size(3))

    def work(barrier):
        for number in rounds:
            log.append(("comes", number))
            assert barrier.enter(timeout=-1)
            log.append(("begins", number))
            assert barrier.leave(timeout=-1)
            log.append(("ends", number))

    in_threads(*[partial(work, barrier) for barrier in barriers])
    for number in rounds:
        assert [what for what, of in log if of == number] == ["comes"] * 4 + ["begins"] * 4 + ["ends"] * 4
    until(lambda: catch_up(here).config.keys("coord/") == [], "the keys to be deleted")


def test_a_double_barrier_times_out_and_rejects_misuse(here, other, lose_session):
    mine, theirs = here.double_barrier("round", 2), other.double_barrier("round", 2)
    assert (mine.name, mine.count) == ("round", 2)
    assert not mine.enter(timeout=0.02)
    with pytest.raises(coord.NotHeld):
        mine.leave()
    entering = in_thread(theirs.enter, timeout=-1)
    until(lambda: here.config.keys("coord/"), "the other participant")
    with pytest.raises(coord.ConfigurationError, match="count=2"):
        here.double_barrier("round", 3).enter()
    assert mine.enter() and entering.result(MAX_WAIT)
    with pytest.raises(coord.AlreadyHeld):
        mine.enter()
    lose_session(other)
    assert mine.leave(), "a participant that has lost its session has left"


# -- counters


def test_a_counter_counts(here, other, fork):
    counter = here.counter("n", default=10)
    fork()
    assert (counter.name, counter.default, counter.value, counter.get()) == ("n", 10, 10, 10)
    assert "coord/counter/n" not in here.config
    assert (counter.add(), counter.add(-20), counter.value) == (11, -9, -9)
    assert other.counter("n").add(4) == counter.get() == -5


@pytest.mark.not_on("aio")
def test_a_counter_has_augmented_assignments(here):
    counter = here.counter("n")
    counter += 5
    counter -= 1
    assert isinstance(counter, coord.Counter) and counter.value == 4


def test_concurrent_additions_are_all_counted(here, other, size):
    each = size(15)

    def work(coordinator):
        counter = coordinator.counter("n")
        return [counter.add(1, timeout=MAX_WAIT) for _ in range(each)]

    results = in_threads(*[partial(work, coordinator) for coordinator in (here, other) * 3])
    assert sorted(total for totals in results for total in totals) == list(range(1, 6 * each + 1))
    assert here.counter("n").get() == 6 * each


def test_a_counter_holds_integers_of_64_bits(here):
    high, low = here.counter("high", (1 << 63) - 2), here.counter("low", 1 - (1 << 63))
    for counter, step, limit in ((high, 1, (1 << 63) - 1), (low, -1, -(1 << 63))):
        assert counter.add(step) == limit
        with pytest.raises(OverflowError, match="64 bits"):
            counter.add(step)
        assert counter.get() == limit
    for wrong in (1.0, "1", True, None):
        with pytest.raises(TypeError):
            high.add(wrong)
    here.config["coord/counter/text"] = "ten"
    text = here.counter("text")
    for use in (text.add, text.get, lambda: text.value):
        with pytest.raises(TypeError, match="not an integer"):
            use()
