"""All clients of a process share one thread, and the failure of one client does not affect the others."""

import os
import select
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor

import pytest

import coord
from coord._client import shared_thread
from support.node_group import await_renewal
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until

OPTIONS = coord.Options(default_timeout=MAX_WAIT)

pytestmark = pytest.mark.skipif(not hasattr(select, "epoll"), reason="each has its own there")


@pytest.fixture
def connect():
    address, made = next(free_addresses()), []

    def one():
        made.append(client := coord.connect(address, options=OPTIONS, timeout=MAX_WAIT))
        return client

    with coord.Node("a", bind=address, peers={"a": address}, data_dir=None, registry=None):
        yield one
        for client in made:
            client.stop()


def thread_of(client):
    return client._caller.loop.call(threading.current_thread, MAX_WAIT)


def test_the_thread_runs_as_long_as_any_client(connect):
    clients = [connect() for _ in range(20)]
    (thread,) = set(map(thread_of, clients))
    for client in clients[:-1]:
        client.config["k"] = 1
        client.stop()
    assert thread_of(clients[-1]) is thread
    assert thread_of(connect()) is thread


def test_idle_clients_renew_their_sessions(connect):
    for hold in [connect().lock(name).acquire() for name in "xyz"]:
        await_renewal(hold)


def test_clients_start_and_stop_concurrently(connect):
    def live(number):
        with connect() as client:
            client.config[f"k/{number}"] = number

    with ThreadPoolExecutor(3) as threads:
        list(threads.map(live, range(60)))
    assert len(connect().config.keys("k/")) == 60


def test_an_internal_error_ends_only_its_client(connect):
    broken, other = connect(), connect()
    broken._caller.loop.post(lambda: 1 / 0)
    until(lambda: not broken._caller.loop.running, "the broken client to stop")
    with pytest.raises(coord.CoordError, match="internal error"):
        broken.config["k"] = 1
    assert other.config.put("k", 2)


def test_a_forked_child_leaves_its_parents_watches_alone(connect):
    one, other = connect(), connect()
    assert thread_of(one) is thread_of(other)
    poller = shared_thread._shared[os.getpid()].poller
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        child = os.fork()
    if not child:
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    for client in (one, other):
        with pytest.raises(FileExistsError):
            poller._poll.register(client._caller.loop.transport.fileno())
        assert client.config.put("k", 1)


@pytest.mark.skipif(os.geteuid() == 65534, reason="platform: nobody gets no direct connection")
def test_a_client_keeps_its_lock_when_its_direct_connection_ends(connect):
    client = connect()
    hold, loop = client.lock("x").acquire(), client._caller.loop
    assert loop.call(lambda: [one.hang_up() for one in loop.transport._direct._connections], MAX_WAIT)
    assert client.config.put("k", 1)
    await_renewal(hold)
    hold.release()


def test_without_epoll_each_client_has_its_own_thread(connect, monkeypatch):
    monkeypatch.delattr(select, "epoll")
    one, other = connect(), connect()
    thread = thread_of(one)
    assert thread is not thread_of(other)
    assert one.config.put("k", 1) < other.config.put("k", 2)
    one.stop(MAX_WAIT)
    assert not thread.is_alive()
