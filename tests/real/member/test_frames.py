"""Invalid traffic on a member's port is counted and dropped, and has no other effect."""

import socket
import struct
from collections.abc import Iterator

import pytest
import zmq

import coord
from coord._consensus.raft.batch import COMMANDS, encode_entry, make_batch
from coord._consensus.raft.messages import Append, Heartbeat, Propose, VoteRequest
from coord._consensus.wire import frame as frames
from coord._consensus.wire import peer_codec
from coord._consensus.wire.version import NEWEST
from coord.transports.address import parse_peer
from support.node_fixtures import Nodes
from support.node_group import campaign_now
from support.waiting import MAX_WAIT, until

GREETING = b"\xff" + bytes(8) + b"\x7f" + b"\x03\x00" + b"NULL".ljust(20, b"\0") + bytes(32)


@pytest.fixture
def leader(nodes: Nodes) -> coord.Node:
    """The leader of a group of three that has written something."""
    members = [nodes.make(name).start() for name in "abc"]
    campaign_now(members[0])
    members[0].config.put("k", 1, timeout=MAX_WAIT)
    leaders: list[coord.Node] = until(lambda: [node for node in members if node.status().role == "leader"], "a leader")
    return leaders[0]


@pytest.fixture
def unknown_peer(leader: coord.Node) -> Iterator[zmq.Socket[bytes]]:
    """A plain ZeroMQ connection to the leader, which is not from a member or a client."""
    with zmq.Context() as context, context.socket(zmq.DEALER) as dealer:
        dealer.setsockopt(zmq.LINGER, 0)
        dealer.connect(leader._caller.running_loop().transport.address)
        yield dealer


def undisturbed(leader: coord.Node, term: int) -> None:
    """Assert that the leader still serves in the same term, and that its data is unchanged."""
    assert leader.config.put("after", "all", timeout=MAX_WAIT) > 0
    status = leader.status()
    assert (status.role, status.term) == ("leader", term)
    assert leader.config.snapshot() == {"k": 1, "after": "all"}


def dropped(leader: coord.Node, reason: str) -> int:
    return leader._caller.running_loop().engine.counters.frames_dropped[reason]


def dial(leader: coord.Node) -> socket.socket:
    address = parse_peer(leader._caller.running_loop().transport.address)
    return socket.create_connection((address.host, address.port), timeout=MAX_WAIT)


def closed_by_peer(connection: socket.socket) -> bool:
    """Read until the peer closes the connection."""
    try:
        while connection.recv(4096):
            pass
    except ConnectionResetError:
        pass
    return True


@pytest.mark.parametrize(
    "data",
    [
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(500),
        bytes(range(256)) * 256,
        GREETING[:9] + b"\x01" + bytes(54),
    ],
    ids=["tls", "bytes", "bad greeting"],
)
def test_a_connection_with_another_protocol_is_closed(leader: coord.Node, data: bytes) -> None:
    term = leader.status().term
    with dial(leader) as connection:
        connection.sendall(data)
        assert closed_by_peer(connection)
    undisturbed(leader, term)


def test_an_http_request(leader: coord.Node) -> None:
    """libzmq mistakes the request for its oldest protocol, and keeps the connection open. Further data is dropped."""
    term = leader.status().term
    with dial(leader) as connection:
        connection.sendall(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n" * 50)
        undisturbed(leader, term)


def test_an_oversized_frame_closes_its_connection(leader: coord.Node) -> None:
    """After a valid greeting, a frame header claims 1 GiB.

    The member closes the connection instead of buffering it.
    """
    term = leader.status().term
    ready = b"\x05READY" + b"\x0bSocket-Type" + struct.pack(">I", 6) + b"DEALER"
    with dial(leader) as connection:
        connection.sendall(GREETING + b"\x04" + bytes([len(ready)]) + ready)
        connection.sendall(b"\x02" + struct.pack(">Q", 1 << 30) + bytes(4096))
        assert closed_by_peer(connection)
    undisturbed(leader, term)


def test_idle_connections_are_closed(leader: coord.Node) -> None:
    """Until they are closed, they do not disturb the group."""
    term = leader.status().term
    connections = [dial(leader) for _ in range(50)]
    try:
        undisturbed(leader, term)
        assert all(closed_by_peer(connection) for connection in connections)
    finally:
        for connection in connections:
            connection.close()


def forged(leader: coord.Node, **changes: object) -> frames.Identity:
    """Return the identity of a member of the leader's group, with `changes` applied."""
    other = next(name for name in "abc" if name != leader.name)
    identity = leader._caller.running_loop().engine.identity._replace(name=other, incarnation=4711)
    return identity._replace(**changes)


def test_a_message_of_another_group(leader: coord.Node, unknown_peer: zmq.Socket[bytes]) -> None:
    term = leader.status().term
    for changes in ({"fingerprint": 1}, {"group_number": 1}, {"slot": 1}):
        sender = forged(leader, **changes)
        for message in (VoteRequest(99, 9999, 99, False, True, 0), Heartbeat(99, 5, 1)):
            unknown_peer.send(peer_codec.encode(sender, leader.name, message))
    until(lambda: dropped(leader, "cluster") == 6, "all were counted")
    undisturbed(leader, term)


@pytest.mark.parametrize("reason", ["version", "magic", "checksum", "length", "recipient", "sender"])
def test_a_damaged_or_misaddressed_message_is_dropped(
    leader: coord.Node, unknown_peer: zmq.Socket[bytes], reason: str
) -> None:
    term = leader.status().term
    message = VoteRequest(99, 9999, 99, False, True, 0)
    frame = bytearray(peer_codec.encode(forged(leader), leader.name, message))
    if reason == "version":
        frame[len(frames.MAGIC)] = NEWEST + 1
    elif reason == "magic":
        frame[0] ^= 0xFF
    elif reason == "checksum":
        frame[-1] ^= 1
    elif reason == "length":
        del frame[-3:]
    elif reason == "recipient":
        frame = bytearray(peer_codec.encode(forged(leader), "nobody", message))
    else:
        frame = bytearray(peer_codec.encode(forged(leader, incarnation=0), leader.name, message))
    for _ in range(10):
        unknown_peer.send(bytes(frame))
    until(lambda: dropped(leader, reason) == 10, "all were counted")
    undisturbed(leader, term)


def test_multipart_messages_and_empty_frames_are_dropped(leader: coord.Node, unknown_peer: zmq.Socket[bytes]) -> None:
    term = leader.status().term
    for _ in range(20):
        unknown_peer.send_multipart([b"part"] * 1000)
        unknown_peer.send(b"")
    transport = leader._caller.running_loop().transport
    until(lambda: transport.dropped()["parts"] == 20 and dropped(leader, "length") == 20, "all were counted")
    undisturbed(leader, term)


def test_frames_from_another_incarnation_are_ignored(leader: coord.Node, unknown_peer: zmq.Socket[bytes]) -> None:
    """The frames are well-formed, and carry the name of a member."""
    term = leader.status().term
    sender = forged(leader)
    evil = make_batch(COMMANDS, 99, 1, 0, [encode_entry(b"evil")], 1)
    for message in (
        VoteRequest(99, 9999, 99, False, True, 0),
        Heartbeat(99, 9999, 1),
        Append(99, 0, 0, 1, 1, [evil]),
        Propose(term, 1, 0, [encode_entry(b"evil")]),
    ):
        unknown_peer.send(peer_codec.encode(sender, leader.name, message))
    replica = leader._caller.running_loop().engine
    before = replica.counters.frames_received
    until(lambda: replica.counters.frames_received >= before + 4, "all have arrived")
    undisturbed(leader, term)
