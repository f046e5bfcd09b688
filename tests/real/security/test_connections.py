"""Authentication and encryption, with real members and sockets."""

import select
import socket
import socketserver
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
import zmq

import coord
from coord._backends.control.errors import FAILED, exit_code
from coord._consensus.raft.messages import TimeoutNow
from coord._consensus.security.keys import generate
from coord._consensus.wire.peer_codec import encode
from coord.transports.dialer import Dialer
from real.security.secure_group import SecureGroup
from support.node_group import STEADY
from support.ports import free_port
from support.tcp_proxy import TcpProxy
from support.waiting import until

pytestmark = pytest.mark.quick

Connect = Callable[..., coord.Client]
CANARY = b"canary-in-plain-text"


def test_a_group_with_a_key_for_each_member_works(locked: SecureGroup, connect: Connect) -> None:
    for name, node in locked.nodes.items():
        node.config[name] = name
    client = connect(list(locked.peers.values()), group="locked", name="worker-1", keys=locked.keys("worker"))
    assert [client.config.get(name, linearizable=True) for name in "abc"] == ["a", "b", "c"]
    with client.lock("only-one") as hold:
        assert hold.held()


def test_members_and_clients_may_share_one_key(directory: Path, connect: Connect) -> None:
    generate(str(directory / "group.key"))
    keys = coord.Keys.load(directory / "group.key")
    ports = [free_port(), free_port()]
    peers = {name: f"tcp://127.0.0.1:{port}" for name, port in zip("ab", ports, strict=True)}
    nodes = [
        coord.Node(name, bind=peers[name], peers=peers, data_dir=None, keys=keys, options=STEADY, registry=None).start()
        for name in peers
    ]
    try:
        nodes[0].config["k"] = 1
        client = connect(list(peers.values()), keys=coord.Keys(keys.secret.hex()))
        assert client.config.get("k", linearizable=True) == 1
    finally:
        for node in nodes:
            node.stop()


@pytest.mark.parametrize("who", ["no key", "an unknown key"])
def test_an_unknown_client_is_rejected_immediately(
    locked: SecureGroup, connect: Connect, who: str, directory: Path
) -> None:
    generate(str(directory / "stranger.key"))
    keys = {"no key": None, "an unknown key": coord.Keys.load(directory / "stranger.key", locked.allowed)}
    why = {"no key": "only one end of the connection has keys", "an unknown key": "it does not know this process's key"}
    with pytest.raises(coord.AuthenticationError, match=f"do not trust each other's keys.*{why[who]}"):
        connect(list(locked.peers.values()), group="locked", keys=keys[who], timeout=60)
    locked.nodes["a"].config["after"] = True
    if who == "an unknown key":
        assert sum(locked.dropped(name, "unknown_key") for name in "abc") >= 1


def test_a_wrong_key_for_the_members_is_named_as_a_possible_cause(locked: SecureGroup, connect: Connect) -> None:
    """The members close the connection without a reply, as a faulty network would, so the client keeps trying."""
    wrong = dict.fromkeys("abc", coord.Keys("17" * 32).public.hex())
    keys = coord.Keys(locked.keys("worker").secret.hex(), members=wrong)
    timeouts = iter((0.5, 2, 8, 60))
    while True:
        with pytest.raises(coord.Unavailable) as raised:
            connect(list(locked.peers.values()), group="locked", keys=keys, timeout=next(timeouts))
        if "this process has the wrong key for that member" in str(raised.value):
            break
    assert isinstance(raised.value, coord.AuthenticationError), "programs for 0.1.0 give up on this error"
    assert exit_code(raised.value) == FAILED
    locked.nodes["a"].config["after"] = True


class Interrupts(socketserver.BaseRequestHandler):
    """Relays to `server.target`, but closes the first `server.cuts` connections at the CURVE HELLO."""

    def handle(self) -> None:
        with suppress(OSError), socket.create_connection(self.server.target) as far:
            other = {self.request: far, far: self.request}
            while True:
                source = select.select(list(other), [], [])[0][0]
                data = source.recv(65536)
                if not data:
                    return
                if b"HELLO" in data and self.server.cuts:
                    self.server.cuts -= 1
                    return
                other[source].sendall(data)


def test_interrupted_handshakes_are_not_an_authentication_failure() -> None:
    keys, port = coord.Keys("17" * 32), free_port()
    with (
        coord.Node("a", bind=f"tcp://127.0.0.1:{port}", keys=keys, registry=None),
        socketserver.ThreadingTCPServer(("127.0.0.1", 0), Interrupts) as relay,
    ):
        relay.target, relay.cuts, relay.daemon_threads = ("127.0.0.1", port), 5, True
        threading.Thread(target=relay.serve_forever, args=(0.01,)).start()
        try:
            coord.connect(f"tcp://127.0.0.1:{relay.server_address[1]}", keys=keys, timeout=60).stop()
        finally:
            relay.shutdown()
        assert relay.cuts == 0


class StallsHandshakes(TcpProxy):
    stalled = 0

    def _forward(self, piece, upward, request):
        self.stalled += b"HELLO" in piece
        return b"" if b"HELLO" in piece else piece


def test_handshakes_that_time_out_do_not_suggest_a_wrong_key(monkeypatch) -> None:
    monkeypatch.setattr("coord.transports.zeromq.HANDSHAKE_TIMEOUT_MS", 300)
    keys = coord.Keys("17" * 32)
    port = free_port()
    with (
        coord.Node("a", bind=f"tcp://127.0.0.1:{port}", keys=keys, registry=None),
        closing(StallsHandshakes(port)) as proxy,
        closing(Dialer(keys=keys)) as dialer,
    ):
        # A delayed thread may read a handshake's start and end together.
        monkeypatch.setattr("coord.transports.link._PROMPT_SECONDS", -1.0)
        dialer.start()
        dialer.set_peers({"a": f"tcp://127.0.0.1:{proxy.port}"})
        until(lambda: dialer.poll(0.05) or proxy.stalled >= 4)
        assert dialer.events() == []


class HangsUpFirst(socketserver.BaseRequestHandler):
    """Acts like libzmq on a busy machine: if the peer's mechanism differs, it closes before it has sent its own."""

    def handle(self) -> None:
        with suppress(OSError):
            self.request.sendall(b"\xff" + bytes(7) + b"\x01\x7f\x03")
            self.request.recv(11, socket.MSG_WAITALL)
            if not select.select([self.request], [], [], 0.2)[0]:
                self.request.sendall(b"\x01" + self.server.mechanism.ljust(52, b"\0"))


@pytest.mark.parametrize("mechanism", [b"CURVE", b"NULL"])
def test_keys_at_only_one_end_are_reported_if_the_server_closes_first(
    directory: Path, connect: Connect, mechanism: bytes
) -> None:
    generate(str(directory / "key"))
    keys = None if mechanism == b"CURVE" else coord.Keys.load(directory / "key")
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), HangsUpFirst) as server:
        server.mechanism = mechanism
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            with pytest.raises(coord.AuthenticationError, match="only one end of the connection has keys"):
                connect(f"tcp://127.0.0.1:{server.server_address[1]}", keys=keys, timeout=30)
        finally:
            server.shutdown()


def test_a_key_cannot_be_used_under_another_name(locked: SecureGroup) -> None:
    """A connection with a worker's key claims to be member b, and asks a to take over the leadership."""
    keys, victim = locked.keys("worker"), locked.nodes["a"]
    assert victim._caller.loop is not None
    replica = victim._caller.loop.engine
    until(lambda: replica.core.leader, "a leader")
    forged = encode(replica.identity._replace(name="b"), "a", TimeoutNow(replica.core.term + 1000, 0), version=1)
    context = zmq.Context()
    try:
        dealer = context.socket(zmq.DEALER)
        dealer.setsockopt(zmq.LINGER, 0)
        dealer.setsockopt(zmq.CURVE_SERVERKEY, locked.keys("a").public)
        dealer.setsockopt(zmq.CURVE_PUBLICKEY, keys.public)
        dealer.setsockopt(zmq.CURVE_SECRETKEY, keys.secret)
        dealer.connect(locked.peers["a"])
        dealer.send(forged)
        locked.wait_dropped("a", "forged")
    finally:
        context.destroy(linger=0)
    assert victim.status().term < 1000


def test_a_connection_does_not_inherit_the_key_of_an_earlier_one_with_its_routing_id(locked: SecureGroup) -> None:
    loop = locked.nodes["a"]._caller.running_loop()
    until(lambda: loop.engine.core.leader, "a leader")
    from_b = encode(loop.engine.identity._replace(name="b"), "a", TimeoutNow(0, 0), version=1)

    def send(key: str, done: Callable[[], object]) -> object:
        with zmq.Context() as context, context.socket(zmq.DEALER) as dealer:
            dealer.setsockopt(zmq.LINGER, 0)
            dealer.setsockopt(zmq.ROUTING_ID, b"reused")
            dealer.setsockopt(zmq.CURVE_SERVERKEY, locked.keys("a").public)
            dealer.setsockopt(zmq.CURVE_PUBLICKEY, locked.keys(key).public)
            dealer.setsockopt(zmq.CURVE_SECRETKEY, locked.keys(key).secret)
            dealer.connect(locked.peers["a"])
            dealer.send(from_b)
            dealer.poll(500)
            return done()

    # libzmq ignores a connection while an earlier one still has its id, so each attempt connects again.
    until(lambda: send("b", lambda: b"reused" in loop.transport._incoming.active), "a receives the frame with b's key")
    assert not locked.dropped("a", "forged")
    until(lambda: send("worker", lambda: locked.dropped("a", "forged")), "a drops it with a worker's key")


def test_a_member_changes_its_key_while_the_others_run(locked: SecureGroup) -> None:
    locked.nodes["a"].config["k"] = 1
    locked.lines.append(f"member b {locked.make_key('b-new')}")
    locked.write_list()
    locked.nodes["b"].stop()
    # The list has b's old key first, so the other members must find out that b now uses the new one.
    renewed = locked.start("b", key="b-new")
    assert renewed.config.get("k", linearizable=True) == 1
    locked.nodes["a" if renewed.cluster.leader() != "a" else "c"].stop()
    renewed.config["k"] = 2  # b is needed for a majority, so its connections work


def test_a_revoked_key_stops_working_on_open_connections(locked: SecureGroup, connect: Connect) -> None:
    client = connect(list(locked.peers.values()), group="locked", name="worker-1", keys=locked.keys("worker"))
    client.config["k"] = 1
    locked.lines = [line for line in locked.lines if not line.startswith("client")]
    locked.write_list()
    # The client's connection stays open, but its frames are dropped. A new connection is refused too.
    until(lambda: any(locked.dropped(name, "forged") for name in "abc"), "the client's frames to be dropped")
    locked.nodes["a"].config["k"] = 2
    with pytest.raises(coord.CoordError):
        client.config.put("k", 3, timeout=1)
    assert locked.nodes["a"].config.get("k", linearizable=True) == 2


def test_a_member_reports_a_wrong_key_as_the_cause_of_having_no_leader(locked: SecureGroup) -> None:
    """The key that member a uses differs from the one that b has in its list."""
    for name in "abc":
        locked.nodes[name].stop()
    locked.lines[0] = f"member a {locked.make_key('a-new')}"
    locked.write_list()
    locked.start("a", key="a-new")
    locked.lines[0] = f"member a {locked.make_key('a-newer')}"
    locked.lines[2] = f"member c {locked.make_key('c-new')}"
    locked.write_list()
    node = locked.start("b")
    locked.start("c", key="c-new").stop()
    until(
        lambda: node._caller.loop is not None and node._caller.loop.engine.peer_monitor.denied,
        "b to detect that a has another key",
    )
    with pytest.raises(coord.Unavailable, match="this process has the wrong key for that member"):
        node.config.put("k", 1, timeout=0.5)


def test_processes_of_a_host_share_a_member_with_keys(locked: SecureGroup) -> None:
    """The processes attach through their private data directory, which needs no key."""
    locked.nodes["c"].stop()
    arguments: dict[str, Any] = {
        "data_dir": locked.directory / "c",
        "bind": locked.peers["c"],
        "peers": locked.peers,
        "group": "locked",
        "keys": locked.keys("c"),
        "options": STEADY,
        "registry": None,
    }
    with coord.open("c", **arguments) as first, coord.open("c", **arguments) as second:
        second.config["from"] = "second"
        assert first.config.get("from", linearizable=True) == "second"


@contextmanager
def eavesdropper(address: str) -> Iterator[tuple[str, bytearray]]:
    """Yield the address of a proxy to `address`, and the bytes that pass through it."""
    captured = bytearray()

    class Recorder(TcpProxy):
        def _forward(self, piece: bytes, upward: bool, request: bytearray) -> bytes:
            captured.extend(piece)
            return piece

    with closing(Recorder(int(address.rpartition(":")[2]))) as proxy:
        yield f"tcp://127.0.0.1:{proxy.port}", captured


@pytest.mark.parametrize("with_keys", [True, False])
def test_traffic_is_encrypted_only_with_keys(directory: Path, connect: Connect, with_keys: bool) -> None:
    generate(str(directory / "group.key"))
    keys = coord.Keys.load(directory / "group.key") if with_keys else None
    address = f"tcp://127.0.0.1:{free_port()}"
    with (
        coord.Node("a", bind=address, peers={"a": address}, data_dir=None, keys=keys, options=STEADY, registry=None),
        eavesdropper(address) as (tapped, captured),
    ):
        client = connect([tapped], keys=keys)
        client.config["secret"] = CANARY
        assert client.config["secret"] == CANARY
        client.stop()
        assert len(captured) > 1000
        assert (CANARY in captured) is not with_keys
