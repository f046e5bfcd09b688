"""`shards`: items that are divided among workers. Timing and large groups are tested in virtual time."""

import queue
import threading

import pytest

import coord
from real.conformance.holds import in_thread
from support.shard_workers import Worker, short_delays  # noqa: F401
from support.waiting import MAX_WAIT, until

COVERS = (coord.Shards, coord.Shard)


@pytest.fixture
def name(prefix):
    return prefix.replace("/", "-mail")


def test_a_second_worker_takes_half_of_the_items_and_returns_them_when_it_closes(here, other, name):
    first = Worker(here.shards(name, count=6))
    before = first.wait_for(6)
    assert first.shards.name == name
    until(lambda: first.shards.owners() == dict.fromkeys(range(6), here.name), "the owners")

    second = Worker(other.shards(name, count=6))
    moved, kept = second.wait_for(3), first.wait_for(3)
    assert sorted([*moved, *kept]) == list(range(6))
    assert all(kept[item] is before[item] and not kept[item].stopping.is_set() for item in kept)
    assert not [item for item in moved if before[item].held() or second.tokens[item] <= first.tokens[item]], "overlap"
    owners = dict.fromkeys(kept, here.name) | dict.fromkeys(moved, other.name)
    until(lambda: first.shards.owners() == owners == second.shards.owners(), "the owners")

    assert second.shards.close()
    first.wait_for(6)
    assert first.shards.close()
    assert first.running == {}
    assert first.shards.owners() == dict.fromkeys(range(6))


def test_a_shard_is_a_leadership_that_guards_transactions(here, cfg, name):
    worker = Worker(here.shards(name, count=1))
    shard = worker.wait_for(1)[0]
    assert isinstance(shard, coord.Shard) and isinstance(shard, coord.Leadership)
    assert shard.item == 0 and shard.held() and shard.remaining() > 0 and not shard.lost.is_set()
    shard.check()
    assert here.check_sequencer(shard.sequencer)

    def save(position):
        with cfg.transaction() as transaction:
            transaction.require(shard)
            transaction.put("checkpoint", position)

    save(1)
    assert worker.shards.close()
    with pytest.raises(coord.LeadershipLost):
        save(2)
    assert cfg["checkpoint"] == 1


def test_a_slow_function_keeps_its_own_item_and_no_other(here, other, name):
    may_return = threading.Event()
    first = Worker(here.shards(name, count=2), on_stop=lambda shard: shard.item or may_return.wait(MAX_WAIT))
    slow = first.wait_for(2)[0]
    closed = in_thread(first.shards.close)
    assert slow.stopping.wait(MAX_WAIT)
    second = Worker(other.shards(name, count=2))
    try:
        until(lambda: 1 in second.running and other.lock(f"shard:{name}/0").describe().waiting, "the handover")
        assert 0 not in second.running, "two owners"
        assert slow.held() and not closed.done()
    finally:
        may_return.set()
    closed.result(MAX_WAIT)
    second.wait_for(2)
    assert second.shards.close()


def test_items_follow_the_keys_of_a_prefix(here, cfg, name):
    cfg["tenants/a"] = cfg["unrelated"] = 1
    worker = Worker(here.shards(name, prefix="tenants/"))
    (a,) = worker.wait_for(1).values()
    cfg["tenants/b/\N{SNOWMAN}"] = 1
    assert sorted(worker.wait_for(2)) == ["tenants/a", "tenants/b/\N{SNOWMAN}"]
    del cfg["tenants/a"]
    assert a.stopping.wait(MAX_WAIT)
    until(lambda: worker.shards.owners() == {"tenants/b/\N{SNOWMAN}": here.name}, "the owners")
    assert worker.shards.close()


def test_a_function_that_raises_or_returns_is_called_again_as_the_same_owner(here, name, caplog):
    shards, tokens = here.shards(name, count=1), []

    @shards.on_assigned
    def work(shard):
        tokens.append(shard.token)
        if len(tokens) == 1:
            raise ValueError("a broken mailbox")
        if len(tokens) > 2:
            shard.stopping.wait(MAX_WAIT)

    until(lambda: len(tokens) == 3, "three calls")
    assert len(set(tokens)) == 1 and "a broken mailbox" in caplog.text
    assert shards.close()


def test_a_worker_that_loses_its_session_stops_and_owns_the_items_again(here, lose_session, name):
    worker = Worker(here.shards(name, count=2, lock_delay=0))
    before, tokens = worker.wait_for(2), worker.tokens.copy()
    lose_session(here)
    assert all(shard.lost.wait(MAX_WAIT) and shard.stopping.wait(MAX_WAIT) for shard in before.values())
    until(lambda: all(worker.tokens[item] > old for item, old in tokens.items()), "new tokens")
    assert worker.shards.close()


def test_a_function_can_close_its_own_handle(here, name):
    shards, results = here.shards(name, count=1, stop_timeout=3600), queue.SimpleQueue()

    @shards.on_assigned
    def work(shard):
        try:
            shards.close()
        finally:  # in coord.aio, closing cancels the function
            results.put(shard.stopping.is_set())

    assert results.get(timeout=MAX_WAIT)
    until(lambda: shards.owners() == {0: None}, "the release")
    assert shards.close()


def test_a_handle_without_a_function_only_reads(here, other, name):
    shards = here.shards(name, count=2)
    assert shards.owners() == {0: None, 1: None}
    worker = Worker(other.shards(name, count=2))
    worker.wait_for(2)
    until(lambda: shards.owners() == {0: other.name, 1: other.name}, "the owners")
    assert worker.shards.close()


@pytest.mark.not_on("single")
def test_stop_hands_the_items_over_without_a_lock_delay(here, other, name):
    held = []
    first = Worker(here.shards(name, count=2, lock_delay=60), on_stop=lambda shard: held.append(shard.held()))
    first.wait_for(2)
    here.stop(MAX_WAIT)
    assert held == [True, True]
    until(lambda: not any(other.lock(f"shard:{name}/{item}").describe().holders for item in (0, 1)), "the release")
    assert not any(other.lock(f"shard:{name}/{item}").describe().delay for item in (0, 1))
    second = Worker(other.shards(name, count=2))
    second.wait_for(2)
    assert second.shards.close()


@pytest.mark.only_on("fork")
def test_a_forked_child_shares_the_items_with_its_parent(here, fork, started, name):
    started.callback(here.stop)
    worker = Worker(here.shards(name, count=2))
    inherited, parent = worker.wait_for(2), here.name
    fork()
    until(lambda: any(worker.running[item] is not old for item, old in inherited.items()), "the child's items")
    assert not any(shard.held() for shard in inherited.values())
    assert here.name != parent
    until(lambda: set(worker.shards.owners().values()) == {parent, here.name}, "the owners")
    assert worker.shards.close()


def test_a_function_can_be_registered_before_the_start(create, entry):
    here = create()
    worker = Worker(here.shards("mail", count=2))
    here.start(MAX_WAIT)
    tokens = {item: shard.token for item, shard in worker.wait_for(2).items()}
    here.stop(MAX_WAIT)
    assert worker.running == {}
    if entry.is_open:
        here.start(MAX_WAIT)
        assert all(shard.token > tokens[item] for item, shard in worker.wait_for(2).items())


def test_invalid_arguments(here, name):
    for options in ({}, {"count": 1, "prefix": "p/"}, *({"count": count} for count in (0, 1025, 1.5, True, "8"))):
        with pytest.raises(coord.ConfigurationError, match="count"):
            here.shards(name, **options)
    for option, value in {"stop_timeout": -1, "on_stuck": "ignore", "lock_delay": 61}.items():
        with pytest.raises(coord.ConfigurationError, match=option):
            here.shards(name, count=1, **{option: value})
    with pytest.raises(TypeError, match="on_assigned"):
        here.shards(name, count=1).on_assigned(None)
