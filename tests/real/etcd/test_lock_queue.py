"""A waiter on etcd reads and watches only part of a long queue, and still gets the lock in the right order."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import coord
from coord._backends.etcd import kv
from coord._backends.etcd.feed import WatchFeed
from coord._backends.etcd.layout import Layout, to_json
from coord._backends.etcd.lock_state import WAITING, LockClaim
from coord._backends.etcd.locks import SessionLocks
from support.etcd_servers import soon
from support.holds import take
from support.waiting import MAX_WAIT, until

LENGTH = 40


class Queue:
    """The lock "lock" of one group. Paused waiters are keys without a client."""

    def __init__(self, etcd, group, connect, pool):
        self.etcd, self.prefix, self.connect, self._pool = etcd, Layout(group).lock("lock"), connect, pool
        self.client, self._sessions = connect("first"), iter(range(1, 1000))

    def __len__(self):
        return len(self.client.lock("lock").describe().waiting)

    def join(self, client, **options):
        before, future = len(self), self._pool.submit(take, client, **options)
        until(lambda: len(self) > before, "a waiter in the queue")
        return future

    def add_paused(self, count=1, ranked=True, **fields):
        claims = [LockClaim("paused", next(self._sessions), 1, **fields) for _ in range(count)]
        for claim in claims:
            value = claim.encode() if ranked else to_json(claim._asdict())
            self.etcd.call("kv/txn", success=[kv.put(claim.key(self.prefix, WAITING), value)])
        return [claim.key(self.prefix, WAITING) for claim in claims]

    def delete(self, keys):
        return kv.revision_of(self.etcd.call("kv/txn", success=[kv.delete(kv.one(key)) for key in keys]))


@pytest.fixture
def queue(shared_etcd, group, connect):
    pool = ThreadPoolExecutor(LENGTH)
    yield Queue(shared_etcd, group, connect, pool)
    pool.shutdown(wait=False)


def record_reads(client, monkeypatch):
    """Return a list that gets the number of keys in each answer about waiters."""
    gateway, reads = client._backend._gateway, []
    send = gateway.send

    def recording(path, request, *arguments, **more):
        answer = send(path, request, *arguments, **more)
        ranges = [one.get("response_range", {}) for one in answer.get("responses", ())] + [answer]
        if keys := [pair.key for found in ranges for pair in kv.pairs_of(found) if WAITING in pair.key]:
            reads.append(len(keys))
        return answer

    monkeypatch.setattr(gateway, "send", recording)
    return reads


def test_a_waiter_neither_reads_nor_watches_the_whole_queue(queue, monkeypatch):
    client = queue.connect("waiter")
    reads, ahead = record_reads(client, monkeypatch), queue.add_paused(LENGTH)
    waiting = queue.join(client)
    queue.add_paused(LENGTH)
    for key in ahead:
        queue.delete([key])
    assert waiting.result(MAX_WAIT).held()
    assert 0 < sum(reads) < LENGTH


@pytest.mark.parametrize("ranked", [True, False], ids=["this release", "older release"])
def test_a_higher_priority_in_the_middle_of_the_queue_goes_first(queue, monkeypatch, ranked):
    hold, client = take(queue.client), queue.connect("waiter")
    waiting = queue.join(client)
    queue.add_paused(10, ranked)
    urgent = queue.add_paused(1, ranked, priority=1)
    queue.add_paused(10)
    hold.release()
    watches = client._caller.view.engine._waiters._watches
    until(lambda: waiting.done() or urgent[0] in watches, "a watch of the urgent waiter")
    assert not waiting.done(), "granted ahead of a higher priority"
    queue.delete(urgent)
    assert waiting.result(MAX_WAIT).held()


def test_a_release_does_not_wait_for_the_requests_of_other_threads(queue, monkeypatch):
    hold, engine = take(queue.client), queue.client._caller.view.engine
    is_started, is_free, enqueue, requests_while_held = threading.Event(), threading.Event(), SessionLocks._enqueue, []
    token = hold.token

    def slow_enqueue(self, name, state, *arguments):
        is_started.set()
        assert is_free.wait(MAX_WAIT)
        requests_while_held.extend(one for one in state.holders.values() if one.token == token)
        return enqueue(self, name, state, *arguments)

    monkeypatch.setattr(SessionLocks, "_enqueue", slow_enqueue)
    with ThreadPoolExecutor(5) as pool:
        calls = [pool.submit(lambda: take(queue.client).release()) for _ in range(4)]
        try:
            until(lambda: is_started.is_set() and len(engine.outbox) == 3, "the requests to wait for the writer")
            calls.append(pool.submit(hold.release))
            until(lambda: len(engine.outbox) == 4, "the release to wait for the writer")
        finally:
            is_free.set()
        for call in calls:
            call.result(MAX_WAIT)
    assert len(requests_while_held) == 1


def test_a_successor_is_woken_in_the_middle_of_the_queue(queue):
    leader, successor = queue.client.election("job"), queue.connect("successor").election("job")
    queue.prefix = queue.client._caller.view.layout.lock("election:job")
    leader.volunteer()
    until(lambda: leader.is_leader)
    queue.add_paused(10, priority=1)
    successor.volunteer()
    until(lambda: len(queue.client._caller.view.lock("election:job").queue) == 11)
    queue.add_paused(10)
    leader.resign(to="successor")
    until(lambda: successor.is_leader)


@pytest.mark.parametrize("options", [{"permits": 3}, {"shared": True}], ids=["semaphore", "shared"])
def test_a_paused_waiter_does_not_block_compatible_requests(queue, options):
    holds = [take(queue.client, permits=3) for _ in range(3)] if "permits" in options else [take(queue.client)]
    queue.add_paused(2, **options)
    waiting = queue.join(queue.connect("waiter"), **options)
    for hold in holds:
        hold.release()
    assert waiting.result(MAX_WAIT).held()


def test_waiters_are_served_in_order_when_others_leave_or_die(queue):
    hold, clients = take(queue.client), [queue.connect(name) for name in "abcd"]
    waiting = [(client, queue.join(client)) for client in clients * 3]
    clients[1].stop(MAX_WAIT)
    kv.revoke(queue.etcd.gateway, clients[2].session.id, soon())
    # The requests of the expired session join the queue again, at its end.
    for client, future in waiting:
        if client in (clients[0], clients[3]):
            hold.release()
            hold = future.result(MAX_WAIT)


def test_a_waiter_whose_key_is_deleted_does_not_wait_for_its_predecessor(queue):
    queue.add_paused()
    waiting = queue.join(queue.connect("waiter"))
    keys = [pair.key for pair in kv.scan(queue.etcd.gateway, kv.under(queue.prefix), soon())[1]]
    queue.delete(keys[1:])
    until(lambda: len(queue) == 2, "the waiter in the queue again")
    queue.delete(keys[:1])
    assert waiting.result(MAX_WAIT).held()


def test_a_wake_up_survives_compaction(queue, group):
    relay, ahead = queue.etcd.relay(), queue.add_paused()
    client = queue.etcd.connect(relay.address, group=group)
    waiting = queue.join(client)
    watches = client._caller.view.engine._waiters._watches
    until(lambda: ahead[0] in watches and watches[ahead[0]].revision, "a watch of the predecessor")
    relay.cut()
    queue.delete(ahead)
    queue.client.config["later"] = 1
    queue.etcd.call("kv/compaction", revision=queue.client.config.revision, physical=True)
    relay.heal()
    assert waiting.result(MAX_WAIT).held()


def test_max_waiters_counts_waiters_that_were_not_read(queue):
    queue.add_paused(LENGTH)
    client = queue.connect("waiter", coord.Options(session_ttl=60, max_waiters=LENGTH))
    with pytest.raises(coord.QueueFull):
        take(client)


def test_a_blocking_request_that_loses_races_joins_the_queue(queue, monkeypatch):
    client = queue.connect("waiter")
    gateway, (rival,) = client._backend._gateway, queue.add_paused(shared=True)
    send, value = gateway.send, LockClaim("paused", 1, 1, shared=True).encode()

    def racing(path, request, *arguments, **more):
        if "before_send" in more:
            queue.etcd.call("kv/txn", success=[kv.put(rival, value)])
        return send(path, request, *arguments, **more)

    monkeypatch.setattr(gateway, "send", racing)
    assert take(client, shared=True).held()


def test_a_change_between_the_listing_and_a_late_watch_wakes_the_waiter(queue, monkeypatch):
    """A waiter sends its watch request before it lists the key, but etcd may handle them in the other order."""
    client, ahead = queue.connect("waiter"), queue.add_paused()
    gateway, start = client._backend._gateway, kv.one(ahead[0])["key"]
    watch, send, listing = gateway.watch, gateway.send, []

    def late_watch(request):
        if request["create_request"]["key"] == start and not listing:
            listing.append(send("kv/range", kv.one(ahead[0]), soon()))
            queue.delete(ahead)
        return watch(request)

    def early_listing(path, request, *arguments, **more):
        return listing[0] if listing and request.get("key") == start else send(path, request, *arguments, **more)

    monkeypatch.setattr(gateway, "watch", late_watch)
    monkeypatch.setattr(gateway, "send", early_listing)
    # The periodic check of silent watches would hide a missed change.
    monkeypatch.setattr(WatchFeed, "is_silent", lambda feed, since: False)
    assert take(client).held()
