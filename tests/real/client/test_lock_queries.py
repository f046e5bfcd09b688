"""A client's queries about locks take one request on the caller's thread, and never overtake its lock updates."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from coord._client.remote.queries import Queries
from coord._features.calls.remote_view import RemoteView
from real.client.inline import blocked_loop, engine, inline_client
from real.dashboard.viewer import Viewer
from support.waiting import MAX_WAIT, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="direct connections are made only there")


@pytest.fixture
def client(three, monkeypatch):
    made = inline_client(three, monkeypatch)
    made.config.put("k", 0)
    made.default_timeout = 2 * MAX_WAIT  # a call with less time than the inline wait takes the general path
    return made


@pytest.fixture
def asked(monkeypatch):
    """The names of the queries that callers make."""
    names, query = [], RemoteView.query

    def record(view, name, *arguments, **options):
        names.append(name)
        return query(view, name, *arguments, **options)

    monkeypatch.setattr(RemoteView, "query", record)
    return names


@pytest.mark.parametrize("call", ["leader", "locked", "describe", "check_sequencer"])
def test_a_query_takes_one_request_and_no_other_thread(client, asked, monkeypatch, call):
    queued, add = [], Queries.add
    monkeypatch.setattr(Queries, "add", lambda self, query: (queued.append(query.arguments[0]), add(self, query)))
    lock = client.lock("l")
    with lock as hold:
        ask = {
            "leader": client.election("e").leader,
            "locked": lock.locked,
            "describe": lock.describe,
            "check_sequencer": lambda: client.check_sequencer(hold.sequencer),
        }[call]

        def is_inline():  # it is not if the background thread happens to be busy
            asked.clear(), queued.clear()
            ask()
            return len(asked) == 1 and not queued

        until(is_inline, "an inline query")


def test_an_answer_waits_for_an_earlier_lock_update(three, client, monkeypatch):
    loop, first = client._caller.running_loop(), three.leader().lock("l").acquire()
    with ThreadPoolExecutor(2) as pool:
        second = pool.submit(client.lock("l").acquire)
        until(lambda: client.lock("l").describe().waiting, "the request to queue")
        # The blocked thread then seems idle, as it does between the arrival of a frame and its wake-up.
        monkeypatch.setattr(type(loop), "is_idle", True)
        with blocked_loop(client):
            first.release()
            until(lambda: not client.network.is_drained(engine(client).connection.address), "the grant to arrive")
            locked = pool.submit(client.lock("l").locked)
            until(lambda: loop.has_posted_calls, "the query to wait for the background thread")
        assert locked.result(MAX_WAIT)
        second.result(MAX_WAIT).release()


@pytest.mark.parametrize("fails", [False, True])
def test_a_read_on_the_callers_thread_is_repeated_if_an_iteration_overlaps_it(client, fails):
    loop, caller = client._caller.running_loop(), threading.get_ident()
    until(lambda: loop.inspect(threading.get_ident, MAX_WAIT) == caller, "a read on this thread")
    overlapped = []

    def read():
        if threading.get_ident() == caller:
            overlapped.append(loop.call(threading.get_ident, MAX_WAIT))
            if fails:
                raise RuntimeError("dictionary changed size during iteration")
        return threading.get_ident()

    def is_repeated():
        assert loop.inspect(read, MAX_WAIT) != caller
        return overlapped

    until(is_repeated, "an overlap")


def test_many_locks_are_read_in_pages(three, client, asked):
    names = [f"{number:03}" + "é" * 126 for number in range(210)]
    holds = {name: client.lock(name).acquire() for name in names[::10]}
    found = client._caller.view.locks(names)
    assert [name for name, _ in found] == names
    tokens = {name: facts.holders[0].token for name, facts in found if facts.holders}
    assert tokens == {name: hold.token for name, hold in holds.items()}
    assert (asked.count("lock_batch"), asked.count("lock")) == (2, 0)


def test_the_mounted_dashboard_does_not_ask_for_each_running_key(client, asked):
    @client.once("charge", lock_per_key=True)
    def charge(key):
        if key != "x" * 20:
            return charge(key=key + "x")
        asked.clear()
        Viewer.of(client).await_state("charge", "running")
        assert "lock_batch" in asked and not {"lock", "get", "tracked_get"} & set(asked), asked

    charge(key="x")
    assert "lock_batch" in asked
