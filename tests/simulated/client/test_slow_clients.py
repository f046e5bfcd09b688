"""Clients with default options move bulk data over 1 Mbit/s with a round trip of 300 ms."""

import random
from contextlib import ExitStack

import pytest

import coord
from coord._backends.host_selector import HostSelector
from coord._client.remote.member_selector import MemberSelector
from coord._client.remote.subscriptions import BEGINNING, KeyMirror
from coord.testing.hardware import Hardware
from coord.testing.network import NetworkConditions, between
from coord.testing.simulation import Simulation
from coord.testing.virtual import DiskWatcher
from support.client_process import ClientProcess, identify_greenlets_as_threads
from support.slow import slow

TOTAL = 2_000_000
BYTES_PER_SECOND = 125_000
sizes = pytest.mark.parametrize("size", [65_000, *slow(4_000)])


class Site:
    """Three members, and a client of a follower that holds a lock."""

    def __init__(self, options):
        self.simulation = Simulation(
            0,
            tuple("abc"),
            dict.fromkeys("abc", options),
            conditions=NetworkConditions(delay=0.001),
            hardware=Hardware(sync_time=0.001, snapshot_time=0.005, segment_bytes=1 << 22),
            watcher=DiskWatcher(),
        )
        self.network = self.simulation.network
        for name in "abc":
            self.simulation.start(name)
        self.simulation.run_until(bool, 10)
        self.leader = self.simulation.processes["a"].replica.core.leader
        self.member = next(name for name in "abc" if name != self.leader)
        self.process = ClientProcess(self.simulation, "client", options, member=self.member)
        self.config = self.process.client.start().config
        self.hold = self.process.client.lock("lock").acquire()

    def write(self, size):
        value = random.Random(0).randbytes(size)
        return [self.config.put_async(f"key/{number}", value, timeout=600) for number in range(TOTAL // size)]

    def fill(self, size):
        return len([write.result() for write in self.write(size)])

    def limit(self, name):
        self.network.conditions.delay = 0.15
        self.process.sleep(10)
        self.network.bandwidth = {name: BYTES_PER_SECOND}
        self.network.bytes_sent.clear()

    def finish(self, condition):
        """Wait for `condition`, and check that the lock stays valid and that the data is sent only once."""
        assert self.process.wait(lambda: condition() or not self.hold.held(), 4 * TOTAL / BYTES_PER_SECOND)
        assert self.hold.held()
        self.process.sleep(10)
        assert max(self.network.bytes_sent.values()) < 1.2 * TOTAL


@pytest.fixture
def options():
    return coord.Options()


@pytest.fixture
def site(monkeypatch, options):
    # All simulated addresses are ipc addresses.
    monkeypatch.setattr(MemberSelector, "is_attached_remotely", True, raising=False)
    with ExitStack() as stack:
        identify_greenlets_as_threads(stack)
        site = Site(options)
        stack.callback(site.process.unwind)
        yield site


@sizes
@pytest.mark.parametrize("slow_host", ["client", "leader"])
def test_writes_wait_for_the_link(site, size, slow_host):
    site.limit(site.leader if slow_host == "leader" else "client")
    writes = site.write(size)
    site.finish(lambda: all(write.done() for write in writes))
    assert all(write.result() for write in writes)


def test_bulk_writes_are_resent_if_the_member_loses_them_silently(site):
    replica = site.simulation.processes[site.member].replica
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(replica.outbox, "add", lambda entry: None)
        write = site.config.put_async("key", bytes(60_000))
        site.process.sleep(0.5)
        patch.setattr(replica, "reply", lambda route, frame: False)
        replica.service.outbox_restarted()
    assert write.result()


@sizes
def test_concurrent_reads_wait_for_the_link(site, size):
    count = site.fill(size)
    site.limit("client")
    values = []
    for number in range(count):
        site.process.spawn(lambda key=f"key/{number}": values.append(site.config.get(key, timeout=600)))
    site.finish(lambda: len(values) == count)
    assert set(map(len, values)) == {size}


@sizes
@pytest.mark.parametrize("drops_frames", [False, True])
def test_a_range_is_sent_once(site, size, drops_frames):
    count = site.fill(size)
    site.limit("client")
    if drops_frames:
        site.simulation.timeline.after(3, site.network.reset, between(["client"], "abc"))
    items = []
    site.process.spawn(lambda: items.extend(site.config.items()))
    site.finish(lambda: items)
    assert len(items) == count


@sizes
def test_watches_share_the_link_and_miss_no_key(site, size):
    count = site.fill(size)
    site.limit("client")
    mirrors = [KeyMirror(lambda: None, pytest.fail) for _ in range(10)]
    for digit, mirror in enumerate(mirrors):
        site.process.replica.subscriptions.watch(f"key/{digit}", BEGINNING, mirror)
    site.process.wake()
    site.finish(lambda: all(mirror.store is not None for mirror in mirrors))
    assert sum(len(mirror.store) for mirror in mirrors) == count


@sizes
def test_a_watch_opens_although_its_keys_take_longer_than_the_timeout(site, size):
    count = site.fill(size)
    site.limit("client")
    events = []
    site.config.watch("key/", callback=events.append)
    assert not events
    site.config.put("key/new", 1)
    site.finish(lambda: len(events) > count)
    assert [event.key for event in events] == [f"key/{name}" for name in (*range(count), "new")]


def test_a_loading_watch_does_not_look_empty_and_survives_its_member(site):
    count = site.fill(65_000)
    site.limit("client")
    watch = site.config.watch("key/", timeout=0.5)
    with pytest.raises(coord.Unavailable, match="still open and loading"):
        next(watch)
    site.simulation.kill(site.member)
    site.process.sleep(40)
    assert len(list(watch)) == count


def test_a_loading_watch_ends_with_its_client(site):
    site.fill(65_000)
    site.limit("client")
    watch = site.config.watch("key/")
    site.process.client.stop()
    assert watch.is_over
    with pytest.raises(coord.ClosedError):
        next(watch)


@pytest.mark.parametrize("argument", ["initial", "conflate"])
def test_a_watch_that_cannot_open_names_the_remedy_and_frees_the_link(site, argument):
    site.fill(65_000)
    site.limit("client")
    with pytest.raises(coord.Unavailable, match=r"only some of the existing keys arrived.*from_revision="):
        site.config.watch("key/", **{argument: False})
    site.process.sleep(1)
    site.network.bytes_sent.clear()
    watch = site.config.watch("key/", from_revision=site.config.revision + 1, **{argument: False})
    site.config.put("key/new", 1)
    assert next(watch).key == "key/new"
    site.process.sleep(10)
    assert site.network.bytes_sent[site.member, "client"] < 65_000


def test_a_timeout_names_a_member_that_is_behind(site):
    site.network.bandwidth = {site.member: BYTES_PER_SECOND}
    site.process.replica.connection.selector.start_search = lambda now, member: None  # as if it knew no other member
    writer = ClientProcess(site.simulation, "writer", coord.Options(), member=site.leader)
    writer.client.start()
    for number in range(60):
        writer.client.config.put(f"key/{number}", bytes(65_000))
    writer.unwind()
    with pytest.raises(coord.Unavailable, match="is behind its Raft leader"):
        site.config.get("key/59", linearizable=True)


def test_a_client_leaves_a_lagging_member_once(site):
    connection = site.process.replica.connection
    connection.selector.failback_delays = HostSelector.failback_delays
    writer = ClientProcess(site.simulation, "writer", coord.Options(), member=site.leader)
    writer.client.start()
    site.limit(site.member)
    moves = []
    site.process.replica.member_changed = lambda: moves.append(connection.member_name)
    for number in range(60):
        writer.client.config.put_async(f"key/{number}", bytes(65_000), timeout=600)
    lost_lock = site.process.wait(lambda: not site.hold.held(), 70)
    writer.unwind()
    assert not lost_lock
    assert len(moves) == 2 and connection.member_name == site.member


def test_a_client_that_keeps_writing_large_values_returns_to_its_member(site):
    connection = site.process.replica.connection
    connection.selector.failback_delays = HostSelector.failback_delays
    site.network.conditions.delay = 0.02

    def keep_writing():
        while True:
            site.config.put("key", bytes(20_000), timeout=600)

    site.process.spawn(keep_writing)
    site.simulation.kill(site.member)
    assert site.process.wait(lambda: connection.selector.on_fallback, 30)
    site.simulation.start(site.member)
    assert site.process.wait(lambda: connection.member_name == site.member, 30)


@pytest.mark.parametrize("options", [coord.Options(heartbeat=0.03, election_timeout=(0.3, 0.6))], ids=["short"])
def test_a_short_election_timeout_does_not_throttle_a_distant_client(site, monkeypatch):
    send = site.network.send

    def delay_client(source, target, frame):
        site.network.conditions.delay = 0.1 if "client" in (source, target) else 0.001
        send(source, target, frame)

    monkeypatch.setattr(site.network, "send", delay_client)
    writes = site.write(4_000)
    assert site.process.wait(lambda: all(write.done() for write in writes), 10)
    items = []
    site.process.spawn(lambda: items.extend(site.config.items()))
    assert site.process.wait(lambda: len(items) == len(writes), 10)
