"""`Dialer`, the transport of clients, and a member's replies over the connection on which a request arrived."""

import socket
import stat
import struct
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest
import zmq

from coord._platform.sockets import AF_UNIX
from coord.errors import ConfigurationError
from coord.transports.address import Target
from coord.transports.base import DOWN, GONE, UP, Arrival, Transport
from coord.transports.dialer import Dialer
from coord.transports.memory import MemoryNetwork, MemoryTransport
from coord.transports.router import FLOOD_AFTER, REPLIES_QUEUED
from coord.transports.zeromq import ZeroMQTransport
from support.transport_harness import READY_DEALER, Member, handshake, poll_for, until
from support.waiting import MAX_WAIT


class End(Member):
    """A `Member` that also records the route of each frame."""

    def __init__(self, transport: Transport) -> None:
        super().__init__(transport)
        self.arrived: list[Arrival] = []

    def iterate(self, timeout: float = 0.005, limit: int = 64) -> None:
        self.transport.poll(timeout)
        self.arrived += self.transport.receive(limit)
        self.events += [(event.kind, event.peer) for event in self.transport.events()]


Make = Callable[[Transport], End]


@pytest.fixture
def start() -> Iterator[Make]:
    made: list[Transport] = []

    def begin(transport: Transport) -> End:
        made.append(transport)
        transport.start()
        return End(transport)

    yield begin
    for transport in made:
        transport.close()


@pytest.fixture(params=["tcp", "ipc", "tcp direct", "ipc direct", "memory"])
def ends(request: pytest.FixtureRequest, start: Make, tmp_path: Path) -> tuple[End, End, End]:
    """Return a server and two clients that are connected to it."""
    if request.param == "memory":
        network = MemoryNetwork()
        server, *clients = (start(MemoryTransport(network, name)) for name in ("server", "one", "two"))
    else:
        bind = "tcp://127.0.0.1:0" if "tcp" in request.param else f"ipc://{tmp_path}/server"
        server, *clients = (
            start(ZeroMQTransport(bind, direct="direct" in request.param)),
            start(Dialer()),
            start(Dialer()),
        )
    for client in clients:
        client.transport.set_peers({"server": server.transport.address})
    until(lambda: all(client.kinds("server") == [UP] for client in clients), server, *clients)
    return server, clients[0], clients[1]


def test_a_reply_uses_the_connection_of_its_request(ends: tuple[End, End, End]) -> None:
    server, one, two = ends
    assert one.transport.send("server", b"from one")
    assert two.transport.send("server", b"from two")
    until(lambda: len(server.arrived) == 2, *ends)
    routes = {frame: route for route, frame in server.arrived}
    assert routes[b"from one"] != routes[b"from two"]
    for number in range(20):
        assert server.transport.reply(routes[b"from two"], b"two %d" % number)
        assert server.transport.reply(routes[b"from one"], b"one %d" % number)
    until(lambda: len(one.arrived) == len(two.arrived) == 20, *ends)
    assert one.arrived == [(b"server", b"one %d" % number) for number in range(20)]
    assert two.arrived == [(b"server", b"two %d" % number) for number in range(20)]
    # A client can also reply to the route of a frame that it has received.
    assert one.transport.reply(one.arrived[0][0], b"again")
    until(lambda: server.arrived[-1][1] == b"again", *ends)
    assert server.arrived[-1][0] == routes[b"from one"]


def threads_of_libzmq() -> int:
    names = [path.read_text() for path in Path("/proc/self/task").glob("*/comm")]
    return sum(name.startswith("ZMQbg") for name in names)


@pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="needs /proc")
def test_the_dialers_of_a_process_share_their_threads(start: Make) -> None:
    before = threads_of_libzmq()
    server = start(ZeroMQTransport("tcp://127.0.0.1:0"))

    def has(number: int) -> None:
        """Wait for `number` threads besides the server's two. A new thread gets its name only after a delay."""
        until(lambda: threads_of_libzmq() == before + 2 + number, server)

    def connect() -> End:
        end = start(Dialer())
        end.transport.set_peers({"server": server.transport.address})
        until(lambda: end.kinds("server") == [UP], server, end)
        return end

    first = connect()
    has(2)
    others = [connect() for _ in range(10)]
    has(2)
    for end in others:
        end.transport.close()
    has(2)
    first.transport.close()
    has(0)
    connect()
    has(2)


def test_a_reply_to_a_closed_connection_fails(ends: tuple[End, End, End]) -> None:
    server, one, two = ends
    one.transport.send("server", b"x")
    two.transport.send("server", b"y")
    until(lambda: len(server.arrived) == 2, *ends)
    routes = {frame: route for route, frame in server.arrived}
    one.transport.close()
    until(lambda: not server.transport.reply(routes[b"x"], b"?"), server, two)
    assert server.transport.reply(routes[b"y"], b"!")
    until(lambda: two.arrived == [(b"server", b"!")], server, two)


def test_unknown_routes(ends: tuple[End, End, End]) -> None:
    server, one, _ = ends
    for route in (b"", b"nobody", b"\x00", bytes(5), b"\xff" * 255, b"x" * 300, b"\x00\x01\x02\x03\x04"):
        assert not server.transport.reply(route, b"?"), route
    one.transport.send("server", b"x")
    until(lambda: len(server.arrived) == 1, *ends)
    assert server.transport.reply(server.arrived[0][0], b"after all")
    until(lambda: one.arrived == [(b"server", b"after all")], *ends)


def test_a_dialer_reports_a_server_that_dies_and_returns(start: Make, tmp_path: Path) -> None:
    address = f"ipc://{tmp_path}/server"
    server, client = start(ZeroMQTransport(address)), start(Dialer())
    client.transport.set_peers({"server": address})
    until(lambda: client.kinds("server") == [UP], server, client)
    server.transport.close()
    until(lambda: client.kinds("server") == [UP, DOWN, GONE], client)
    assert not client.transport.send("server", b"to nobody")
    again = start(ZeroMQTransport(address))
    until(lambda: client.kinds("server")[-1] == UP, again, client)
    assert client.transport.send("server", b"hello again")
    until(lambda: [frame for _, frame in again.arrived] == [b"hello again"], again, client)
    assert again.transport.reply(again.arrived[0][0], b"welcome")
    until(lambda: client.arrived == [(b"server", b"welcome")], again, client)


def test_a_dialer_reads_fairly_from_all_servers(start: Make) -> None:
    servers = {name: start(ZeroMQTransport("tcp://127.0.0.1:0")) for name in "abc"}
    client = start(Dialer())
    client.transport.set_peers({name: server.transport.address for name, server in servers.items()})
    everybody = [client, *servers.values()]
    until(lambda: all(client.kinds(name) == [UP] for name in servers), *everybody)
    for name in servers:
        client.transport.send(name, name.encode())
    until(lambda: all(server.arrived for server in servers.values()), *everybody)
    for server in servers.values():
        for number in range(200):
            assert server.transport.reply(server.arrived[0][0], b"%d" % number)
    poll_for(0.2, *servers.values())
    client.transport.poll(0.5)
    first = client.transport.receive(30)
    assert len(first) == 30
    assert {route for route, _ in first} == {b"a", b"b", b"c"}, "one server starves the others"
    client.arrived += first
    until(lambda: len(client.arrived) == 600, *everybody)
    for name in servers:
        assert [frame for route, frame in client.arrived if route == name.encode()] == [b"%d" % n for n in range(200)]
    client.transport.set_peers({"a": servers["a"].transport.address})
    removed = servers["b"]
    # Replies succeed until the server notices that the client has closed the connection.
    until(
        lambda: (b"b", b"late") in client.arrived or not removed.transport.reply(removed.arrived[0][0], b"late"),
        *everybody,
    )
    assert (b"b", b"late") not in client.arrived, "a frame arrived from a server that was removed"


def test_sending_does_not_lose_the_wake_up_for_a_reply(start: Make) -> None:
    """A reply that arrives just before the client sends again must still wake the client."""
    server, client = start(ZeroMQTransport("tcp://127.0.0.1:0")), start(Dialer())
    client.transport.set_peers({"server": server.transport.address})
    until(lambda: client.kinds("server") == [UP], server, client)
    for number in range(300):
        assert client.transport.send("server", b"question")
        until(lambda: len(server.arrived) == 2 * number + 1, server)  # noqa: B023
        assert server.transport.reply(server.arrived[-1][0], b"answer")
        assert client.transport.send("server", b"more")
        until(lambda: len(server.arrived) == 2 * number + 2, server)  # noqa: B023
        while len(client.arrived) <= number:
            before = len(client.arrived)
            client.iterate(timeout=MAX_WAIT)
            assert len(client.arrived) > before, "the poll did not deliver a reply that had arrived"


def test_multipart_and_oversize_frames_are_dropped(start: Make) -> None:
    server, client = (
        start(ZeroMQTransport("tcp://127.0.0.1:0", max_frame_bytes=1 << 20, direct=False)),
        start(Dialer(max_frame_bytes=999)),
    )
    client.transport.set_peers({"server": server.transport.address})
    until(lambda: client.kinds("server") == [UP], server, client)
    client.transport.send("server", b"x")
    until(lambda: len(server.arrived) == 1, server, client)
    route = server.arrived[0][0]
    router = server.transport._router._socket
    router.send_multipart([route, b"one", b"two", b"three"])
    assert server.transport.reply(route, b"whole")
    until(lambda: client.arrived == [(b"server", b"whole")], server, client)
    assert client.transport.dropped()["parts"] == 1
    assert not server.transport.reply(route, bytes((1 << 20) + 1))
    assert server.transport.dropped()["oversize"] == 1
    # The client disconnects from a server whose frame exceeds the client's limit.
    assert server.transport.reply(route, bytes(2000))
    until(lambda: DOWN in client.kinds("server"), server, client)


def _raw(address: str) -> socket.socket:
    host, port = address.removeprefix("tcp://").split(":")
    connection = socket.create_connection((host, int(port)))
    handshake(connection, READY_DEALER)
    return connection


@pytest.mark.parametrize(
    ("family", "ping_interval", "has_heartbeats"), [(AF_UNIX, 1, False), (AF_UNIX, 6, True), (socket.AF_INET, 1, True)]
)
def test_frequent_pings_replace_local_heartbeats(start: Make, family, ping_interval, has_heartbeats) -> None:
    dialer = start(Dialer(ping_interval=ping_interval)).transport
    with dialer._make_dealer("server", Target("", family, ""), b"") as dealer:
        assert bool(dealer.getsockopt(zmq.HEARTBEAT_IVL)) == has_heartbeats


def test_replies_to_a_client_that_does_not_read_are_bounded(start: Make) -> None:
    """`reply` never blocks, and queues at most `REPLIES_QUEUED` frames in addition to the kernel's buffers.

    After the heartbeat timeout, libzmq closes the connection and frees the queued frames.
    """
    server = start(ZeroMQTransport("tcp://127.0.0.1:0", heartbeat_interval=0.2, heartbeat_timeout=0.6))
    client = start(Dialer())
    client.transport.set_peers({"server": server.transport.address})
    until(lambda: client.kinds("server") == [UP], server, client)
    with _raw(server.transport.address) as deaf:
        deaf.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        deaf.sendall(b"\x00\x04deaf")
        client.transport.send("server", b"fine")
        until(lambda: len(server.arrived) == 2, server, client)
        routes = {frame: route for route, frame in server.arrived}
        frame = bytes(10_000)
        taken = 0
        while server.transport.reply(routes[b"deaf"], frame):
            taken += 1
            assert taken < REPLIES_QUEUED + 1500, "the queue of replies is unbounded"
        assert server.transport.dropped()["route_full"] == 1
        assert server.transport.reply(routes[b"fine"], b"for you")
        until(lambda: client.arrived == [(b"server", b"for you")], server, client)

        def ended() -> bool:
            server.transport.reply(routes[b"deaf"], b"x")
            return server.transport.dropped()["route_gone"] > 0

        until(ended, server, client)


def test_the_attach_address_serves_processes_of_this_host(start: Make, tmp_path: Path) -> None:
    path = tmp_path / "attach"
    server = start(ZeroMQTransport("tcp://127.0.0.1:0", attach=f"ipc://{path}"))
    assert server.transport.address.startswith("tcp://")
    assert server.transport.attach_address == f"ipc://{path}"
    assert stat.S_ISSOCK(path.stat().st_mode)
    near, far = start(Dialer()), start(Dialer())
    near.transport.set_peers({"server": f"ipc://{path}"})
    far.transport.set_peers({"server": server.transport.address})
    until(lambda: near.kinds("server") == far.kinds("server") == [UP], server, near, far)
    near.transport.send("server", b"near")
    far.transport.send("server", b"far")
    until(lambda: len(server.arrived) == 2, server, near, far)
    for route, frame in server.arrived:
        assert server.transport.reply(route, b"to " + frame)
    until(lambda: bool(near.arrived and far.arrived), server, near, far)
    assert (near.arrived, far.arrived) == ([(b"server", b"to near")], [(b"server", b"to far")])
    with pytest.raises(ConfigurationError, match="attach: another process listens"):
        ZeroMQTransport("tcp://127.0.0.1:0", attach=f"ipc://{path}").start()
    server.transport.close()
    assert list(tmp_path.iterdir()) == [], "the transport left files behind"


def test_an_attach_address_works_without_a_bind_address(start: Make, tmp_path: Path) -> None:
    server, client = start(ZeroMQTransport(None, attach=f"ipc://{tmp_path}/a")), start(Dialer())
    assert server.transport.address == ""
    client.transport.set_peers({"server": f"ipc://{tmp_path}/a"})
    until(lambda: client.kinds("server") == [UP], server, client)


@pytest.mark.parametrize("attach", ["tcp://127.0.0.1:7400", "ipc://", "nonsense"])
def test_the_attach_address_must_be_an_ipc_path(attach: str) -> None:
    with pytest.raises(ConfigurationError, match="attach: "):
        ZeroMQTransport("tcp://127.0.0.1:0", attach=attach)


def test_an_occupied_attach_address_is_reported(start: Make, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("not a socket")
    with pytest.raises(ConfigurationError, match=r"attach: .* is not a socket"):
        ZeroMQTransport("tcp://127.0.0.1:0", attach=f"ipc://{tmp_path}/file").start()
    first = start(ZeroMQTransport(f"ipc://{tmp_path}/same"))
    with pytest.raises(ConfigurationError, match="attach: another process listens"):
        ZeroMQTransport("tcp://127.0.0.1:0", attach=f"ipc://{tmp_path}/same").start()
    assert first.transport.address


def test_a_flood_of_small_frames_does_not_starve_other_clients(start: Make) -> None:
    """One connection sends as fast as the kernel allows. The frames of another connection still arrive."""
    server, client = start(ZeroMQTransport("tcp://127.0.0.1:0")), start(Dialer())
    client.transport.set_peers({"server": server.transport.address})
    until(lambda: client.kinds("server") == [UP], server, client)
    flood = b"".join(b"\x00\x08" + struct.pack("<Q", number) for number in range(20_000))
    with _raw(server.transport.address) as connection:
        connection.setblocking(False)
        for number in range(50):
            with suppress(BlockingIOError):
                connection.send(flood)
            client.transport.send("server", b"honest %d" % number)
            poll_for(0.005, server, client)
        until(lambda: sum(frame.startswith(b"honest") for _, frame in server.arrived) == 50, server, client)


def test_a_flood_of_large_frames_is_dropped(start: Make) -> None:
    """Buffering the flood would take gigabytes of memory. While it is dropped, another client loses no frame."""
    server = start(ZeroMQTransport("tcp://127.0.0.1:0"))
    client = start(Dialer())
    client.transport.set_peers({"server": server.transport.address})
    until(lambda: client.kinds("server") == [UP], server, client)
    frame = b"\x02" + struct.pack(">Q", 50_000) + bytes(50_000)
    with _raw(server.transport.address) as connection:
        ended = threading.Event()

        def flood() -> None:
            while not ended.is_set():
                connection.sendall(20 * frame)

        thread = threading.Thread(target=flood)
        thread.start()
        honest = 0
        try:
            deadline = time.monotonic() + MAX_WAIT
            while server.transport.dropped()["flood"] < 1000:
                assert time.monotonic() < deadline, "the flood is not dropped"
                honest += client.transport.send("server", b"honest")
                client.transport.poll(0.0)
                # A receiver that never pauses can keep up with a sender that gets little CPU time.
                time.sleep(FLOOD_AFTER)
                server.iterate(limit=80)
                server.arrived = [arrival for arrival in server.arrived if len(arrival[1]) < 100]
        finally:
            ended.set()
            # Keep reading, so that the thread can finish its current `sendall`.
            until(lambda: server.iterate() or not thread.is_alive())
        until(lambda: sum(frame == b"honest" for _, frame in server.arrived) == honest, server, client)
    until(lambda: not server.transport.receive(80), client)
