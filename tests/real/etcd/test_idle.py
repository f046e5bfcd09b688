"""An idle etcd client uses few threads and requests, and keeps working if it cannot start a thread."""

import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

import coord
from coord._backends.etcd import kv
from coord._backends.etcd.layout import Layout
from real.contrib.green_libraries import available
from support.etcd_servers import soon
from support.holds import take
from support.node_group import QUICK
from support.pages import output
from support.waiting import MAX_WAIT, until

#: Renews an idle session every second, for tests that wait for renewals.
SHORT = replace(QUICK, session_ttl=3.0)


def is_idle(client):
    return client._caller.loop.engine._renewal_schedule.idle


def threads_of(client):
    return [thread for thread in threading.enumerate() if thread.name.endswith(f"-{client.name}")]


def record_requests(client, monkeypatch):
    """Return a list that gets the path of each request, or "write", once etcd has answered it."""
    send, paths = client._backend._gateway.send, []

    def record(path, request, deadline, **more):
        answer = send(path, request, deadline, **more)
        paths.append("write" if "before_send" in more else path)
        return answer

    monkeypatch.setattr(client._backend._gateway, "send", record)
    return paths


def refuse_threads(monkeypatch):
    start = threading.Thread.start

    def refuse(thread):
        if thread.name.startswith("coord-etcd-"):
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", refuse)


def test_watches_and_waiters_have_no_threads(connect):
    client, holder, events = connect("counted"), connect("holder"), []
    for number in range(20):
        client.config.watch(f"{number}/", callback=events.append)
        client.config[f"{number}/k"] = number
    until(lambda: len(events) == 20)
    until(lambda: len(threads_of(client)) == 2, "only the threads for the loop and for callbacks")
    holds = [take(holder, f"lock-{number}") for number in range(5)]
    with ThreadPoolExecutor(len(holds)) as pool:
        waiting = [pool.submit(take, client, hold.name) for hold in holds]
        try:
            until(lambda: all(holder.lock(hold.name).describe().waiting for hold in holds))
            until(lambda: len(threads_of(client)) == 3, "one more thread, for renewals")
        finally:
            for hold in holds:
                hold.release()
    assert all(future.result().held() for future in waiting)


def test_an_idle_session_is_renewed_with_one_request(connect, monkeypatch):
    client = connect("node", SHORT)
    take(client, lock_delay=5).release()
    paths = record_requests(client, monkeypatch)
    until(lambda: paths[-4:] == ["lease/keepalive"] * 4, "renewals without reads")
    assert not client._caller.loop.engine._session._delays


def put_in_transaction(client):
    with client.config.transaction() as transaction:
        transaction.put("plain", 1)
        transaction.put("k", 1, ephemeral=True)


USES = {
    "lock": take,
    "lock with a ttl": lambda client: take(client, ttl=50),
    "ephemeral key": lambda client: client.config.put("k", 1, ephemeral=True),
    "transaction": put_in_transaction,
}


@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_an_idle_session_is_renewed_and_verified_before_it_is_used(alone, monkeypatch, use):
    until(lambda: is_idle(alone))
    alone.config["plain"] = 0
    assert is_idle(alone)
    paths, confirmed_at = record_requests(alone, monkeypatch), alone._caller.loop.engine.lease.confirmed_at
    use(alone)
    before = paths[: paths.index("write")]
    assert "kv/range" in before[before.index("lease/keepalive") :]
    assert alone._caller.loop.engine.lease.confirmed_at > confirmed_at and not is_idle(alone)


def test_a_session_becomes_idle_when_another_client_deletes_its_ephemeral_key(connect, monkeypatch):
    client, other = connect("node", SHORT), connect("other")
    client.config.put("k", 1, ephemeral=True)
    paths = record_requests(client, monkeypatch)
    until(lambda: paths.count("lease/timetolive") >= 2 or is_idle(client))
    assert not is_idle(client) or "k" not in other.config, "a session with an ephemeral key is idle"
    other.config.pop("k", None)
    until(lambda: is_idle(client))


def test_an_idle_client_replaces_a_revoked_session(shared_etcd, connect, group):
    client = connect("node", SHORT)
    until(lambda: is_idle(client))
    revoked = client.session.id
    kv.revoke(shared_etcd.gateway, revoked, soon())
    until(lambda: kv.scan(shared_etcd.gateway, kv.under(Layout(group).sessions), soon())[1], "a new session")
    assert client.session.id != revoked


def test_an_idle_client_notices_that_revisions_went_back(connect, monkeypatch):
    monkeypatch.setattr("coord._backends.etcd.renewal_schedule._VERIFY_SECONDS", 10 * MAX_WAIT)
    client = connect("node", SHORT)
    until(lambda: is_idle(client))
    client._backend._gateway.revision += 10**6
    with pytest.raises(coord.IdentityError, match="restored"):
        client.wait(MAX_WAIT)


def test_a_holder_needs_no_new_thread(connect, monkeypatch):
    client = connect("node", replace(QUICK, session_ttl=20.0))
    hold = take(client)
    until(lambda: len(threads_of(client)) == 2)
    paths = record_requests(client, monkeypatch)
    refuse_threads(monkeypatch)
    until(lambda: "lease/keepalive" in paths, "a renewal")
    hold.release()


def test_a_write_waits_until_a_thread_can_be_started(alone, monkeypatch, caplog):
    until(lambda: len(threads_of(alone)) == 1)
    with monkeypatch.context() as limited:
        refuse_threads(limited)
        written = alone.config.put_async("k", 1)
        until(lambda: "cannot start a thread" in caplog.text)
    assert written.result(MAX_WAIT)


AT_EXIT = """
import atexit, threading, time, coord

def last_write():
    client.config["k"] = 1
    client.stop(60)

client = coord.connect({address!r}, group={group!r}, timeout=60, options=coord.Options(session_ttl=300.0))
while any(thread.name.startswith("coord-etcd-") for thread in threading.enumerate()):
    time.sleep(0.01)
atexit.register(last_write)
"""


def test_a_client_writes_and_stops_at_exit_after_its_workers_have_ended(shared_etcd, connect, group, tmp_path):
    output(AT_EXIT.format(address=shared_etcd.address, group=group), tmp_path)
    assert not kv.scan(shared_etcd.gateway, kv.under(Layout(group).sessions), soon())[1]
    assert connect("node").config["k"] == 1


GEVENT = """
from gevent import monkey
monkey.patch_all()
import gevent, coord

with coord.connect({address!r}, group={group!r}, timeout=60) as client, client.config.watch(timeout=60) as watch:
    reader = gevent.spawn(lambda: [next(watch).value for _ in range(3)])
    for number in range(3):
        client.config[str(number)] = number
    print(reader.get())
"""


def test_a_watch_under_gevent(shared_etcd, group, tmp_path):
    available("gevent")
    assert "[0, 1, 2]" in output(GEVENT.format(address=shared_etcd.address, group=group), tmp_path)
