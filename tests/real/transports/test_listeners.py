"""Listening sockets: files that are deleted or replaced, and the protocol of the `attach` address."""

import errno
import os
import socket
from contextlib import ExitStack

import pytest

from coord.errors import ConfigurationError
from coord.transports.dialer import Dialer
from coord.transports.zeromq import ZeroMQTransport
from support.transport_harness import GREETING, READY_DEALER, Member, until
from support.waiting import MAX_WAIT


@pytest.fixture
def stack():
    with ExitStack() as opened:
        yield opened


@pytest.fixture
def start(stack):
    def started(transport):
        stack.callback(transport.close)
        transport.start()
        return Member(transport)

    return started


@pytest.fixture
def path(tmp_path):
    return tmp_path / "s"


@pytest.fixture(params=["bind", "attach"])
def make(request, path):
    return lambda: ZeroMQTransport(**{"bind": None, request.param: f"ipc://{path}"})


def connect(start, server, path, **settings):
    client = start(Dialer(**settings))
    client.transport.set_peers({"server": f"ipc://{path}"})
    until(lambda: client.kinds("server") == ["up"], server, client)
    return client


def check_delivery(server, client):
    server.frames.clear()

    def delivered():
        client.transport.send("server", b"hello")
        return b"hello" in server.frames

    until(delivered, server, client)


def files(path):
    return sorted(file.name for file in path.parent.iterdir())


def test_deleted_files_are_created_again(start, make, path):
    server = start(make())
    early, before = connect(start, server, path), files(path)
    for _ in range(2):
        for name in before:
            (path.parent / name).unlink()
        server.transport.rebind()
        assert files(path) == before
        check_delivery(server, connect(start, server, path))
        check_delivery(server, early)
    server.transport.close()
    assert files(path) == []


def test_a_deleted_lock_file_is_locked_again(start, make, path):
    server = start(make())
    os.unlink(f"{path}.lock")
    server.transport.rebind()
    path.unlink()
    with pytest.raises(ConfigurationError, match="another process listens"):
        make().start()


def test_a_socket_of_another_program_is_replaced_only_after_it_is_closed(start, make, path):
    server = start(make())
    path.unlink()
    with socket.create_server(str(path), family=socket.AF_UNIX):
        foreign = path.stat()
        server.transport.rebind()
        assert os.path.samestat(foreign, path.stat())
    server.transport.rebind()
    check_delivery(server, connect(start, server, path))


def test_files_of_a_successor_are_left_alone(start, make, path):
    first = start(make())
    before = files(path)
    for name in before:
        (path.parent / name).unlink()
    second = start(make())
    first.transport.rebind()
    first.transport.close()
    assert files(path) == before
    check_delivery(second, connect(start, second, path))


def test_listening_resumes_after_file_descriptors_ran_out(start, path, monkeypatch):
    server, failures = start(ZeroMQTransport(None, attach=f"ipc://{path}")), []

    def accept(listener):
        failures.append(listener)
        raise OSError(errno.EMFILE, "too many")

    with monkeypatch.context() as patch, socket.socket(socket.AF_UNIX) as waiting:
        patch.setattr(socket.socket, "accept", accept)
        waiting.connect(str(path))
        until(lambda: failures, server)
        server.iterate(0.0)
        assert len(failures) == 1, "the loop spins"
    server.transport.rebind()
    check_delivery(server, connect(start, server, path))


# -- the protocol of the attach address


@pytest.fixture
def server(start, path):
    return start(ZeroMQTransport(None, attach=f"ipc://{path}", max_frame_bytes=1 << 20, direct=False))


@pytest.fixture
def raw(stack, server, path):
    opened = stack.enter_context(socket.socket(socket.AF_UNIX))
    opened.settimeout(MAX_WAIT)
    opened.connect(str(path))
    return opened


def test_a_dealer_exchanges_frames_of_every_size(start, server, path):
    client = connect(start, server, path)
    frames = [os.urandom(size) for size in (0, 1, 255, 256, 65_536, 1 << 20)]
    for frame in frames:
        assert client.transport.send("server", frame)

    def echoed():
        server.transport.poll(0.005)
        for route, frame in server.transport.receive(64):
            assert server.transport.is_worker(route)
            assert server.transport.reply(route, frame)
        return len(client.frames) == len(frames)

    until(echoed, client)
    assert client.frames == frames


def test_a_stream_that_arrives_byte_by_byte(server, raw):
    ping, multipart = b"\x04\x0a\x04PING\x00\x28abc", b"\x01\x01a\x01\x01b\x00\x01c"
    for byte in GREETING + READY_DEALER + b"\x00\x03one" + ping + multipart + b"\x02" + bytes(7) + b"\x03two":
        raw.sendall(bytes([byte]))
        server.iterate(0.0)
    until(lambda: len(server.frames) == 2, server)
    assert (server.frames, server.transport.dropped()["parts"]) == ([b"one", b"two"], 1)
    assert raw.recv(4096).endswith(b"\x04\x08\x04PONGabc")


@pytest.mark.parametrize(
    ("stream", "reason"),
    [
        (GREETING.replace(b"NULL\0", b"CURVE"), "handshake"),
        (b"GET / HTTP/1.1\r\n" * 4, "handshake"),
        (GREETING + READY_DEALER + b"\x02" + ((1 << 20) + 1).to_bytes(8, "big"), "oversize"),
    ],
    ids=["encrypted", "http", "too long"],
)
def test_invalid_input_closes_the_connection(server, raw, stream, reason):
    raw.sendall(stream + b"\x00\x05after")
    until(lambda: server.transport.dropped()[reason], server)
    while raw.recv(4096):
        continue
    assert server.frames == []


def test_a_relative_socket_path_survives_a_change_of_directory(start, path, monkeypatch):
    elsewhere = path.parent / "elsewhere"
    elsewhere.mkdir()
    monkeypatch.chdir(path.parent)
    server = start(ZeroMQTransport(f"ipc://{path.name}"))
    monkeypatch.chdir(elsewhere)
    server.transport.rebind()
    assert not list(elsewhere.iterdir())
    check_delivery(server, connect(start, server, path))
