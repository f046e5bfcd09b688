"""A sole member's shortcut for lock commands must be indistinguishable from the general path."""

import random
from collections import Counter
from dataclasses import replace
from functools import partial
from unittest import mock

import msgpack
import pytest

from coord._consensus.machine import commands, replies
from coord._consensus.raft.batch import encode_entry
from coord._consensus.storage import disk
from coord._consensus.wire.client_codec import decode_from_member, encode
from coord._consensus.wire.client_messages import InlineSubmit, Observe, Replies
from coord._member.clients import rate_limit
from coord._member.lock_shortcut import LockShortcut, Progress
from simulated.member.one_host import Host, Worker
from support.rewrite import Edit, rewritten

NAMES = ["a", "b", "c", "d", "é" * 127, "observed by a client", "observed by the member", "forbidden"]
ODD_VALUES = [None, True, 0, -1, 1, 2**63, 1.0, "", b"", "x" * 256, (), {}]


@pytest.fixture(autouse=True)
def skips_syncs_soon(monkeypatch):
    monkeypatch.setattr(disk, "BUSY_WRITES", 2)


class Client:
    """Takes over a worker's session, and sends any commands in it."""

    def __init__(self, worker):
        self.identity = worker.engine.connection.identity
        self.session = worker.engine.numbering.session
        self.route = worker.name.encode()
        self.sequence = 10
        self.payload = b""

    def header(self):
        self.sequence += 1
        return self.session, self.sequence, self.sequence - 1

    def acquire(self, name):
        return commands.acquire(*self.header(), name, False, 1, 0, True, 0, False, b"")

    def arrival(self, payload):
        self.payload = payload
        return self.route + b"-inline", encode(self.identity, "", InlineSubmit(self.session, encode_entry(payload)))


class Harness:
    """A member with three clients, which records everything that the member sends."""

    def __init__(self, path, has_shortcut=True):
        host = Host(str(path))
        workers = [Worker(host) for _ in range(3)]
        host.run_until(lambda: all(worker.engine.own.is_open for worker in workers))
        self.member = host.member.engine
        self.disk = host.disk
        self.now = host.now
        self.clients = [Client(worker) for worker in workers]
        self.sent = []
        self.progress = Counter()
        self.member.reply = self._record
        shortcut = self.member._lock_shortcut
        shortcut.handle = partial(self._count, shortcut.handle if has_shortcut else lambda frames: Progress.DECLINED)

    def _count(self, handle, frames):
        progress = handle(frames)
        self.progress[progress] += 1
        return progress

    def _record(self, route, frame):
        (client,) = [client for client in self.clients if route.startswith(client.route)]
        message = decode_from_member(frame, client.identity).message
        if type(message) is Replies:
            # The shortcut reports the entry's index, and the general path the end of its batch.
            assert message.index == self.member.machine.applied_index
            message = replace(message, index=0)
        self.sent.append((route, message))
        return True

    def receive(self, frames, seconds=0.001):
        """Return the messages that follow from `frames`, in their order on each connection."""
        self.now += seconds
        self.sent = []
        self.member.iterate(self.now, frames)
        return sorted(self.sent, key=lambda pair: pair[0])


def random_command(rng, client, machine):
    requests = machine.sessions[client.session].requests
    if requests and rng.random() < 0.8:
        request, name = rng.choice(sorted(requests.items()))
        if (hold := machine.locks.hold(client.session, request)) is None:
            return commands.cancel(*client.header(), name, request)
        if rng.random() < 0.05:
            return commands.cache(*client.header(), name, request)
        return commands.release(*client.header(), name, request, hold.token + (rng.random() < 0.05), "")
    shared, permits = rng.choice([(False, 1), (False, 1), (True, 1), (False, 2)])
    wait = rng.random() < 0.8
    delay = rng.choice([0, 0, 10**7, 10**7, 10**10])
    ttl = 10**6 * (rng.random() < 0.05)
    return commands.acquire(*client.header(), rng.choice(NAMES), shared, permits, 0, wait, delay, False, b"", ttl)


def random_arrival(rng, client, harness):
    payload = random_command(rng, client, harness.member.machine)
    fields = msgpack.unpackb(payload)
    fault = rng.choice(["field", "session", "repeat", "truncated", "damaged"]) if rng.random() < 0.15 else ""
    if fault == "field":
        fields[rng.randrange(len(fields))] = rng.choice(ODD_VALUES)
    elif fault == "session":
        fields[1] = rng.choice(harness.clients).session
    payload = {"repeat": client.payload, "truncated": payload[:-1]}.get(fault, msgpack.packb(fields))
    route, frame = client.arrival(payload)
    if fault == "damaged":
        at = rng.randrange(len(frame))
        frame = frame[:at] + bytes([frame[at] ^ 1]) + frame[at + 1 :]
    return route, frame


def history(harness, seed):
    """Send random commands, and yield everything that can be observed after each loop iteration."""
    rng = random.Random(seed)
    member = harness.member
    first = harness.clients[0]
    observer = mock.Mock()
    member.requests.observe("observed by the member", observer)
    harness.receive([(first.route, encode(first.identity, "", Observe(1, "observed by a client")))])
    permissions = mock.Mock(denies=lambda payload: "no access" * (b"forbidden" in payload))
    member.service.permissions_of = lambda key, name: permissions
    for client in member.service.clients.values():
        client.permissions = permissions
    for _ in range(500):
        clients = rng.sample(harness.clients, rng.choice([1, 1, 1, 2, 3]))
        sent = harness.receive([random_arrival(rng, client, harness) for client in clients])
        counters = member.counters
        yield {
            "sent": sent,
            "hash": member.machine.state_hash,
            "log": (member.core.log.persisted, member.core.commit, member.core.handed, member.core.applied),
            "checksum of the log file": member.storage._log._previous,
            "observations": observer.call_count,
            "frames": (counters.frames_received, counters.frames_sent),
            "writes": (counters.entries_applied, counters.persists, counters.bytes_written, *counters.commit.buckets),
        }


def compare_paths(path, seed):
    short = Harness(path)
    general = Harness(path, has_shortcut=False)
    for actual, expected in zip(history(short, seed), history(general, seed), strict=True):
        assert actual == expected, "the paths differ"
    return short.progress


@pytest.mark.parametrize("seeds", [range(2), pytest.param(range(2, 60), marks=pytest.mark.slow)])
def test_generated_commands_have_the_same_results_on_both_paths(tmp_path, seeds):
    progress = sum((compare_paths(tmp_path, seed) for seed in seeds), Counter())
    assert all(progress[kind] > 20 * len(seeds) for kind in Progress), progress


_ACCEPT = partial(Edit, LockShortcut, "_accept")
_APPLY = partial(Edit, LockShortcut, "_apply")
MUTANTS = {
    "permissions": _ACCEPT("client.permissions.denies(payload)", "False"),
    "another session": _ACCEPT("command[SESSION] == session", "session"),
    "waiters": _APPLY("replies.OK and machine.locks.record(name) is None", "replies.OK"),
    "the member's observers": _APPLY("self._requests.is_observed(name)", "False"),
    "the clients' observers": _APPLY("self._service.subscriptions.is_observed(name)", "False"),
}


@pytest.mark.slow
@pytest.mark.parametrize("mutant", MUTANTS)
def test_the_comparison_finds_a_missing_check(tmp_path, mutant):
    with rewritten([MUTANTS[mutant]]), pytest.raises(AssertionError, match="the paths differ"):
        compare_paths(tmp_path, 0)


def test_the_rate_limit_applies(tmp_path, monkeypatch):
    monkeypatch.setattr(rate_limit, "BURST_FRAMES", 20)
    harness = Harness(tmp_path)
    client = harness.clients[0]
    answers = [harness.receive([client.arrival(client.acquire(f"x{n}"))], seconds=0) for n in range(40)]
    assert sum(map(bool, answers)) <= 20
    assert harness.progress[Progress.FINISHED] > 10


def test_the_quota_applies(tmp_path):
    harness = Harness(tmp_path)
    machine = harness.member.machine
    machine.limits = replace(machine.limits, lock_requests=5)
    client = harness.clients[0]
    for number in range(6):
        ((_, message),) = harness.receive([client.arrival(client.acquire(f"x{number}"))])
    assert message.replies == [(client.sequence, (replies.QUOTA, "lock_requests", 5))]
    assert harness.progress[Progress.APPLIED] == 1


@pytest.fixture
def busy(tmp_path):
    """A harness whose first client's next command takes the shortcut."""
    harness = Harness(tmp_path)
    for number in range(6):
        acquire(harness, f"x{number}")
    assert harness.progress[Progress.FINISHED]
    return harness


def acquire(harness, name):
    client = harness.clients[0]
    return harness.receive([client.arrival(client.acquire(name))])


def test_a_client_that_needs_syncs_ends_the_shortcut(busy):
    assert busy.member.storage._log.has_unsynced
    busy.member.syncs_locks = True
    assert acquire(busy, "y")
    assert not busy.member.storage._log.has_unsynced


def test_a_failed_write_grants_nothing_and_stops_the_member(busy):
    busy.disk.fail("write", 1)
    assert not acquire(busy, "y")
    assert not busy.member.machine.locks.holders("y")
    assert "the disk failed" in str(busy.member.failure)


def test_a_grant_takes_the_main_connection_if_the_inline_one_is_gone(busy):
    send = busy.member.reply
    busy.member.reply = lambda route, frame: not route.endswith(b"-inline") and send(route, frame)
    ((route, message),) = acquire(busy, "y")
    assert route == busy.clients[0].route
    assert dict(message.replies)[busy.clients[0].sequence][0] == replies.GRANTED


def test_the_next_full_iteration_publishes_private_commands(busy):
    with mock.patch.object(busy.member.service.subscriptions, "publish") as publish:
        acquire(busy, "y")
        assert not publish.called
        busy.receive([])
        assert publish.called
