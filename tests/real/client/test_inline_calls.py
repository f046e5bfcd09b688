"""Inline calls send and receive on the caller's thread, and are safe wherever that thread is interrupted or paused."""

import itertools
import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pytest

import coord
from coord._client import lock_cache
from coord._client.lock_requests import LockRequests
from coord._client.remote import engine as remote
from coord._consensus.machine import commands, lock_table
from coord._consensus.machine.commands import WINDOW
from coord._consensus.wire.client_messages import LockUpdate
from coord._features.calls import inline_caller
from coord._features.locks.hold_state import state_of
from coord._platform import gil
from coord.transports import inline_connection
from real.client.inline import assert_nothing_is_left, blocked_loop, engine, inline_client
from support import interruptions
from support.slow import slow
from support.waiting import MAX_WAIT, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="direct connections are made only there")

LONG = {"timeout": 2 * MAX_WAIT}


@pytest.fixture
def client(three, monkeypatch):
    made = inline_client(three, monkeypatch)
    made.config.put("k", 0)
    return made


at_line = partial(interruptions.at_line, inside=inline_caller.inline_write)


def test_an_inline_call_needs_no_background_thread(client):
    config = client.config
    with blocked_loop(client):
        revision = config.put("k", "x" * 10_000, **LONG)
        with pytest.raises(coord.Conflict) as raised:
            config.compare_and_set("k", 2, revision=revision - 1, **LONG)
        assert raised.value.entry.revision == revision
        assert config.get("k", linearizable=True, **LONG) == "x" * 10_000
        assert config.delete("k", **LONG)


def test_an_inline_read_receives_a_large_response(client):
    written = {f"big/{number}": os.urandom(60_000) for number in range(12)}
    for key, value in written.items():
        client.config[key] = value
    with blocked_loop(client):
        assert dict(client.config.items("big/", **LONG)) == written


def test_an_inline_write_is_visible_despite_the_cache(three, client):
    cached = three.client("cached", cache=["k"])
    cached.config.put("k", 1)
    until(lambda: cached._caller.view.caches.copy_of("k", 0) is not None, "the key to be cached")
    with blocked_loop(cached):
        cached.config.put("k", 2, **LONG)
        assert cached.config.get("k", **LONG) == 2


def test_an_inline_write_is_ordered_after_pending_writes(client):
    for number in range(50):
        futures = [client.config.put_async("k", -1) for _ in range(3)]
        assert client.config.put("k", number, **LONG) > max(future.result(MAX_WAIT) for future in futures)


def test_a_write_that_was_not_answered_in_time_is_done_once(three, client, monkeypatch):
    monkeypatch.setattr(inline_caller, "MAX_WAIT_SECONDS", 0.01)
    with ThreadPoolExecutor(1) as pool:
        with blocked_loop(three.leader()):
            put = pool.submit(client.config.put, "once", 1, **LONG)
            until(lambda: engine(client).numbering.unanswered(), "the background thread to take over the write")
        put.result(MAX_WAIT)
    assert client.config.entry("once", linearizable=True).version == 1


@pytest.mark.parametrize("who", ["home", "leader"])
def test_an_inline_call_does_not_wait_for_a_stopped_member(three, client, who, monkeypatch):
    monkeypatch.setattr(inline_caller, "MAX_WAIT_SECONDS", 1.5 * MAX_WAIT)
    leader, member = three.leader(), three.nodes[client.home]
    leader.network.deaf = True
    with ThreadPoolExecutor(1) as pool:
        put = pool.submit(client.config.put, "once", 1, **LONG)
        until(
            lambda: any(known.inline_call for known in list(engine(member).service.clients.values())),
            "the attached member to receive the call",
        )
        (member if who == "home" else leader).stop(0.0)
        leader.network.deaf = False
        put.result(MAX_WAIT)
    assert client.config.entry("once", linearizable=True).version == 1


def for_each_line(reaches, least=100):
    """Call `reaches(number)` for each line of a call that has over `least` lines when it is made inline.

    A call takes the shorter general path whenever the background thread is busy, and then does not reach the line.
    """
    for number in range(least + 1):
        until(partial(reaches, number), f"an inline call reaches line {number}")
    while reaches(number := number + 1):
        pass


def test_ctrl_c_at_any_line(client):
    def interrupt():
        raise KeyboardInterrupt

    numbering, keys = engine(client).numbering, itertools.count()

    def reaches(number):
        try:
            return at_line(number, interrupt, partial(client.config.put, f"at/{next(keys)}", 1, **LONG))
        except KeyboardInterrupt:
            until(lambda: not len(numbering), "the write to be abandoned")
        client.config.put("k", number, **LONG)
        assert client.config.get("k", **LONG) == number
        assert not numbering._ended and threading.get_ident() not in gil._waiters
        return True

    for_each_line(reaches)
    assert {entry.version for entry in client.config.entries("at/")} == {1}
    with blocked_loop(client):
        client.config.put("k", "still a side call", **LONG)


def test_a_signal_handler_that_writes_at_any_line(client):
    """The handler's write may open a second connection, which then replaces the first one at the member."""
    config, numbering = client.config, engine(client).numbering

    def handler(key):
        config.put(key, 1, **LONG)
        assert config.get(key, **LONG) == 1

    def reaches(number):
        key = len(calls)
        calls.append(at_line(number, partial(handler, f"in/{key}"), partial(config.put, f"out/{key}", 1, **LONG)))
        until(lambda: not numbering._ended, "all replies are acknowledged")
        return calls[-1]

    calls = []
    for_each_line(reaches)
    writes = len(calls) + sum(map(bool, calls))
    assert [entry.version for entry in config.entries("in/") + config.entries("out/")] == [1] * writes


def test_a_signal_handler_that_outlasts_the_window_of_the_session(client, monkeypatch):
    def exchange_slowly(*given):
        monkeypatch.setattr(inline_connection.InlineConnection, "exchange", exchange)
        answer = exchange(*given)
        monkeypatch.setattr(remote, "_INLINE_CALL_SECONDS", 0.0)
        for future in [client.config.put_async("k", number, timeout=MAX_WAIT) for number in range(2 * WINDOW)]:
            future.result(MAX_WAIT)
        return answer

    exchange = inline_connection.InlineConnection.exchange
    monkeypatch.setattr(inline_connection.InlineConnection, "exchange", exchange_slowly)
    client.config.put("once", 1, **LONG)
    assert (client.config.entry("once").version, client.config["k"]) == (1, 2 * WINDOW - 1)


def test_a_stop_during_an_inline_write_raises_outcome_unknown(three, client, monkeypatch):
    exchange = inline_connection.InlineConnection.exchange
    monkeypatch.setattr(
        inline_connection.InlineConnection, "exchange", lambda *given: exchange(*given) and client.stop()
    )
    with pytest.raises(coord.OutcomeUnknown):
        client.config.put("k", "done", **LONG)
    assert three.leader().config.get("k", linearizable=True) == "done"


def test_the_inline_connection_is_separate_and_closes_with_the_client(three, client):
    client.config.put("k", 1, **LONG)
    direct = three.nodes[client.home].network._direct
    assert len(direct.accepted) == direct.paired_count + 1
    client.stop()
    until(lambda: len(direct.accepted) == direct.paired_count, "the inline connection to be closed")


def test_a_forked_child_leaves_the_inline_connection_to_its_parent(client):
    client.config.put("k", 1, **LONG)
    (connection,) = client.network.inline_pool._spare
    child = os.fork()
    if child == 0:
        os._exit(len(client.network.inline_pool._spare))
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    client.config.put("k", 2, **LONG)
    assert list(client.network.inline_pool._spare) == [connection]


# -- Locks


@pytest.fixture
def locker(client, monkeypatch):
    monkeypatch.setattr(client._caller, "default_timeout", 2 * MAX_WAIT)
    with client.lock("warm-up"):
        return client


def after_the_reply(monkeypatch, act):
    """Call `act` once, when the next inline call has received its reply and has not handled it yet."""

    def exchange_and_act(*given):
        monkeypatch.setattr(inline_connection.InlineConnection, "exchange", exchange)
        answer = exchange(*given)
        act()
        return answer

    exchange = inline_connection.InlineConnection.exchange
    monkeypatch.setattr(inline_connection.InlineConnection, "exchange", exchange_and_act)


def test_lock_calls_need_no_background_thread_and_no_lock_update(locker):
    before = engine(locker).machine.updates_index
    with blocked_loop(locker):
        for _ in range(3):
            with locker.lock("l"):
                assert engine(locker).requests.held == 1
                assert locker.lock("l").acquire(blocking=False) is None
            assert engine(locker).requests.snapshot(0) == ([], [])
    assert_nothing_is_left(locker)
    assert engine(locker).machine.updates_index == before


def test_a_grant_that_overtakes_the_reply_reaches_the_waiter(three, locker, monkeypatch):
    first = three.leader().lock("l").acquire()
    after_the_reply(monkeypatch, lambda: (first.release(), until(lambda: engine(locker).machine.locks._held)))
    locker.lock("l").acquire(**LONG).release()
    assert_nothing_is_left(locker)


def test_a_grant_in_a_session_that_ends_during_the_call_is_not_used(locker, monkeypatch):
    remote, loop = engine(locker), locker._caller.running_loop()
    lease = remote.lease

    def end_session():
        loop.post(lambda: remote.submit(commands.close_session, (), lambda reply: None))
        until(lambda: lease.ended and remote.session_open)

    after_the_reply(monkeypatch, end_session)
    with locker.lock("l"):
        assert [holder.session for holder in locker.lock("l").describe().holders] == [remote.lease.session]
    assert lease.ended


def test_a_downgrade_does_not_depend_on_its_lock_update(locker, monkeypatch):
    hold = locker.lock("l").acquire()
    before = hold.token
    monkeypatch.setitem(remote._HANDLERS, LockUpdate, lambda *ignored: None)
    hold.downgrade()
    assert hold.token > before


def test_a_stop_reports_the_loss_of_an_inline_grant(locker):
    hold = locker.lock("l").acquire()
    locker.stop()
    assert hold.lost.is_set()


def test_lock_calls_whose_inline_replies_are_lost_take_effect_once(locker, monkeypatch):
    exchange = inline_connection.InlineConnection.exchange
    monkeypatch.setattr(inline_connection.InlineConnection, "exchange", lambda *given: exchange(*given) and None)
    for _ in range(3):
        with locker.lock("l"):
            assert not locker.lock("l").describe().waiting
    assert_nothing_is_left(locker)


def test_an_inline_acquire_does_not_overtake_a_background_release(locker):
    for _ in range(50):
        hold = locker.lock("l").acquire(blocking=False)
        assert hold is not None
        state_of(hold).withdraw_or_release()


@pytest.mark.parametrize(
    ("inside", "cached"),
    [
        (inline_caller.send_acquire, False),
        *slow((inline_caller.send_release, False)),
        (LockRequests.acquire_locally, True),
        (LockRequests.release_locally, True),
    ],
    ids=["acquire", "release", "cached acquire", "cached release"],
)
def test_ctrl_c_at_any_line_leaks_no_lock(locker, inside, cached, monkeypatch):
    def interrupt():
        raise KeyboardInterrupt

    def use():
        locker.lock("l", cached=cached).acquire(**LONG).release()

    monkeypatch.setattr(lock_cache, "IDLE_SECONDS", 3 * MAX_WAIT)
    loop = locker._caller.running_loop()

    def reaches(number):
        use()
        with suppress(KeyboardInterrupt):
            return interruptions.at_line(number, interrupt, use, inside)
        loop.call(engine(locker).requests.cache.clear, MAX_WAIT)
        assert_nothing_is_left(locker)
        return True

    for_each_line(reaches, 10 if cached else 100)


@pytest.mark.parametrize("inside", [LockRequests.acquire_locally, *slow(LockRequests.release_locally)])
def test_a_recall_at_any_line_leaves_one_holder(three, locker, inside, monkeypatch):
    def use():
        if hold := locker.lock(name, cached=True).acquire(blocking=False):
            assert not any(rivals)
            hold.release()

    def recall():
        rivals.append(three.leader().lock(name).acquire(blocking=False))

    monkeypatch.setattr(lock_cache, "IDLE_SECONDS", 3 * MAX_WAIT)
    monkeypatch.setattr(lock_table, "RECALL_NANOSECONDS", int(MAX_WAIT * 1e9))
    outcomes = set()
    for number in range(35):
        name, rivals = f"l{number}", []
        use()
        if interruptions.at_line(number, recall, use, inside):
            outcomes.add(any(rivals))
            (rivals[0] or three.leader().lock(name).acquire(timeout=MAX_WAIT)).release()
    assert outcomes == {False, True}
