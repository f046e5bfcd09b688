"""Overload and invalid input: a member refuses or drops it, counts it, and keeps serving."""

import math
import random
import resource
import socket
import struct
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import pytest
import zmq

from coord._consensus.machine import commands, replies
from coord._consensus.machine.limits import Limits
from coord._consensus.raft.batch import encode_entry
from coord._consensus.raft.messages import Append
from coord._consensus.wire import peer_codec
from coord._consensus.wire.client_codec import encode
from coord._consensus.wire.client_messages import (
    ATTACHED,
    BYTES,
    FORBIDDEN,
    FULL,
    HELLO,
    OVER,
    SUBMIT,
    Attach,
    Busy,
    QueryRequest,
    QueryResponse,
    Replies,
    Submit,
    Taken,
    WatchRequest,
)
from coord._consensus.wire.peer_messages import Keepalives
from coord._logs import logs
from coord._member.clients import rate_limit
from coord._member.clients.service import Service
from coord._platform.clock import clock
from coord.options import KIB, MIB
from support.node_group import QUICK, Group
from support.raw_client import RawClient
from support.transport_harness import READY_DEALER, handshake
from support.waiting import MAX_WAIT, until

Maker = Callable[..., RawClient]


@pytest.fixture
def member(three: Group) -> str:
    return three.followers()[0].name


def service_of(group: Group, name: str) -> Service:
    return group.nodes[name]._caller.running_loop().engine.service


def serves(group: Group, member: str, make_client: Maker) -> None:
    """Check that the member has a leader, writes, and accepts a new client."""
    group.leader()
    assert group.nodes[member].config.put("still", "here") > 0
    client = make_client("honest").open(member)
    assert client.do(member, commands.put, "honest", b"\x01")[0] == replies.OK


def set_options(group: Group, member: str, **changes: Any) -> None:
    service = service_of(group, member)
    loop = group.nodes[member]._caller.running_loop()
    loop.call(lambda: setattr(service, "_options", replace(service._options, **changes)), MAX_WAIT)


def test_only_the_first_rejected_client_is_logged(
    three: Group, make_client: Maker, member: str, caplog: pytest.LogCaptureFixture
) -> None:
    set_options(three, member, max_clients=1)
    assert [make_client(f"c{number}").hello(member).state for number in range(3)] == [ATTACHED, FULL, FULL]
    logs.flush(MAX_WAIT)
    assert caplog.text.count("max_clients reached") == 1


def test_max_clients(three: Group, make_client: Maker, member: str) -> None:
    set_options(three, member, max_clients=2)
    clients = [make_client(f"c{number}") for number in range(4)]
    assert [client.hello(member).state for client in clients] == [ATTACHED, ATTACHED, FULL, FULL]
    assert clients[0].hello(member).state == ATTACHED
    clients[2].send(member, Attach(clients[2].session, 0))
    assert clients[2].next(Busy).reason == HELLO
    assert len(service_of(three, member).clients) == 2
    other = next(name for name in three.nodes if name != member)
    assert clients[3].hello(other).state == ATTACHED


@pytest.fixture
def stuck(three: Group, make_client: Maker, member: str) -> RawClient:
    """A client with an open session on a member that has no leader, so its commands stay pending."""
    client = make_client().open(member)
    for name in three.nodes:
        if name != member:
            three.nodes[name].cut_off()
    until(lambda: three.nodes[member].status().leader is None, "the member to have no leader")
    return client


@pytest.mark.parametrize("three", [QUICK], indirect=True)
def test_the_pending_bytes_of_one_client_are_bounded(three: Group, member: str, stuck: RawClient) -> None:
    set_options(three, member, max_client_bytes=64 * KIB)
    sequences = [stuck.put("k", bytes(10 * KIB)) for _ in range(20)]
    stuck.start_over(member)
    taken = stuck.next(Taken, lambda taken: taken.stream == stuck.stream)
    assert (taken.expected, taken.accepting) == (6, False)
    stuck.send(member, Submit(stuck.stream, 6, [stuck.unanswered[number] for number in sequences[6:]]))
    assert stuck.next(Taken) == taken
    service = service_of(three, member)
    (client,) = service.clients.values()
    assert client.bytes <= 64 * KIB
    assert service._bytes == client.bytes
    assert service.shed["window"] == 2


def test_a_single_command_may_exceed_max_client_bytes(three: Group, member: str, make_client: Maker) -> None:
    set_options(three, member, max_client_bytes=KIB)
    client = make_client().open(member)
    for _ in range(3):
        assert client.do(member, commands.put, "k", bytes(40 * KIB))[0] == replies.OK
    (served,) = service_of(three, member).clients.values()
    assert (served.bytes, len(served.in_flight)) == (0, 0)


@pytest.mark.parametrize("three", [QUICK], indirect=True)
def test_the_pending_bytes_of_all_clients_are_bounded(
    three: Group, member: str, make_client: Maker, stuck: RawClient
) -> None:
    set_options(three, member, max_clients_bytes=64 * KIB)
    others = [make_client(f"other{number}") for number in range(3)]
    for other in others:
        other.hello(member)
        other.attach(member)
    for client in (stuck, *others):
        for _ in range(10):
            client.put("k", bytes(10 * KIB))
        client.start_over(member)
        client.until(lambda: client.all(Taken) or client.all(Busy), "an answer")  # noqa: B023
    assert service_of(three, member)._bytes <= 64 * KIB + 11 * KIB
    late = others[-1]
    busy = late.until(lambda: late.all(Busy), "the member replies that it is busy")[0]
    assert busy == Busy(SUBMIT, late.stream, BYTES)
    # Once there is room, all commands are applied.
    for node in three.nodes.values():
        node.reconnect()
    service = service_of(three, member)
    until(lambda: service._bytes == 0, "the outbox is empty")
    late.open(member)

    def again() -> bool:
        late.poll_for(0.1)
        if late.unanswered:
            late.start_over(member)
        return not late.unanswered

    late.until(again, "all requests have completed")


def test_commands_that_are_not_for_clients(three: Group, member: str, make_client: Maker) -> None:
    """A client cannot send the group's own commands, or act for another client or a member."""
    client, victim = make_client().open(member), make_client("victim").open(member)
    session = three.nodes[member].session_id
    evil = [
        commands.tick(),
        commands.expire_session(victim.session, 1),
        commands.set_limits(Limits(keys=0), 0),
        commands.set_epoch(1 << 20),
        commands.report_hash(member, 1, 2),
        commands.open_session(1234, "a", 1, 10**9, session, True),
        commands.open_session(1234, victim.identity.name, 1, 10**9, victim.session, True),
        commands.open_session(1234, client.identity.name, 1, 10**15),
        b"",
        b"\xc1",
        b"\x91",
        bytes(100),
        b"\x93\x20\x01",
    ]
    for number, payload in enumerate(evil):
        client.send(member, Submit(number, 0, [encode_entry(payload)]))
        assert client.next(Busy) == Busy(SUBMIT, number, FORBIDDEN), payload
    for number, entry in enumerate([b"", b"xyz", encode_entry(b"abc")[:-1], encode_entry(b"abc") + b"d"], 100):
        client.send(member, Submit(number, 0, [entry]))
        assert client.next(Busy) == Busy(SUBMIT, number, FORBIDDEN), entry
    assert service_of(three, member).shed[FORBIDDEN] == len(evil) + 4
    # A command in another client's session has no effect, and gets no reply.
    client.send(member, Submit(999, 0, [encode_entry(commands.close_session(victim.session, 1, 0))]))
    assert client.next(Taken).expected == 1
    assert victim.do(member, commands.put, "k", b"\x01")[0] == replies.OK
    assert three.nodes[member].session_id == session


def test_a_client_cannot_attach_to_the_session_of_another(three: Group, member: str, make_client: Maker) -> None:
    client, victim = make_client().open(member), make_client("victim").open(member)
    victim.do(member, commands.acquire, "lock")
    own, client.session = client.session, victim.session
    attached = client.attach(member)
    assert (attached.state, attached.locks, attached.replies) == (OVER, [], [])
    client.session = own
    assert victim.do(member, commands.put, "k", b"\x01")[0] == replies.OK
    assert not [message for message in client.all(Replies) if message.session == victim.session]


def test_another_clients_name_over_the_same_connection(three: Group, member: str, make_client: Maker) -> None:
    """A connection that changes its identity must send Hello again, and keeps nothing of its first identity."""
    client = make_client().open(member)
    client.send(member, WatchRequest(1, "", (0, "", True)))
    own, client.identity = client.identity, client.identity._replace(name="other~00000001", incarnation=5)
    client.send(member, QueryRequest(1, "status"))
    # The refusal is addressed to the new name.
    assert client.next(Busy).reason == HELLO
    client.hello(member)
    (served,) = service_of(three, member).clients.values()
    assert (served.name, served.session, served.watches) == ("other~00000001", 0, {})
    client.identity = own


def test_frames_that_are_damaged_forged_or_of_another_group(three: Group, member: str, make_client: Maker) -> None:
    client = make_client().open(member)
    counters = three.nodes[member]._caller.running_loop().engine.counters
    good = encode(client.identity, member, QueryRequest(1, "status"))
    rng = random.Random(3)
    for _ in range(30):
        frame = bytearray(good)
        frame[rng.randrange(13, len(frame))] ^= 1 << rng.randrange(8)
        client.send_frame(member, bytes(frame))
    until(lambda: counters.frames_dropped["checksum"] == 30, "each was counted")
    client.send_frame(member, encode(client.identity._replace(fingerprint=1), member, QueryRequest(1, "status")))
    client.send_frame(member, encode(client.identity, "nobody", QueryRequest(1, "status")))
    client.send_frame(member, encode(client.identity._replace(incarnation=0), member, QueryRequest(1, "status")))
    for reason in ("cluster", "recipient", "sender"):
        until(lambda: counters.frames_dropped[reason] == 1, reason)  # noqa: B023
    assert client.query(member, "status").value[0] == member, "a valid query failed after the bad frames"
    service = service_of(three, member)
    started_at = clock()
    while not service.shed["flood"]:
        client.send_frame(member, good[:-1])
    # Each bad frame costs many tokens. The bucket refills meanwhile, so a slow machine reads more of them.
    read = counters.frames_dropped["length"]
    tokens = rate_limit.BURST_FRAMES + (clock() - started_at + 1) * rate_limit.FRAMES_PER_SECOND
    assert read * rate_limit.BAD_FRAME < tokens
    while not client.all(QueryResponse):
        client.send(member, QueryRequest(7, "status"))
        client.poll(0.01)
    serves(three, member, make_client)


def test_a_client_cannot_send_member_messages(three: Group, member: str, make_client: Maker) -> None:
    """The client sends them over its own connection, with the correct group number."""
    client = make_client().open(member)
    replica = three.nodes[member]._caller.running_loop().engine
    term, leader = replica.core.term, replica.core.leader
    for message in (Append(term + 5, 0, 0, 99, 1, []), Keepalives(term, [(client.session, 1)])):
        client.send_frame(member, peer_codec.encode(client.identity, member, message))
    client.query(member, "status")
    assert (replica.core.term, replica.core.leader) == (term, leader)
    serves(three, member, make_client)


def test_a_flood_is_dropped_unread_and_counted(
    three: Group, member: str, make_client: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One client sends as fast as it can. The member keeps answering others, and does not start an election."""
    # The client exceeds this rate even on a busy machine.
    monkeypatch.setattr(rate_limit, "FRAMES_PER_SECOND", 100)
    client = make_client().open(member)
    node = three.nodes[member]
    service, term = service_of(three, member), node.status().term
    frame = encode(client.identity, member, QueryRequest(1, "get", ("k",), min_index=1 << 40))
    other = make_client("other").open(member)
    answered = 0
    while not service.shed["flood"]:
        for _ in range(2000):
            client.dialer.send(member, frame)
        client.poll()  # sends the frames that did not fit into the socket
        answered += other.query(member, "status").status == "ok"
    assert answered > 0
    assert node.status().term == term
    assert len(service.queries) == 1
    serves(three, member, make_client)


def _dial(path: str) -> socket.socket:
    connection = socket.socket(socket.AF_UNIX)
    connection.connect(path)
    handshake(connection, READY_DEALER)
    return connection


def _framed(frame: bytes) -> bytes:
    """Return `frame` as a ZMTP message with one part."""
    return (b"\x00" + bytes([len(frame)]) if len(frame) < 256 else b"\x02" + struct.pack(">Q", len(frame))) + frame


@pytest.fixture
def deaf(three: Group, member: str, make_client: Maker) -> Iterator[Callable[..., Any]]:
    """A function that sends messages over a connection from which nothing is ever read."""
    connection = _dial(three.peers[member].removeprefix("ipc://"))
    identity = make_client("deaf").identity
    known = make_client("knows").open(member).identity
    identity = identity._replace(fingerprint=known.fingerprint, group_number=known.group_number)
    hello = encode(identity._replace(fingerprint=0, group_number=0), "", make_client()._hello())

    def send(*messages: Any) -> None:
        frames = [hello, *(encode(identity, "", message) for message in messages)]
        connection.sendall(b"".join(map(_framed, frames)))

    yield send
    connection.close()


@pytest.mark.parametrize("three", [QUICK], indirect=True)
def test_a_client_that_does_not_read_makes_no_member_grow_or_stall(
    three: Group, member: str, make_client: Maker, deaf: Callable[..., Any]
) -> None:
    """The client keeps requesting large responses.

    The member drops responses once its queues are full, and drops the connection when its heartbeats get no reply.
    """
    honest = make_client("honest").open(member)
    for number in range(8):
        honest.do(member, commands.put, f"k{number}", bytes(60 * KIB))
    node = three.nodes[member]
    service = service_of(three, member)
    before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    number = 0
    # A fast machine sends all requests before the rate limit has admitted enough of them to fill the queues.
    while number < 4000 or not service.shed["unsent"]:
        assert number < 40_000, "everything was queued"
        deaf(*(QueryRequest(number + each, "range", ("k", "", 0, True)) for each in range(200)))
        number += 200
        assert honest.query(member, "status").status == "ok"
        assert node.config.put("x", number) > 0, "the member stalls"
        until(lambda: service.rate_limiter.due() == math.inf, "the rate limit to admit the requests")
    grown = (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before) * KIB
    # 4000 answers of 120 KiB would be half a gigabyte.
    assert grown < 300 * MIB, f"{grown >> 20} MiB for a client that reads nothing"
    until(
        lambda: all(client.name.partition("~")[0] != "deaf" for client in service.clients.values()),
        "the client to be dropped",
    )
    serves(three, member, make_client)


def test_large_frames_from_an_unknown_peer(three: Group, member: str, make_client: Maker) -> None:
    """A peer that never sent Hello sends 3 MiB frames.

    All are counted, and some are inspected before they are dropped.
    """
    counters, shed = three.nodes[member]._caller.running_loop().engine.counters, service_of(three, member).shed
    stranger = make_client()
    frame = encode(stranger.identity, "", QueryRequest(1, "get", ("k",)))
    large = frame + bytes(3 * MIB)
    with zmq.Context() as context, context.socket(zmq.DEALER) as dealer:
        dealer.setsockopt(zmq.LINGER, 0)
        dealer.connect(three.peers[member])
        for _ in range(30):
            dealer.send(large)
        until(lambda: counters.frames_dropped["length"] + shed["flood"] == 30, "each was counted")
    assert counters.frames_dropped["length"] > 0
    serves(three, member, make_client)
