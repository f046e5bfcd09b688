"""Locks and holds: acquiring, the queue, shared holds, permits, sequencers, ttls and losses."""

import asyncio
import threading
from contextlib import suppress
from functools import partial
from queue import SimpleQueue

import pytest

import coord
import coord.aio
from coord._features.locks import blocks
from real.conformance.holds import catch_up, enqueue, idle, in_thread, in_threads, take
from support.waiting import MAX_WAIT, until

COVERS = (coord.Lock, coord.Hold)


@pytest.fixture
def name(prefix):
    return f"{prefix}lock"


# -- acquiring and releasing


def test_a_cached_lock_looks_like_any_other(here, other, fork, name):
    lock, rival = here.lock(name, cached=True), other.lock(name)
    fork()
    tokens = []
    for _ in range(3):
        with lock as hold:
            tokens.append(hold.token)
        assert not hold.held() and not lock.locked()
    hold = lock.acquire()
    assert rival.acquire(blocking=False) is None and rival.locked()
    lock.release()
    assert not hold.held()
    with rival as hold:
        assert tokens == sorted(tokens) and hold.token > tokens[-1]


def test_a_cached_lock_is_recalled_from_a_busy_process(here, other, name):
    served = threading.Event()

    def spin():
        while not served.is_set():
            with here.lock(name, cached=True):
                spinning.set()

    spinning = threading.Event()
    spinner = in_thread(spin)
    try:
        assert spinning.wait(MAX_WAIT)
        take(other, name).release()
    finally:
        served.set()
    spinner.result(MAX_WAIT)


def test_acquire_and_release(here, fork, name):
    lock = here.lock(name)
    fork()
    assert not lock.locked()
    hold = lock.acquire()
    assert hold and hold.held() and lock.locked()
    assert (hold.name, hold.shared, hold.slot, hold.lost.is_set()) == (name, False, 0, False)
    assert 0 < hold.remaining() <= here.options.lease
    hold.check(min_remaining=0.0)
    with pytest.raises(coord.LockLost, match="min_remaining=1000"):
        hold.check(min_remaining=1000.0)
    assert name in repr(lock) and "not held" not in repr(lock)
    assert f"token {hold.token}" in repr(hold)
    lock.release()
    assert not hold.held() and not lock.locked()
    assert hold.remaining() == 0.0
    assert not hold.lost.is_set(), "a release is not a loss"
    assert "not held" in repr(lock)
    assert idle(here, name)


def test_a_handle_shows_its_options(here, name):
    plain, tuned = here.lock(name), here.lock(name, permits=2, priority=-3, fenced=True, timeout=7)
    shown = [(one.name, one.shared, one.permits, one.priority, one.fenced, one.timeout) for one in (plain, tuned)]
    assert shown == [(name, False, 1, 0, False, -1), (name, False, 2, -3, True, 7)]
    assert here.lock(name, shared=True).shared


def test_a_handle_serves_many_blocks_with_growing_tokens(here, name):
    lock, tokens = here.lock(name), []
    for _ in range(3):
        with lock as hold:
            assert hold.held()
            tokens.append(hold.token)
        assert not hold.held()
    assert tokens == sorted(set(tokens))
    assert max(tokens) < 2**63
    assert idle(here, name)


def test_a_hold_is_a_context_manager(here, name):
    with take(here, name) as hold:
        assert here.lock(name).locked()
    assert idle(here, name)
    with pytest.raises(coord.NotHeld, match="already released"):
        hold.release()


def test_a_block_that_raises_releases_the_lock(here, name):
    with pytest.raises(KeyError), here.lock(name):
        raise KeyError("from the block")
    assert idle(here, name)


def test_a_block_may_release_early(here, name):
    with here.lock(name) as hold:
        hold.release()
        assert idle(here, name)


def test_two_handles_exclude_each_other(here, name):
    hold, second = take(here, name), here.lock(name)
    assert second.acquire(blocking=False) is None
    assert second.acquire(timeout=0) is None
    assert second.describe().waiting == ()
    assert second.acquire(timeout=0.02) is None
    with pytest.raises(coord.LockTimeout, match=name), here.lock(name, timeout=0.02):
        pytest.fail("entered without the lock")
    until(lambda: second.describe().waiting == (), "the requests to be withdrawn")
    hold.release()
    with second:
        pass
    until(lambda: idle(here, name))
    second.acquire(timeout=0).release()


@pytest.mark.smoke
def test_two_coordinators_exclude_each_other(here, other, name):
    hold = take(here, name)
    assert other.lock(name).acquire(blocking=False) is None
    waiter, token = enqueue(other.lock(name)), hold.token
    hold.release()
    with waiter.result(MAX_WAIT) as theirs:
        assert theirs.token > token
        assert here.lock(name).acquire(blocking=False) is None
        assert catch_up(here).lock(name).describe().why == f"held by {other.name!r}"


def test_names_may_be_any_text_and_are_distinct(here):
    names = ["a", "a/b", " ", "ключ", "x" * 255, "election", "'\"\n\0"]
    holds = [take(here, name) for name in names]
    assert [here.lock(name).describe().holders[0].token for name in names] == [hold.token for hold in holds]
    for hold in holds:
        assert here.check_sequencer(hold.sequencer)
        hold.release()


# -- threads


def test_any_thread_may_release(here, name):
    in_thread(take(here, name).release).result(MAX_WAIT)
    assert idle(here, name)


def test_a_block_may_end_on_another_thread(here, name):
    lock = here.lock(name)
    hold = lock.__enter__()
    in_thread(lock.__exit__, None, None, None).result(MAX_WAIT)
    assert not hold.held()
    with lock as again:
        assert again.held()
    assert idle(here, name) and not any(block.handle is lock for each in blocks._open.values() for block in each)


def test_many_threads_never_hold_the_lock_together(here, name, size):
    inside, tokens = threading.Lock(), []

    def work():
        lock = here.lock(name)
        for _ in range(size(25)):
            with lock as hold:
                assert inside.acquire(blocking=False), "two holders"
                tokens.append(hold.token)
                valid = here.check_sequencer(hold.sequencer, linearizable=False)
                inside.release()
                assert valid

    in_threads(*[work] * 6)
    assert len(tokens) == 6 * size(25)
    assert tokens == sorted(set(tokens))
    assert idle(here, name)


def test_threads_exclude_each_other_in_the_block_of_one_handle(here, name):
    lock, inside, tokens = here.lock(name), threading.Lock(), []

    def work():
        for _ in range(3):
            with lock as hold:
                assert inside.acquire(blocking=False), "two holders"
                tokens.append(hold.token)
                shown = repr(lock)
                inside.release()
                assert "not held" not in shown

    with lock:
        workers = [in_thread(work) for _ in range(3)]
        until(lambda: len(lock.describe().waiting) == 3, "all threads to wait")
        assert not tokens
    for worker in workers:
        worker.result(MAX_WAIT)
    assert len(tokens) == len(set(tokens)) == 9
    assert not lock.locked()


def test_release_inside_a_block_releases_the_hold_of_that_block(here, name):
    lock, entered, leave = here.lock(name, shared=True), threading.Event(), threading.Event()

    def hold_too():
        with lock as second:
            entered.set()
            assert leave.wait(MAX_WAIT)
            return second.held()

    with lock as first:
        thread = in_thread(hold_too)
        assert entered.wait(MAX_WAIT)
        lock.release()
        assert not first.held()
        assert len(lock.describe().holders) == 1
    leave.set()
    assert thread.result(MAX_WAIT)
    assert not lock.describe().holders


def test_another_thread_may_wait_while_this_one_holds_the_lock(here, name):
    with here.lock(name):
        waiter = enqueue(here.lock(name))
    waiter.result(MAX_WAIT).release()


# -- the queue


def test_waiters_are_served_by_priority_and_then_in_order(here, name):
    hold = take(here, name)
    first, second, urgent, third = (enqueue(here.lock(name, priority=priority)) for priority in (0, 0, 5, 0))
    assert [waiter.priority for waiter in here.lock(name).describe().waiting] == [5, 0, 0, 0]
    waiters = [urgent, first, second, third]
    while waiters:
        assert not any(waiter.done() for waiter in waiters)
        hold.release()
        hold = waiters.pop(0).result(MAX_WAIT)
    hold.release()


def test_describe_reports_holders_and_waiters(here, name):
    lock = here.lock(name)
    assert lock.describe() == coord.LockInfo(name, 0, (), (), 0.0, "")
    hold, waiter = take(here, name), enqueue(here.lock(name, priority=-3))
    info = lock.describe()
    (holder,) = info.holders
    assert (holder.owner, holder.session) == (here.name, here.session.id)
    assert (holder.shared, holder.slot, holder.token) == (False, 0, hold.token)
    (waiting,) = info.waiting
    assert (waiting.owner, waiting.session, waiting.shared, waiting.priority) == (here.name, here.session.id, False, -3)
    assert 0 <= holder.age < MAX_WAIT and 0 <= waiting.age < MAX_WAIT
    assert (info.permits, info.delay, info.why, info.transactions) == (1, 0.0, f"held by {here.name!r}", ())
    hold.release()
    waiter.result(MAX_WAIT).release()


# -- shared holds and permits


def test_shared_holders_share_a_token_and_do_not_starve_a_writer(here, name):
    first, second = take(here, name, shared=True), take(here, name, shared=True)
    token = first.token
    assert (first.shared, second.token) == (True, token)
    writer, late = enqueue(here.lock(name)), here.lock(name, shared=True)
    assert not late.locked(), "there is no exclusive holder"
    assert late.describe().why == "1 request(s) already waiting"
    assert late.acquire(blocking=False) is None
    first.release()
    assert not writer.done()
    second.release()
    with writer.result(MAX_WAIT) as hold:
        assert hold.token > token
        assert late.locked()


def test_a_downgrade_admits_readers_without_a_gap(here, name):
    hold = take(here, name)
    waiter, before = enqueue(here.lock(name, shared=True)), hold.token
    assert hold.downgrade() == hold.token > before
    reader = waiter.result(MAX_WAIT)
    assert (hold.held(), hold.shared, hold.token) == (True, True, reader.token)
    reader.release()
    hold.release()
    assert idle(here, name)


def test_permits_are_slots_with_their_own_tokens(here, name):
    holds = [take(here, name, permits=3) for _ in range(3)]
    assert [hold.slot for hold in holds] == [0, 1, 2]
    tokens = {hold.token for hold in holds}
    assert len(tokens) == 3
    lock = here.lock(name, permits=3)
    assert lock.locked()
    assert lock.acquire(blocking=False) is None
    holds[1].release()
    assert not lock.locked()
    holds[1] = lock.acquire()
    assert holds[1].slot == 1 and holds[1].token > max(tokens)
    for hold in holds:
        hold.release()


# -- sequencers and fencing


def test_a_sequencer_is_valid_while_its_hold_is(here, other, prefix):
    hold = take(here, f"{prefix}name:with:colons")
    text = hold.sequencer
    assert text.startswith(f"v1:{here.status().cluster_id}:x:{hold.token}:")
    assert other.check_sequencer(text)
    for linearizable in (True, False):
        check = partial(here.check_sequencer, linearizable=linearizable)
        assert check(text)
        assert not check(text.replace(":x:", ":s:"))
        assert not check(text.replace(str(hold.token), str(hold.token + 1)))
        assert not check(text + "x"), "another lock"
        for cluster in ("0" * 16 + text[19:35], text[3:19] + "0" * 16):
            assert not check(f"v1:{cluster}{text[35:]}"), "another group"
    hold.downgrade()
    assert not here.check_sequencer(text), "its token is outdated"
    text = hold.sequencer
    assert here.check_sequencer(text)
    hold.release()
    assert not here.check_sequencer(text) and not other.check_sequencer(text)


def test_a_transaction_can_require_a_hold(here, name):
    hold = take(here, name)
    with here.config.transaction() as transaction:
        transaction.require(hold)
        transaction.put("k", 1)
    assert here.config["k"] == 1
    with pytest.raises(coord.LockLost), here.config.transaction() as transaction:  # noqa: PT012
        transaction.require(hold)
        transaction.put("k", 2)
        hold.release()
    with pytest.raises(coord.LockLost), here.config.transaction() as transaction:
        transaction.require(hold)
    assert here.config.get("k", linearizable=True) == 1


# -- ttls


def test_a_hold_ends_with_its_ttl_and_the_session_stays(here, name):
    unrelated, hold = take(here, f"{name}-2"), take(here, name, ttl=1000, fenced=True)
    token, reasons = hold.token, SimpleQueue()
    hold.on_lost(reasons.put)
    hold.renew()
    hold.renew(30)
    assert (hold.token, 0 < hold.remaining() < 30) == (token, True)
    with suppress(coord.LockLost, coord.OutcomeUnknown):  # the response may take longer than this ttl
        hold.renew(0.1)
    with take(here, name, ttl=1000) as successor:
        assert successor.token > token
    assert (hold.held(), reasons.get(timeout=MAX_WAIT), unrelated.held()) == (False, "ttl", True)
    with pytest.raises(coord.LockLost, match="ttl"):
        hold.renew()
    unrelated.release()


@pytest.mark.not_on("aio")
def test_a_task_is_cancelled_when_its_ttl_runs_out(here, name):
    async def work(make_block):
        awaited = coord.aio.Coordinator(here)
        async with make_block(awaited) as hold:
            with suppress(coord.OutcomeUnknown):  # the response may take longer than this ttl
                await awaited.call(hold.renew, 0.1)
            await asyncio.Event().wait()

    for error, make_block in (
        (coord.LockLost, lambda awaited: awaited.lock(name, ttl=1000)),
        (coord.LeadershipLost, lambda awaited: awaited.election(name, ttl=1000).lead()),
    ):
        with pytest.raises(error, match="ttl"):
            asyncio.run(asyncio.wait_for(work(make_block), MAX_WAIT))


def test_renew_gives_a_ttl_to_a_hold_without_one(here, name):
    with here.lock(name) as hold:
        with pytest.raises(coord.ConfigurationError, match="has no ttl"):
            hold.renew()
        hold.renew(30)
        hold.renew()
        assert 0 < hold.remaining() < 30


def test_a_hold_with_a_ttl_is_renewed_after_a_long_wait(here, name, monkeypatch):
    monkeypatch.setattr("coord._client.lease.HoldLease.is_fresh", lambda lease, now: False)
    with take(here, name, ttl=1000) as hold:
        assert hold.held()


# -- losses


def test_a_hold_is_lost_with_its_session(here, name, lose_session):
    lock, reasons = here.lock(name, lock_delay=0), SimpleQueue()
    released = take(here, f"{name}-2")
    released.on_lost(lambda reason: reasons.put("after a release"))
    released.release()
    released._state.lose("expired")  # the session may end just before the release is sent
    hold = lock.acquire()
    token, sequencer = hold.token, hold.sequencer
    hold.on_lost(lambda reason: 1 / 0)
    assert hold.on_lost(reasons.put) == reasons.put
    lose_session(here)
    assert hold.lost.wait(MAX_WAIT)
    assert (hold.held(), hold.remaining(), reasons.get(timeout=MAX_WAIT)) == (False, 0.0, "expired")
    hold.on_lost(reasons.put)
    assert reasons.get(timeout=MAX_WAIT) == "expired", "a late callback is called too"
    for use in (hold.check, lambda: hold.token, lambda: hold.sequencer, lambda: hold.renew(30)):
        with pytest.raises(coord.LockLost, match="expired"):
            use()
    for release in (hold.release, lock.release, hold.downgrade):
        with pytest.raises(coord.NotHeld, match="expired"):
            release()
    assert not here.check_sequencer(sequencer)
    with lock as again:
        assert again.token > token and not hold.held()
    assert reasons.empty() and not released.lost.is_set()


def test_a_block_reports_the_loss_unless_it_raises(here, name, lose_session):
    lock = here.lock(name, lock_delay=0)
    with pytest.raises(coord.LockLost, match="expired"), lock as hold:  # noqa: PT012
        lose_session(here)
        assert hold.lost.wait(MAX_WAIT)
    with pytest.raises(KeyError), lock:  # noqa: PT012
        lose_session(here)
        raise KeyError("from the block")


def test_a_lost_lock_is_unavailable_during_its_lock_delay(here, other, name, lose_session):
    take(here, name, lock_delay=60)
    take(here, f"{name}-fenced", fenced=True)
    lose_session(here)
    take(other, f"{name}-fenced").release()
    for coordinator in (other, here):
        assert coordinator.lock(name).acquire(blocking=False) is None
    info = catch_up(other).lock(name).describe()
    assert (info.holders, 0 < info.delay <= 120, "a holder was lost" in info.why) == ((), True, True)
    assert other.lock(name, reclaim=True).acquire(blocking=False) is None, "reclaim skipped another owner's delay"
    here.lock(name, reclaim=True).acquire(blocking=False).release()


def test_a_waiter_survives_the_loss_of_its_session(here, other, name, lose_session):
    with other.lock(name):
        waiter = enqueue(here.lock(name))
        lose_session(here)
    with waiter.result(MAX_WAIT) as hold:
        assert other.check_sequencer(hold.sequencer)


def test_stop_ends_holds_and_waits(here, name):
    hold, reasons = take(here, name), SimpleQueue()
    lock, sequencer = here.lock(name), hold.sequencer
    hold.on_lost(reasons.put)
    waiter = enqueue(here.lock(name))
    with pytest.raises(coord.LockLost, match="its coordinator was stopped"), here.lock(f"{name}-2"):
        here.stop()
    assert isinstance(waiter.exception(MAX_WAIT), coord.ClosedError)
    assert (hold.held(), hold.lost.is_set(), reasons.get(timeout=MAX_WAIT)) == (False, True, "closed")
    calls = [lock.acquire, lock.locked, lock.describe, lock.__enter__, here.locked(name)(lambda: None)]
    for call in (*calls, lambda: here.check_sequencer(sequencer)):
        with pytest.raises(coord.ClosedError):
            call()
    with pytest.raises((coord.ClosedError, coord.NotHeld)):
        lock.release()
    for release in (hold.release, hold.downgrade):
        with pytest.raises(coord.NotHeld, match="was lost, because its coordinator was stopped"):
            release()
    with pytest.raises(coord.LockLost, match="its coordinator was stopped"):
        hold.check()


# -- forks


@pytest.mark.only_on("fork")
def test_a_forked_child_neither_holds_nor_releases_the_lock_of_its_parent(here, fork, name):
    lock = here.lock(name)
    hold = lock.acquire()
    sequencer = hold.sequencer
    fork()
    assert (hold.held(), hold.remaining()) == (False, 0.0)
    for call in (hold.release, hold.downgrade, hold.renew, hold.__enter__):
        with pytest.raises(coord.ForkedError):
            call()
    with pytest.raises((coord.ForkedError, coord.NotHeld)):
        lock.release()
    with pytest.raises(coord.LockLost, match="forked child"):
        hold.check()
    assert lock.acquire(blocking=False) is None
    assert here.check_sequencer(sequencer)
