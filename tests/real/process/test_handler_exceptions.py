"""An exception from the application's signal handler reaches the caller, whatever its class."""

import signal
import socket
import sqlite3
import sys
import threading
import time
from contextlib import closing
from functools import partial

import pytest

import coord
from coord._concurrency import threads
from coord._extensions.transactions.participants.base import BestEffort
from coord._logs import logs
from coord._platform import forks
from coord.testing.participants import HookedParticipant
from coord.transports.inline_connection import InlineConnection
from support.time_limits import SoftTimeLimit, assert_reaches_caller, expire, run_handler
from support.waiting import MAX_WAIT, until
from support.work import without_collections


@pytest.fixture(scope="module")
def here(tmp_path_factory):
    with coord.open(data_dir=tmp_path_factory.mktemp("data"), registry=None, mode="process") as here:
        here.default_timeout = MAX_WAIT
        yield here


def write(here):
    here.config["key"] = 1


def read(here):
    here.config.get("key", linearizable=True)


def lock(here):
    with here.lock("lock", timeout=MAX_WAIT):
        pass


@pytest.mark.parametrize("call", [write, read, lock])
@pytest.mark.parametrize("function", ["owned_socket", "socket.connect", "poll.poll"])
def test_an_inline_call(here, call, function, monkeypatch):
    monkeypatch.setattr("coord.transports.inline_connection.REDIAL_SECONDS", 0.0)

    def dial_and_call():
        here._caller.loop.transport.inline_pool._spare.clear()
        call(here)

    assert_reaches_caller(partial(until, dial_and_call, "the handler's exception"), function)
    call(here)


@pytest.mark.parametrize("function", ["socket.bind", "_socket_pair", "socket.recv", "socket.sendall"])
def test_a_start(tmp_path, function):
    def start():
        coord.open(data_dir=tmp_path, registry=None, mode="process").stop()

    assert_reaches_caller(start, function)


@pytest.mark.parametrize("kind", [TimeoutError, SoftTimeLimit])
@pytest.mark.parametrize(("step", "rows"), [("before tpc_prepare", 0), ("before release", 1)])
def test_a_transaction_is_finished_and_not_retried(here, kind, step, rows):
    error, attempts = kind(), []

    def work(tx):
        attempts.append(tx)
        hooked = HookedParticipant(BestEffort(database), lambda now: now == step and expire(error))
        tx.enlist(hooked, name="database", mode="best effort")
        database.execute("INSERT INTO rows VALUES (1)")
        tx.put("row", 1)

    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE TABLE rows (key)")
        with pytest.raises(kind) as raised:
            here.run_transaction(work)
        assert raised.value is error
        assert len(attempts) == 1
        assert not database.in_transaction
        assert database.execute("SELECT count(*) FROM rows").fetchone() == (rows,)


def test_a_cleanup_runs_its_other_steps_first():
    ran = []
    with pytest.raises(SoftTimeLimit):
        logs.clean_up(logs.Log("coord"), partial(expire, SoftTimeLimit()), partial(ran.append, 1))
    assert ran == [1]


def starred(*arguments):
    raise SoftTimeLimit


def uninstalling(number, frame):
    signal.signal(number, signal.SIG_IGN)
    raise SoftTimeLimit


class Limit:
    def __call__(self, number, frame):
        starred()


@pytest.mark.parametrize("handler", [starred, uninstalling, Limit(), partial(starred, 30)])
def test_each_form_of_handler(handler):
    with pytest.raises(SoftTimeLimit):
        threads.attempt(partial(run_handler, handler))


@without_collections()
def python_calls_during(function):
    calls = []
    sys.setprofile(lambda frame, event, argument: event == "call" and calls.append(frame.f_code.co_name))
    function()
    sys.setprofile(None)
    return calls


def test_freeing_a_registered_handle_runs_no_python_code_that_could_lose_an_exception():
    handles, references = forks.WeakOrderedSet(), [Limit()]
    handles.add(references[0])
    assert python_calls_during(references.clear) == []
    assert not handles._references


def test_dropping_an_inline_connection_closes_it_without_python_code_that_could_lose_an_exception():
    own, peer = socket.socketpair()
    with peer:
        references = [InlineConnection(own, None, 1, time.monotonic)]
        assert python_calls_during(references.clear) == []
        assert peer.recv(1, socket.MSG_DONTWAIT) == b""


def test_an_ordinary_error_during_the_handling_of_an_interrupt_is_still_caught(caplog):
    try:
        expire(SoftTimeLimit())
    except SoftTimeLimit:
        threads.attempt(partial(int, "not a number"))
    logs.flush(MAX_WAIT)
    assert "not a number" in caplog.text


def test_a_lost_lock_is_not_taken_for_an_interrupt_and_does_not_end_the_callback_thread(here):
    def lose_a_lock(future):
        with here.lock("expiring", ttl=1, timeout=MAX_WAIT) as hold:
            hold.lost.wait(MAX_WAIT)

    future, later = here.config.put_async("key", 1), threading.Event()
    future.add_done_callback(lose_a_lock)
    future.add_done_callback(lambda future: later.set())
    assert later.wait(MAX_WAIT)
