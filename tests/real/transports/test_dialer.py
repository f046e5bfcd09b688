"""A client's end, and the replies to it: over the connection it came by, for as long as that stands."""

from __future__ import annotations

import socket
import stat
import struct
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from coord.errors import ConfigurationError
from coord.transports.base import DOWN, GONE, UP, Arrival, Transport
from coord.transports.dialer import Dialer
from coord.transports.memory import MemoryNetwork, MemoryTransport
from coord.transports.router import REPLIES_QUEUED
from coord.transports.zeromq import ZeroMQTransport
from support.transport_harness import READY_DEALER, Member, shake_hands, turns_for, until
from support.waiting import MAX_WAIT


class End(Member):
    """Keeps routes as well."""

    def __init__(self, transport: Transport) -> None:
        super().__init__(transport)
        self.arrived: list[Arrival] = []

    def turn(self, timeout: float = 0.005, limit: int = 64) -> None:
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
    """A home and two clients connected to it."""
    if request.param == "memory":
        network = MemoryNetwork()
        home, *clients = (start(MemoryTransport(network, name)) for name in ("home", "one", "two"))
    else:
        bind = "tcp://127.0.0.1:0" if "tcp" in request.param else f"ipc://{tmp_path}/home"
        home, *clients = (
            start(ZeroMQTransport(bind, direct="direct" in request.param)),
            start(Dialer()),
            start(Dialer()),
        )
    for client in clients:
        client.transport.set_peers({"home": home.transport.address})
    until(lambda: all(client.kinds("home") == [UP] for client in clients), home, *clients)
    return home, clients[0], clients[1]


def test_a_reply_goes_back_the_way_the_question_came(ends: tuple[End, End, End]) -> None:
    home, one, two = ends
    assert one.transport.send("home", b"from one")
    assert two.transport.send("home", b"from two")
    until(lambda: len(home.arrived) == 2, *ends)
    routes = {frame: route for route, frame in home.arrived}
    assert routes[b"from one"] != routes[b"from two"]
    for number in range(20):
        assert home.transport.reply(routes[b"from two"], b"two %d" % number)
        assert home.transport.reply(routes[b"from one"], b"one %d" % number)
    until(lambda: len(one.arrived) == len(two.arrived) == 20, *ends)
    assert one.arrived == [(b"home", b"one %d" % number) for number in range(20)]
    assert two.arrived == [(b"home", b"two %d" % number) for number in range(20)]
    # What came back can be answered by its route, too.
    assert one.transport.reply(one.arrived[0][0], b"again")
    until(lambda: home.arrived[-1][1] == b"again", *ends)
    assert home.arrived[-1][0] == routes[b"from one"]


def threads_of_libzmq() -> int:
    names = [path.read_text() for path in Path("/proc/self/task").glob("*/comm")]
    return sum(name.startswith("ZMQbg") for name in names)


@pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="needs /proc")
def test_all_of_a_process_share_the_threads(start: Make) -> None:
    before = threads_of_libzmq()
    home = start(ZeroMQTransport("tcp://127.0.0.1:0"))

    def has(number: int) -> None:
        """Two of them are the home's own. A thread has its name only some time after it began."""
        until(lambda: threads_of_libzmq() == before + 2 + number, home)

    def connect() -> End:
        end = start(Dialer())
        end.transport.set_peers({"home": home.transport.address})
        until(lambda: end.kinds("home") == [UP], home, end)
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


def test_nobody_is_replied_to_who_has_gone(ends: tuple[End, End, End]) -> None:
    home, one, two = ends
    one.transport.send("home", b"x")
    two.transport.send("home", b"y")
    until(lambda: len(home.arrived) == 2, *ends)
    routes = {frame: route for route, frame in home.arrived}
    one.transport.close()
    until(lambda: not home.transport.reply(routes[b"x"], b"?"), home, two)
    assert home.transport.reply(routes[b"y"], b"!")
    until(lambda: two.arrived == [(b"home", b"!")], home, two)


@pytest.mark.parametrize(
    "route", [b"", b"nobody", b"\x00", bytes(5), b"\xff" * 255, b"x" * 300, b"\x00\x01\x02\x03\x04"]
)
def test_routes_that_never_were(ends: tuple[End, End, End], route: bytes) -> None:
    home, one, _ = ends
    assert not home.transport.reply(route, b"?")
    one.transport.send("home", b"x")
    until(lambda: len(home.arrived) == 1, *ends)
    assert home.transport.reply(home.arrived[0][0], b"after all")
    until(lambda: one.arrived == [(b"home", b"after all")], *ends)


def test_a_dialer_hears_of_a_home_that_dies_and_comes_back(start: Make, tmp_path: Path) -> None:
    address = f"ipc://{tmp_path}/home"
    home, client = start(ZeroMQTransport(address)), start(Dialer())
    client.transport.set_peers({"home": address})
    until(lambda: client.kinds("home") == [UP], home, client)
    home.transport.close()
    until(lambda: client.kinds("home") == [UP, DOWN, GONE], client)
    assert not client.transport.send("home", b"to nobody")
    again = start(ZeroMQTransport(address))
    until(lambda: client.kinds("home")[-1] == UP, again, client)
    assert client.transport.send("home", b"hello again")
    until(lambda: [frame for _, frame in again.arrived] == [b"hello again"], again, client)
    assert again.transport.reply(again.arrived[0][0], b"welcome")
    until(lambda: client.arrived == [(b"home", b"welcome")], again, client)


def test_a_dialer_reads_from_all_homes_and_each_gets_its_turn(start: Make) -> None:
    homes = {name: start(ZeroMQTransport("tcp://127.0.0.1:0")) for name in "abc"}
    client = start(Dialer())
    client.transport.set_peers({name: home.transport.address for name, home in homes.items()})
    everybody = [client, *homes.values()]
    until(lambda: all(client.kinds(name) == [UP] for name in homes), *everybody)
    for name in homes:
        client.transport.send(name, name.encode())
    until(lambda: all(home.arrived for home in homes.values()), *everybody)
    for home in homes.values():
        for number in range(200):
            assert home.transport.reply(home.arrived[0][0], b"%d" % number)
    turns_for(0.2, *homes.values())
    client.transport.poll(0.5)
    first = client.transport.receive(30)
    assert len(first) == 30
    assert {route for route, _ in first} == {b"a", b"b", b"c"}, "one home keeps the others from being heard"
    client.arrived += first
    until(lambda: len(client.arrived) == 600, *everybody)
    for name in homes:
        assert [frame for route, frame in client.arrived if route == name.encode()] == [b"%d" % n for n in range(200)]
    client.transport.set_peers({"a": homes["a"].transport.address})
    assert homes["b"].transport.reply(homes["b"].arrived[0][0], b"late") in (True, False)
    turns_for(0.1, *everybody)
    assert (b"b", b"late") not in client.arrived, "a home that is none any more was heard"


def test_a_signal_is_not_lost_by_sending_in_between(start: Make) -> None:
    """A reply that comes just before the client sends again must still wake it."""
    home, client = start(ZeroMQTransport("tcp://127.0.0.1:0")), start(Dialer())
    client.transport.set_peers({"home": home.transport.address})
    until(lambda: client.kinds("home") == [UP], home, client)
    for number in range(300):
        assert client.transport.send("home", b"question")
        until(lambda: len(home.arrived) == 2 * number + 1, home)  # noqa: B023
        assert home.transport.reply(home.arrived[-1][0], b"answer")
        assert client.transport.send("home", b"more")
        until(lambda: len(home.arrived) == 2 * number + 2, home)  # noqa: B023
        while len(client.arrived) <= number:
            before = len(client.arrived)
            client.turn(timeout=MAX_WAIT)
            assert len(client.arrived) > before, "slept on something that had arrived"


def test_frames_of_several_parts_and_large_ones_are_left_out(start: Make) -> None:
    home, client = (
        start(ZeroMQTransport("tcp://127.0.0.1:0", max_frame_bytes=1 << 20, direct=False)),
        start(Dialer(max_frame_bytes=999)),
    )
    client.transport.set_peers({"home": home.transport.address})
    until(lambda: client.kinds("home") == [UP], home, client)
    client.transport.send("home", b"x")
    until(lambda: len(home.arrived) == 1, home, client)
    route = home.arrived[0][0]
    router = home.transport._socket
    router.send_multipart([route, b"one", b"two", b"three"])
    assert home.transport.reply(route, b"whole")
    until(lambda: client.arrived == [(b"home", b"whole")], home, client)
    assert client.transport.dropped()["parts"] == 1
    assert not home.transport.reply(route, bytes((1 << 20) + 1))
    assert home.transport.dropped()["oversize"] == 1
    # A home that sends more than this client takes is not believed to be one.
    assert home.transport.reply(route, bytes(2000))
    until(lambda: DOWN in client.kinds("home"), home, client)


def _raw(address: str) -> socket.socket:
    host, port = address.removeprefix("tcp://").split(":")
    connection = socket.create_connection((host, int(port)))
    shake_hands(connection, READY_DEALER)
    return connection


def test_replies_to_who_does_not_read_are_bounded_and_end_with_its_connection(start: Make) -> None:
    """Never a wait; no more queued than so many, beside the system's own buffers; and after the heartbeats' timeout
    libzmq itself ends the connection, and lets go of what was queued."""
    home = start(ZeroMQTransport("tcp://127.0.0.1:0", heartbeat_interval=0.2, heartbeat_timeout=0.6))
    client = start(Dialer())
    client.transport.set_peers({"home": home.transport.address})
    until(lambda: client.kinds("home") == [UP], home, client)
    with _raw(home.transport.address) as deaf:
        deaf.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        deaf.sendall(b"\x00\x04deaf")
        client.transport.send("home", b"fine")
        until(lambda: len(home.arrived) == 2, home, client)
        routes = {frame: route for route, frame in home.arrived}
        frame = bytes(10_000)
        taken = 0
        while home.transport.reply(routes[b"deaf"], frame):
            taken += 1
            assert taken < REPLIES_QUEUED + 1500, "it takes more and more"
        assert home.transport.dropped()["route_full"] == 1
        assert home.transport.reply(routes[b"fine"], b"for you")
        until(lambda: client.arrived == [(b"home", b"for you")], home, client)

        def ended() -> bool:
            home.transport.reply(routes[b"deaf"], b"x")
            return home.transport.dropped()["route_gone"] > 0

        until(ended, home, client)


def test_a_second_address_for_processes_of_this_host(start: Make, tmp_path: Path) -> None:
    path = tmp_path / "attach"
    home = start(ZeroMQTransport("tcp://127.0.0.1:0", attach=f"ipc://{path}"))
    assert home.transport.address.startswith("tcp://")
    assert home.transport.attach_address == f"ipc://{path}"
    assert stat.S_ISSOCK(path.stat().st_mode)
    near, far = start(Dialer()), start(Dialer())
    near.transport.set_peers({"home": f"ipc://{path}"})
    far.transport.set_peers({"home": home.transport.address})
    until(lambda: near.kinds("home") == far.kinds("home") == [UP], home, near, far)
    near.transport.send("home", b"near")
    far.transport.send("home", b"far")
    until(lambda: len(home.arrived) == 2, home, near, far)
    for route, frame in home.arrived:
        assert home.transport.reply(route, b"to " + frame)
    until(lambda: bool(near.arrived and far.arrived), home, near, far)
    assert (near.arrived, far.arrived) == ([(b"home", b"to near")], [(b"home", b"to far")])
    with pytest.raises(ConfigurationError, match="attach: another process listens"):
        ZeroMQTransport("tcp://127.0.0.1:0", attach=f"ipc://{path}").start()
    home.transport.close()
    assert list(tmp_path.iterdir()) == [], "it left something behind"


def test_only_a_second_address(start: Make, tmp_path: Path) -> None:
    home, client = start(ZeroMQTransport(None, attach=f"ipc://{tmp_path}/a")), start(Dialer())
    assert home.transport.address == ""
    client.transport.set_peers({"home": f"ipc://{tmp_path}/a"})
    until(lambda: client.kinds("home") == [UP], home, client)


@pytest.mark.parametrize("attach", ["tcp://127.0.0.1:7400", "ipc://", "nonsense"])
def test_a_second_address_is_a_path(attach: str) -> None:
    with pytest.raises(ConfigurationError, match="attach: "):
        ZeroMQTransport("tcp://127.0.0.1:0", attach=attach)


def test_what_stands_where_the_second_address_should_be_is_named(start: Make, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("not a socket")
    with pytest.raises(ConfigurationError, match=r"attach: .* is not a socket"):
        ZeroMQTransport("tcp://127.0.0.1:0", attach=f"ipc://{tmp_path}/file").start()
    first = start(ZeroMQTransport(f"ipc://{tmp_path}/same"))
    with pytest.raises(ConfigurationError, match="attach: another process listens"):
        ZeroMQTransport("tcp://127.0.0.1:0", attach=f"ipc://{tmp_path}/same").start()
    assert first.transport.address


def test_a_flood_of_small_frames_leaves_others_their_turn(start: Make) -> None:
    """One connection sends as fast as the system takes it; frames of another arrive all the same."""
    home, client = start(ZeroMQTransport("tcp://127.0.0.1:0")), start(Dialer())
    client.transport.set_peers({"home": home.transport.address})
    until(lambda: client.kinds("home") == [UP], home, client)
    flood = b"".join(b"\x00\x08" + struct.pack("<Q", number) for number in range(20_000))
    with _raw(home.transport.address) as connection:
        connection.setblocking(False)
        for number in range(50):
            with suppress(BlockingIOError):
                connection.send(flood)
            client.transport.send("home", b"honest %d" % number)
            turns_for(0.005, home, client)
        until(lambda: sum(frame.startswith(b"honest") for _, frame in home.arrived) == 50, home, client)


def test_large_frames_that_come_faster_than_they_are_taken_are_thrown_away(start: Make) -> None:
    """A flood that would be gigabytes in memory; and while it lasts others are heard, every frame of them."""
    home = start(ZeroMQTransport("tcp://127.0.0.1:0"))
    client = start(Dialer())
    client.transport.set_peers({"home": home.transport.address})
    until(lambda: client.kinds("home") == [UP], home, client)
    frame = b"\x02" + struct.pack(">Q", 50_000) + bytes(50_000)
    with _raw(home.transport.address) as connection:
        ended = threading.Event()

        def flood() -> None:
            while not ended.is_set():
                connection.sendall(20 * frame)

        thread = threading.Thread(target=flood)
        thread.start()
        honest = 0
        try:
            deadline = time.monotonic() + MAX_WAIT
            while home.transport.dropped()["flood"] < 1000:
                assert time.monotonic() < deadline, "nothing is thrown away"
                honest += client.transport.send("home", b"honest")
                client.transport.poll(0.0)
                home.turn(0.02, limit=80)  # as a slow host would
                home.arrived = [arrival for arrival in home.arrived if len(arrival[1]) < 100]
        finally:
            ended.set()
            # What it is in the middle of.
            until(lambda: home.turn() or not thread.is_alive())
        until(lambda: sum(frame == b"honest" for _, frame in home.arrived) == honest, home, client)
    until(lambda: not home.transport.receive(80), client)
