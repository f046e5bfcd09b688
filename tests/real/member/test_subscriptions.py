"""Clients' watches are ordered, gapless across members, and bounded."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from coord._consensus.machine import commands
from coord._consensus.wire.client_messages import (
    PAGE_BYTES,
    WATCHES,
    WATCHES_MAX,
    Busy,
    HolderUpdate,
    Observe,
    Unwatch,
    WatchAck,
    WatchPosition,
    WatchRequest,
    WatchUpdate,
)
from support.node_group import Group
from support.raw_client import RawClient
from support.waiting import MAX_WAIT, until

Maker = Callable[..., RawClient]
BEGINNING: WatchPosition = (0, "", True)


class Watcher:
    """Implements the client's side of a watch, and records the updates."""

    def __init__(self, client: RawClient, number: int = 1, prefix: str = "k", *, loses: int = 0) -> None:
        self.client = client
        self.number = number
        self.prefix = prefix
        self.place: WatchPosition = BEGINNING
        #: The current keys. `changes` has the (key, revision) of each reported change, in order.
        self.keys: dict[str, Any] = {}
        self.changes: list[tuple[str, int]] = []
        self.resets = 0
        self._fresh: dict[str, Any] = {}
        self._read = 0
        #: If this is N, every Nth message is dropped.
        self._loses = loses
        self._count = 0
        self.quiet = False

    def begin(self, member: str) -> None:
        self.member = member
        self._read = len(self.client.received)
        self.client.send(member, WatchRequest(self.number, self.prefix, self.place))

    def follow(self) -> None:
        """Apply the updates that have arrived, and acknowledge them unless `quiet` is set."""
        self.client.poll(0.01)
        for where, message in self.client.received[self._read :]:
            if type(message) is WatchUpdate and message.number == self.number and where == self.member:
                self._count += 1
                if not (self._loses and self._count % self._loses == 0):
                    self._take(message)
                if not self.quiet:
                    self.client.send(self.member, WatchAck(self.number, self.place))
        self._read = len(self.client.received)

    def _take(self, message: WatchUpdate) -> None:
        anew = message.reset and not message.after[1]
        if not (message.after == self.place or (anew and message.upto[0] >= self.place[0])):
            return
        if message.reset:
            if anew:
                self._fresh = {}
                self.resets += 1
            self._fresh.update({row[0]: row[1:] for row in message.rows})
            if not message.upto[1]:
                self.keys, self._fresh = self._fresh, {}
        else:
            for key, value, revision, *rest in message.rows:
                assert revision >= self.place[0], "the revision decreased"
                self.changes.append((key, revision))
                if value is None:
                    del self.keys[key]
                else:
                    self.keys[key] = (value, revision, *rest)
        self.place = message.upto

    def catch_up(self, group: Group, member: str) -> None:
        """Wait until this watcher has the same records as the member."""

        def same() -> bool:
            self.follow()
            rows = group.nodes[member]._caller.running_loop().engine.machine.store.range(self.prefix)[1]
            return self.keys == {key: tuple(record[:6]) for key, record in rows}

        until(same, "the watcher to catch up with the member")


@pytest.fixture
def member(three: Group) -> str:
    return three.followers()[0].name


@pytest.fixture
def client(member: str, make_client: Maker) -> RawClient:
    return make_client().open(member)


def test_a_watch_sends_the_current_state_and_then_every_change(three: Group, client: RawClient, member: str) -> None:
    config = three.nodes[member].config
    config.put("k1", 1)
    config.put("other", 1)
    watcher = Watcher(client)
    watcher.begin(member)
    watcher.catch_up(three, member)
    assert (set(watcher.keys), watcher.changes, watcher.resets) == ({"k1"}, [], 1)
    first = config.put("k2", 2)
    config.put("other", 2)
    with config.transaction() as transaction:
        transaction.put("k3", 3)
        transaction.delete("k1")
    watcher.catch_up(three, member)
    assert set(watcher.keys) == {"k2", "k3"}
    assert [key for key, _ in watcher.changes] == ["k2", "k1", "k3"], "in order of revision, then of key"
    assert watcher.changes[0][1] == first < watcher.changes[1][1] == watcher.changes[2][1]
    assert watcher.resets == 1


def test_an_empty_prefix_with_nothing_in_it_is_answered(client: RawClient, member: str) -> None:
    client.send(member, WatchRequest(1, "", BEGINNING))
    told = client.next(WatchUpdate)
    assert (told.rows, told.reset, told.upto[1:]) == ([], True, ("", False))
    client.send(member, WatchRequest(2, "", told.upto))
    assert client.next(WatchUpdate) == WatchUpdate(2, told.upto, told.upto, [])


def test_a_watch_resumes_on_another_member_without_a_gap(three: Group, client: RawClient, member: str) -> None:
    """Each change is reported once, including those made while the client was not attached to any member."""
    other = next(name for name in three.nodes if name != member)
    config = three.nodes[other].config
    written = [("k", config.put("k", number)) for number in range(20)]
    assert three.nodes[member].config.get("k", linearizable=True) == 19
    watcher = Watcher(client)
    watcher.begin(member)
    watcher.catch_up(three, member)
    started = client.all(WatchUpdate)[0].upto[0]
    written += [("k", config.put("k", number)) for number in range(20)]
    three.stop(member)
    written += [("k", config.put("k", number)) for number in range(20)]
    client.hello(other)
    watcher.begin(other)
    watcher.catch_up(three, other)
    assert watcher.changes == [change for change in written if change[1] > started]
    assert watcher.resets == 1


def test_a_watch_that_resumes_after_compaction_gets_the_current_state(
    three: Group, client: RawClient, member: str
) -> None:
    node = three.nodes[member]
    node.config.put("k1", 1)
    node.config.put("k2", 2)
    watcher = Watcher(client)
    watcher.begin(member)
    watcher.catch_up(three, member)
    client.send(member, Unwatch(1))
    service = node._caller.running_loop().engine.service
    until(lambda: not any(each.watches for each in service.clients.values()), "the watch to be removed")
    node.config.delete("k1")
    node.config.put("k3", 3)
    machine = node._caller.running_loop().engine.machine
    node._caller.running_loop().call(lambda: machine.history.reset(machine.store.revision), MAX_WAIT)
    watcher.begin(member)
    watcher.catch_up(three, member)
    assert (set(watcher.keys), watcher.resets, watcher.changes) == ({"k2", "k3"}, 2, [])


def test_the_initial_state_comes_in_pages_of_one_revision(
    three: Group, client: RawClient, member: str, monkeypatch
) -> None:
    """Despite concurrent writes, the pages show one revision, and the changes follow."""
    # On a busy machine, the writes below delay an acknowledgement, and the member would send pages again.
    monkeypatch.setattr("coord._member.clients.subscriptions._RETRY_HEARTBEATS", 10**6)
    config = three.nodes[member].config
    for number in range(40):
        config.put(f"k{number:02}", bytes(PAGE_BYTES // 10))
    revision = config.revision
    watcher = Watcher(client)
    watcher.begin(member)
    rounds = 0
    while watcher.resets == 0 or watcher.place[2]:
        watcher.follow()
        config.put(f"k{rounds % 40:02}", rounds)
        if rounds % 3 == 0:
            config.delete(f"k{(rounds * 7) % 40:02}")
        rounds += 1
    assert watcher.resets == 1
    pages = [message for message in client.all(WatchUpdate) if message.reset]
    assert len(pages) > 4
    assert {page.upto[0] for page in pages} == {revision}
    assert max(row[2] for page in pages for row in page.rows) <= revision
    assert [row[0] for page in pages for row in page.rows] == [f"k{number:02}" for number in range(40)]
    watcher.catch_up(three, member)


def test_a_revision_that_is_too_large_for_a_message_comes_in_parts(three: Group, make_client: Maker) -> None:
    """A session with thousands of ephemeral keys ends, which deletes them all in one revision."""
    member = three.followers()[0].name
    owner, client = make_client("owner").open(member, ttl=5.0), make_client("client").open(member)
    operations = [commands.put_operation(f"k{number:04}", b"\x01", True) for number in range(2500)]
    for start in range(0, 2500, 100):
        owner.do(member, commands.transaction, (), operations[start : start + 100])
    watcher = Watcher(client)
    watcher.begin(member)
    watcher.catch_up(three, member)
    assert len(watcher.keys) == 2500
    owner.do(member, commands.close_session)
    watcher.catch_up(three, member)
    assert watcher.keys == {}
    assert len({revision for _, revision in watcher.changes}) == 1
    # A part may have been sent more than once.
    parts = list(dict.fromkeys(each.upto for each in client.all(WatchUpdate) if not each.reset and each.rows))
    assert [bool(place[1]) for place in parts] == [*([True] * (len(parts) - 1)), False]
    assert len(parts) > 2


def test_lost_updates_are_resent(three: Group, client: RawClient, member: str) -> None:
    config = three.nodes[member].config
    watcher = Watcher(client, loses=3)
    watcher.begin(member)
    written = []
    for number in range(40):
        written.append((f"k{number % 7}", config.put(f"k{number % 7}", number)))
        watcher.follow()
    watcher.catch_up(three, member)
    assert [change for change in written if change in watcher.changes] == watcher.changes
    told = [revision for _, revision in watcher.changes]
    assert told == sorted(set(told)), "a change was duplicated or reordered"
    assert len(told) + watcher.resets >= 40


def test_updates_to_a_stalled_client_are_bounded_and_end_in_a_reset(
    three: Group, client: RawClient, member: str
) -> None:
    node = three.nodes[member]
    watcher = Watcher(client)
    watcher.begin(member)
    watcher.catch_up(three, member)
    watcher.quiet = True
    told = len(client.all(WatchUpdate))
    for number in range(60):
        node.config.put(f"k{number % 5}", bytes(PAGE_BYTES // 3))
    client.poll_for(0.5)
    # The member resends the same changes on a timer, so a slow run receives more copies of them.
    values = {row[2]: row[1] for message in client.all(WatchUpdate)[told:] for row in message.rows}
    size = sum(map(len, values.values()))
    service = node._caller.running_loop().engine.service
    again = 4 * PAGE_BYTES + PAGE_BYTES
    assert 0 < size <= again, f"{size} bytes were sent to a client that has seen nothing"
    (served,) = service.clients.values()
    assert served.unacked_bytes <= again
    watcher.quiet = False
    watcher.place = (1, "", False)
    resets = watcher.resets
    machine = node._caller.running_loop().engine.machine
    node._caller.running_loop().call(lambda: machine.history.reset(machine.store.revision), MAX_WAIT)
    client.send(member, WatchAck(1, watcher.place))
    watcher.catch_up(three, member)
    # A slow machine may see several resets, because the member resends what the client has not acknowledged.
    assert watcher.resets > resets, "the watcher did not receive the current state"

    def all_seen() -> bool:
        watcher.follow()
        return served.unacked_bytes == 0

    until(all_seen, "all updates to be acknowledged")


def _has_update(client: RawClient, number: int) -> bool:
    return any(update.number == number for update in client.all(HolderUpdate))


def test_too_many_watches(three: Group, client: RawClient, member: str) -> None:
    for number in range(WATCHES_MAX + 2):
        client.send(member, Observe(number, f"election {number}"))
        if number % 32 == 31:
            # Wait for the responses. Otherwise the member would treat the requests as a flood, or drop unread
            # responses.
            client.until(partial(_has_update, client, number), "the answers so far")
    client.until(lambda: len(client.all(Busy)) == 2, "the member replies that it is busy")
    assert {(busy.what, busy.reason) for busy in client.all(Busy)} == {("watch", WATCHES)}
    client.send(member, Unwatch(3))
    client.send(member, Observe(5000, "one more"))
    # The other updates are resent repeatedly, because this client never acknowledges them.
    client.next(HolderUpdate, lambda update: update.number == 5000)
    service = three.nodes[member]._caller.running_loop().engine.service
    assert len(service.subscriptions) == WATCHES_MAX
    (served,) = service.clients.values()
    three.nodes[member]._caller.running_loop().call(lambda: service.forget(served), MAX_WAIT)
    assert (len(service.subscriptions), service.subscriptions._by_name) == (0, {})


def test_observing_an_election(three: Group, client: RawClient, member: str, make_client: Maker) -> None:
    candidate = make_client("candidate").open(member)
    client.send(member, Observe(7, "election:x"))
    first = client.next(HolderUpdate)
    assert (first.number, first.holder) == (7, None)
    client.send(member, WatchAck(7, (first.index, "", False)))
    _, token, _ = candidate.do(member, commands.acquire, "election:x", False, 1, 0, True, 0, False, b"here")
    update = client.next(HolderUpdate)
    assert update.holder is not None
    assert update.holder[:3] == (candidate.identity.name, token, b"here")
    # The member resends the update until it is acknowledged.
    assert client.next(HolderUpdate).holder[:3] == update.holder[:3]
    client.send(member, WatchAck(7, (client.all(HolderUpdate)[-1].index, "", False)))
    client.query(member, "status")  # its response follows all updates from before the acknowledgement
    told = len(client.all(HolderUpdate))
    client.poll_for(0.5)
    assert len(client.all(HolderUpdate)) == told, "an acknowledged update was resent"
    candidate.do(member, commands.release, "election:x", 1, token)
    assert client.next(HolderUpdate).holder is None
