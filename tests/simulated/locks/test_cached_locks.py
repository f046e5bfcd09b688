"""Cached locks through the public API, in virtual time."""

import pytest

import coord
from coord._backends.control.lock_listing import list_locks
from coord._client import lock_cache
from coord._consensus.machine import commands
from coord._consensus.machine.state_machine import Machine
from coord._consensus.wire import version
from coord._features.calls.caller import caller_of
from coord.cli.locks.lock import _rows
from coord.testing import Group
from support.waiting import until

pytestmark = pytest.mark.quick


@pytest.fixture
def group():
    with Group(virtual=True) as made:
        made.leader()
        made.run(3)
        yield made


@pytest.fixture
def owner(group):
    """A follower that caches the idle lock "l"."""
    node = group.followers()[0]
    use(node)
    return node


def use(node, name="l", **options):
    with node.lock(name, **{"cached": True, **options}) as hold:
        return hold.token


def engine(node):
    return caller_of(node).running_loop().engine


def table(group):
    return engine(group.leader()).machine.locks


def entries(group):
    return engine(group.leader()).core.log.last_index


def test_reuse_needs_no_time_and_no_log_entry(group, owner):
    before = group.now, entries(group)
    decorated = owner.locked("l", cached=True)(lambda hold: hold.token)
    assert len({use(owner), decorated(), use(owner)}) == 1
    assert (group.now, entries(group)) == before


def test_a_lock_stays_cached_only_while_it_is_reused(group, owner):
    token = use(owner)
    for _ in range(10):
        group.run(0.8)
        assert use(owner) == token
    group.run(0.3 + lock_cache.IDLE_SECONDS)
    assert not table(group).names()
    assert use(owner) > token


@pytest.mark.parametrize("blocking", [True, False])
@pytest.mark.parametrize("same_process", [True, False])
def test_another_request_gets_an_idle_lock_and_a_higher_token(group, owner, blocking, same_process):
    token, started = use(owner), group.now
    hold = (owner if same_process else group.leader()).lock("l").acquire(blocking)
    assert hold.token > token and group.now - started < 0.1
    assert owner.lock("l", cached=True).acquire(blocking=False) is None


def test_a_lock_in_use_is_denied_promptly_and_then_released_for_real(group, owner):
    with owner.lock("l", cached=True):
        started = group.now
        assert group.leader().lock("l").acquire(blocking=False) is None
        assert owner.lock("l", cached=True).acquire(blocking=False) is None
        assert group.now - started < 0.2
    assert not table(group).names()


def test_a_silent_owner_counts_as_a_holder_and_cannot_reuse_the_lock_later(group, owner):
    lock, started = group.leader().lock("l"), group.now
    group.partition([owner])
    assert lock.acquire(blocking=False) is None
    assert group.now - started < 1.5 and lock.locked()
    assert lock.acquire(timeout=30) and group.now - started > 15
    assert owner.lock("l", cached=True).acquire(timeout=1) is None


def test_the_loss_of_a_reused_lock_is_reported(group, owner):
    hold = owner.lock("l", cached=True).acquire()
    owner.stop()
    assert hold.lost.is_set() and not hold.held()


@pytest.mark.parametrize("same_process", [True, False])
def test_locked_and_describe_ignore_an_idle_lock(group, owner, same_process):
    asker = owner if same_process else group.leader()
    assert not asker.lock("l").locked()
    assert bool(table(group).names()) == same_process
    use(owner, "m")
    assert not asker.lock("m").describe().holders
    use(owner, "n")
    with owner.lock("n", cached=True):
        assert asker.lock("n").locked()


def test_listings_and_metrics(group, owner):
    ((listed,),) = list_locks(caller_of(group.leader()), "", 10)
    assert "cached" in _rows(listed)[0]
    requests, counters = engine(owner).requests, engine(owner).counters
    assert requests.held == 0
    with owner.lock("l", cached=True):
        assert requests.held == 1
    assert sum(counters.lock_wait.buckets) == sum(counters.lock_hold.buckets) == 2
    group.leader().lock("l").acquire()
    assert counters.lock_cache == {"hit": 1, "recall": 1}


def test_a_failed_recall_is_logged(group, owner, caplog):
    group.partition([owner])
    assert group.leader().lock("l").locked()
    until(lambda: "could not be recalled" in caplog.text)


def test_a_released_hold_cannot_affect_the_next_hold(owner):
    with owner.lock("l", cached=True) as old:
        pass
    with owner.lock("l", cached=True) as new:
        with pytest.raises(coord.LockLost), old:
            pass
        assert owner.check_sequencer(sequencer := new.sequencer)
    assert not owner.check_sequencer(sequencer)


@pytest.mark.parametrize(
    "change",
    [
        lambda _, hold: hold.downgrade(),
        lambda _, hold: hold.renew(5),
        lambda node, hold: node.config.transaction().require(hold),
    ],
    ids=["downgrade", "renew", "transaction"],
)
def test_a_downgraded_renewed_or_required_hold_is_not_cached(group, owner, change):
    with owner.lock("l", cached=True) as hold:
        change(owner, hold)
    assert not table(group).names()


def test_readers_cache_a_lock_together_until_a_writer_comes(group):
    tokens = {use(node, shared=True) for node in 3 * group.followers()}
    assert len(tokens) == 1 and len(table(group).cached("l")) == 2
    assert use(group.followers()[0], timeout=0) > max(tokens)


def test_a_moving_lock_costs_few_extra_entries_and_is_cached_again_later(group):
    before = entries(group)
    tokens = [use(node) for node in 150 * group.followers()]
    assert tokens == sorted(set(tokens))
    assert entries(group) - before < 1.02 * 2 * len(tokens)
    tokens = [use(group.followers()[0]) for _ in range(lock_cache.BACKOFF_MAX + 2)]
    assert tokens[-1] == tokens[-2]


def test_the_cache_is_bounded(group, owner, monkeypatch):
    monkeypatch.setattr(lock_cache, "HOLDS_MAX", 3)
    for number in range(6):
        use(owner, f"m{number}")
    group.run(0.1)
    assert table(group).names() == ["m3", "m4", "m5"]


def test_a_group_that_rejects_the_cache_command_gives_ordinary_locks(group, monkeypatch):
    """A leader of 0.10.0 may keep a group below the protocol version of that command."""
    monkeypatch.setitem(commands.SINCE, commands.CACHE, version.NEWEST + 1)
    assert use(group.leader()) < use(group.leader())
    assert not table(group).names()


def test_a_move_to_etcd_recalls_the_lock(group, owner):
    caller_of(group.leader()).propose(commands.move, (0, commands.OPEN, commands.CLOSED, "etcd://there", "c"), None)
    group.run(0.1)
    with pytest.raises(coord.Moved):
        use(owner)


def test_a_snapshot_keeps_a_pending_recall(group, owner):
    machine, copy = engine(group.leader()).machine, Machine()
    group.partition([owner])
    caller_of(group.leader()).propose(commands.acquire, ("l", False, 1, 0, False), None)
    copy.restore(machine.capture().chunks())
    assert copy.locks.queue("l") and copy.state_hash == machine.state_hash
    copy.apply(copy.applied_index + 1, 1, copy.next_due(), commands.tick())
    assert copy.locks.holders("l") and not copy.locks.queue("l") and not copy.locks.cached("l")


@pytest.mark.parametrize("options", [{"permits": 2}, {"ttl": 5}])
def test_options_that_need_the_group_are_rejected(owner, options):
    with pytest.raises(coord.ConfigurationError, match="cached=True cannot be combined"):
        use(owner, **options)
