"""Tests for the control socket: valid requests, rejected requests and malformed bytes."""

import os
import random
import socket
import stat
import struct
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgpack
import pytest

import coord
from coord._backends.control import client as asking
from coord._backends.control import protocol
from coord._backends.control.client import ControlClient, control_address
from coord._backends.control.errors import FAILED, NO_QUORUM, TIMEOUT, USAGE, CommandError
from coord._backends.control.listener import Listener, target_of
from coord._backends.control.protocol import receive_frame
from coord._backends.control.server import CONNECTIONS_MAX, ControlServer
from coord.errors import ConfigurationError
from coord.transports.address import Address
from support.ports import free_port
from support.waiting import MAX_WAIT, until


@pytest.fixture
def node() -> Iterator[coord.Node]:
    with coord.Node(registry=None) as member:
        yield member


@pytest.fixture
def server(node: coord.Node, workdir: Path) -> Iterator[ControlServer]:
    made = ControlServer(node, Listener(control_address(None, str(workdir))))
    yield made
    made.close(MAX_WAIT)


def frame(message: object) -> bytes:
    data: bytes = msgpack.packb(message)
    return struct.pack(">I", len(data)) + data


def connect(address: Address) -> socket.socket:
    target = target_of(address)
    connection = socket.socket(target.family, socket.SOCK_STREAM)
    connection.settimeout(MAX_WAIT)
    connection.connect(target.sockaddr)
    return connection


def rest(connection: socket.socket) -> bytes:
    """Shut down the sending side, and return all remaining bytes. A connection reset counts as the end."""
    answer = b""
    try:
        connection.shutdown(socket.SHUT_WR)
        while part := connection.recv(4096):
            answer += part
    except ConnectionError:
        return answer
    return answer


PUT: dict[str, Any] = {"key": "k", "value": 1, "revision": None, "ttl": None, "timeout": 1}

HOSTILE = {
    "nothing but zeros": b"\0" * 64,
    "an announced length of 4 GiB": b"\xff\xff\xff\xff",
    "just above the bound": struct.pack(">I", protocol.FRAME_BYTES_MAX + 1),
    "another protocol": b"GET / HTTP/1.1\r\n\r\n",
    "half a frame": frame([1, "status", {}])[:-1],
    "half a length": b"\0\0",
    "not msgpack": struct.pack(">I", 4) + b"\xc1\xc1\xc1\xc1",
    "bytes after the message": struct.pack(">I", 2) + b"\x01\x01",
    "nested without end": struct.pack(">I", 100_000) + b"\x91" * 100_000,
    "a list said to be huge": struct.pack(">I", 5) + b"\xdd\xff\xff\xff\xff",
    "no list": frame({"op": "status"}),
    "too short": frame([1, "status"]),
    "an operation that is no text": frame([1, ["status"], {}]),
    "an operation of another name": frame([1, "_accept", {}]),
    "arguments that are no map": frame([1, "status", []]),
    "an argument too many": frame([1, "status", {"x": 1}]),
    "an argument too few": frame([1, "get", {"key": "k"}]),
    "a key that is no text": frame([1, "put", {**PUT, "key": b"k"}]),
    "true as a revision": frame([1, "put", {**PUT, "revision": True}]),
    "text as a ttl": frame([1, "put", {**PUT, "ttl": "1"}]),
    "a timeout below 0": frame([1, "put", {**PUT, "timeout": -1}]),
    "a timeout that is no number": frame([1, "put", {**PUT, "timeout": float("nan")}]),
}


@pytest.mark.parametrize("data", HOSTILE.values(), ids=HOSTILE)
def test_malformed_frames_are_counted_and_have_no_effect(server: ControlServer, node: coord.Node, data: bytes) -> None:
    before = node.status().applied_index
    with connect(server.address) as connection:
        connection.sendall(data)
        assert rest(connection) == b""
    until(lambda: server.dropped == 1)
    assert server.served == 0
    assert node.status().applied_index == before
    with ControlClient(server.address) as client:
        assert client.call("status")["control"]["dropped"] == 1


def test_an_unsupported_protocol_version_is_reported(server: ControlServer) -> None:
    with connect(server.address) as connection:
        connection.sendall(frame([2, "status", {}]))
        assert b"protocol version 1, not 2. Use the coord command of the same release" in rest(connection)
    assert server.dropped == 1


def test_damaged_requests_are_answered_or_dropped(server: ControlServer) -> None:
    rng = random.Random(7)
    good = frame([1, "put", PUT])
    for _ in range(200):
        data = bytearray(good)
        for _ in range(rng.randint(1, 3)):
            data[rng.randrange(4, len(good))] = rng.randrange(256)
        with connect(server.address) as connection:
            connection.sendall(bytes(data))
            rest(connection)
    until(lambda: server.dropped + server.served == 200)
    assert server.dropped > 50
    with ControlClient(server.address) as client:
        assert client.call("put", MAX_WAIT, key="k", value=2, revision=None, ttl=None) > 0


@pytest.mark.parametrize(
    ("operation", "arguments", "problem"),
    [
        ("put", {**PUT, "key": ""}, "key"),
        ("put", {**PUT, "key": "k" * 5000}, "key"),
        ("put", {**PUT, "value": float("nan")}, "nan"),
        ("put", {**PUT, "value": msgpack.Timestamp(1)}, "cannot be stored"),
        ("put", {**PUT, "ttl": -1}, "ttl"),
        ("put", {**PUT, "revision": -1}, "revision"),
        ("watch", {"prefix": "", "from_revision": 0, "initial": True}, "from_revision"),
    ],
)
def test_invalid_values_are_usage_errors(
    server: ControlServer, operation: str, arguments: dict[str, Any], problem: str
) -> None:
    with ControlClient(server.address) as client, pytest.raises(CommandError, match=problem) as caught:
        list(client._request(operation, arguments, MAX_WAIT))
    assert caught.value.code == USAGE
    assert server.dropped == 0


def test_several_requests_on_one_connection(server: ControlServer) -> None:
    with ControlClient(server.address) as client:
        for number in range(3):
            client.call("put", MAX_WAIT, key="k", value=number, revision=None, ttl=None)
        assert client.call("get", MAX_WAIT, key="k", linearizable=True)["value"] == 2
    until(lambda: server.served == 4)


def test_a_long_key_list_is_returned_in_pages(server: ControlServer, node: coord.Node) -> None:
    futures = [node.config.put_async(f"k/{number:04d}", None) for number in range(250)]
    for future in futures:
        future.result(MAX_WAIT)
    with ControlClient(server.address) as client:
        pages = list(client.stream("ls", reply_timeout=MAX_WAIT, prefix="k/"))
    assert [key for page in pages for key in page] == [f"k/{number:04d}" for number in range(250)]
    assert len(pages) == 3


def test_connections_are_limited(server: ControlServer) -> None:
    idle = [connect(server.address) for _ in range(CONNECTIONS_MAX)]
    try:
        until(lambda: len(server._connections) == CONNECTIONS_MAX)
        with connect(server.address) as connection:
            assert receive_frame(connection)[:2] == ["error", FAILED]
            assert connection.recv(1) == b""
    finally:
        for connection in idle:
            connection.close()
    until(lambda: not server._connections)
    with ControlClient(server.address) as client:
        assert client.call("status")["role"] == "leader"


def test_a_failed_thread_start_is_reported(server: ControlServer, monkeypatch: pytest.MonkeyPatch) -> None:
    def start(self: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as patched:
        patched.setattr(threading.Thread, "start", start)
        with connect(server.address) as connection:
            assert receive_frame(connection)[:2] == ["error", FAILED]
    with ControlClient(server.address) as client:
        assert client.call("status")["role"] == "leader"


def test_a_connection_is_known_before_its_thread_runs(server: ControlServer, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a fork in between keeps the connection open in the child, and the client never sees it close."""
    start, known = threading.Thread.start, []

    def note(thread: threading.Thread) -> None:
        if thread.name == "coord-control-request":
            known.append(thread in server._connections.values())
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", note)
    with ControlClient(server.address) as client:
        client.call("status")
    assert known == [True]


def test_a_watch_ends_when_its_client_disconnects(server: ControlServer, node: coord.Node) -> None:
    node.config["k"] = 1
    with connect(server.address) as connection:
        connection.sendall(frame([1, "watch", {"prefix": "", "from_revision": None, "initial": True}]))
        assert receive_frame(connection)[1]["value"] == 1
        assert len(server._connections) == 1
    until(lambda: not server._connections)
    assert server.dropped == 0


def test_close_ends_in_flight_requests(node: coord.Node, workdir: Path) -> None:
    server = ControlServer(node, Listener(control_address(None, str(workdir))))
    node.config["k"] = 1
    watching, waiting = connect(server.address), connect(server.address)
    with watching, waiting:
        watching.sendall(frame([1, "watch", {"prefix": "", "from_revision": None, "initial": True}]))
        assert receive_frame(watching)[1]["value"] == 1
        until(lambda: len(server._connections) == 2)
        server.close(MAX_WAIT)
        assert watching.recv(1) == waiting.recv(1) == b""
    assert not server._connections
    assert os.listdir(workdir) == []
    server.close(0)


def test_the_socket_is_private_and_a_stale_one_is_replaced(node: coord.Node, workdir: Path) -> None:
    address = control_address(None, str(workdir))
    with socket.socket(socket.AF_UNIX) as left_behind:
        left_behind.bind(address.path)
    server = ControlServer(node, Listener(address))
    assert stat.S_IMODE(os.stat(address.path).st_mode) == 0o600
    with pytest.raises(ConfigurationError, match=r"^control: another process listens on"):
        ControlServer(node, Listener(address))
    with ControlClient(address) as client:
        assert client.call("status")["name"] == "node"
    server.close(MAX_WAIT)


def test_a_regular_file_at_the_socket_path_is_not_replaced(node: coord.Node, workdir: Path) -> None:
    (workdir / "control.sock").write_text("mine")
    with pytest.raises(ConfigurationError, match="is not a socket"):
        ControlServer(node, Listener(control_address(None, str(workdir))))
    assert (workdir / "control.sock").read_text() == "mine"


def test_the_control_socket_works_over_loopback(node: coord.Node) -> None:
    address = control_address(f"tcp://127.0.0.1:{free_port()}", None)
    server = ControlServer(node, Listener(address))
    with ControlClient(address) as client:
        assert client.call("status")["name"] == "node"
    with pytest.raises(ConfigurationError, match="Address already in use"):
        ControlServer(node, Listener(address))
    server.close(MAX_WAIT)


@pytest.mark.parametrize(
    ("text", "data_dir", "problem"),
    [
        ("tcp://10.0.0.1:7400", None, "anyone who connects has full access"),
        ("tcp://*:7400", None, "anyone who connects has full access"),
        ("ipc://@coord", None, "open to every user"),
        ("http://x", None, "does not start with"),
        (None, None, "No data directory was specified.* -d DIR"),
    ],
)
def test_addresses_that_are_refused(text: str | None, data_dir: str | None, problem: str) -> None:
    with pytest.raises(ConfigurationError, match=problem):
        control_address(text, data_dir)


# The client side.


class FakeNode:
    """A control socket that accepts one connection, reads the request, and responds with the given bytes."""

    def __init__(self, workdir: Path, answer: bytes, *, hold: bool = False) -> None:
        self.address = control_address(None, str(workdir))
        self._answer = answer
        self._hold = hold
        self._release = threading.Event()
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(self.address.path)
        self._listener.listen(1)
        self._thread = threading.Thread(target=self._serve)

    def __enter__(self) -> FakeNode:
        self._thread.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self._release.set()
        self._thread.join()
        self._listener.close()

    def _serve(self) -> None:
        connection, _ = self._listener.accept()
        with connection:
            receive_frame(connection)
            connection.sendall(self._answer)
            if self._hold:
                self._release.wait(MAX_WAIT)


@pytest.mark.parametrize(
    ("answer", "problem"),
    [
        (b"", "has closed the connection and may have stopped"),
        (b"\0\0", "the connection closed after 2 of 4 bytes"),
        (b"\xff\xff\xff\xff", "invalid frame length of 4294967295 bytes"),
        (frame("hello"), "unknown format"),
        (frame(["error", 0, "fine"]), "unknown format"),
        (frame(["error", 99, "text"]), "unknown format"),
        (frame(["error", 1]), "unknown format"),
        (frame(["error", 1, "text", 7]), "unknown format"),
        (frame(["error", 1, "its text", "a later kind"]), "its text"),
        (frame(["done"]), "unknown format"),
    ],
)
def test_malformed_responses_are_errors(workdir: Path, answer: bytes, problem: str) -> None:
    with FakeNode(workdir, answer) as fake, ControlClient(fake.address) as client:
        with pytest.raises(CommandError, match=problem) as caught:
            client.call("status")
        assert caught.value.code == FAILED


def test_a_node_that_does_not_answer(workdir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(asking, "MARGIN_SECONDS", 0.1)
    with FakeNode(workdir, b"", hold=True) as fake, ControlClient(fake.address) as client:
        with pytest.raises(CommandError, match="is not responding") as caught:
            client.call("status", 0.1)
        assert caught.value.code == TIMEOUT


def test_a_missing_socket_is_reported(workdir: Path) -> None:
    with pytest.raises(
        CommandError, match=r"no member is listening .* Check that your application or `coord node` is running"
    ):
        ControlClient(control_address(None, str(workdir)))


def test_an_unencodable_value_is_a_usage_error(server: ControlServer) -> None:
    with ControlClient(server.address) as client, pytest.raises(CommandError, match="cannot be sent") as caught:
        client.call("put", 1.0, key="k", value=1 << 70, revision=None, ttl=None)
    assert caught.value.code == USAGE


def test_no_quorum_is_distinguished_from_a_timeout(workdir: Path) -> None:
    peers = {name: f"ipc://{workdir}/{name}" for name in "abc"}
    with coord.Node("a", bind=peers["a"], peers=peers, data_dir=None, registry=None) as alone:
        server = ControlServer(alone, Listener(control_address(None, str(workdir))))
        with (
            ControlClient(server.address) as client,
            pytest.raises(CommandError, match="has no known Raft leader") as caught,
        ):
            client.call("get", 0.2, key="k", linearizable=True)
        assert caught.value.code == NO_QUORUM
        server.close(MAX_WAIT)
