"""Direct connections (Unix sockets that bypass libzmq): who may connect, invalid input, and the fallback to libzmq."""

import errno
import os
import socket
import stat
import struct
import sys
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from coord.transports import curve, direct
from coord.transports.zeromq import ZeroMQTransport
from support.transport_harness import Member, TransportHarness, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="direct connections exist only on Linux")


@pytest.fixture(params=["tcp direct", "ipc direct"])
def harness(request, tmp_path):
    made = TransportHarness(request.param, tmp_path)
    yield made
    made.close()


@pytest.fixture
def dial():
    """Return a function that connects a plain socket to the direct socket that belongs to an address."""

    def connect(address):
        raw = stack.enter_context(socket.socket(socket.AF_UNIX))
        raw.connect(direct.direct_address(address))
        return raw

    with ExitStack() as stack:
        yield connect


def framed(frame):
    return struct.pack("<I", len(frame)) + frame


def goes_directly(a, b):
    """Send until a frame arrives, and return whether it came over a direct connection."""
    arrived = []

    def came():
        a.transport.send("b", b"which way")
        b.transport.poll(0.005)
        arrived.extend(b.transport.receive(64))
        return arrived

    until(came, a)
    assert {frame for _, frame in arrived} == {b"which way"}
    return arrived[0][0] in b.transport._direct.accepted


def has_ended(raw):
    try:
        return raw.recv(1, socket.MSG_DONTWAIT) == b""
    except OSError as error:
        return error.errno == errno.ECONNRESET


def test_a_direct_connection_is_used_again_after_a_restart(harness, tmp_path):
    a, b = harness.pair()
    assert goes_directly(a, b)
    b.transport.close()
    assert not a.transport.send("b", b"too late")
    b = harness.start("b")
    until(lambda: a.kinds("b").count("up") == 2, a, b)
    assert goes_directly(a, b)
    assert all(stat.S_IMODE(path.stat().st_mode) == 0o600 for path in tmp_path.glob("*.direct"))
    harness.close()
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(("name", "answer"), [("user_of", os.geteuid() + 1), ("has_spare_descriptors", False)])
def test_no_direct_connection_with_another_user_or_with_few_descriptors(harness, dial, monkeypatch, name, answer):
    monkeypatch.setattr(direct, name, lambda *_: answer)
    a, b = harness.pair()
    assert a.transport._links["b"].direct is None
    raw = dial(harness.address("b"))
    raw.sendall(framed(b"let me in"))
    until(lambda: has_ended(raw), b)
    assert b.frames == []
    assert not goes_directly(a, b)


def test_libzmq_takes_over_if_accept_fails(harness, monkeypatch):
    def accept(listener):
        raise OSError(errno.EMFILE, "too many")

    monkeypatch.setattr(socket.socket, "accept", accept)
    assert not goes_directly(*harness.pair())


def test_libzmq_takes_over_when_descriptors_run_short(harness, monkeypatch):
    a, b = harness.pair()
    assert goes_directly(a, b)
    monkeypatch.setattr(direct, "_CROWDED", 0.0)
    until(lambda: not b.transport._direct.accepted and not b.transport._direct.readable, a, b)
    assert not goes_directly(a, b)
    assert a.kinds("b") == ["up"]


def test_a_regular_file_at_the_path_of_the_direct_socket_is_left_alone(tmp_path):
    (tmp_path / "b.sock.direct").write_text("mine")
    harness = TransportHarness("ipc direct", tmp_path)
    assert not goes_directly(*harness.pair())
    harness.close()
    assert (tmp_path / "b.sock.direct").read_text() == "mine"


def test_a_stream_may_be_split_at_any_byte(harness, dial):
    b = harness.start("b")
    raw, frames = dial(harness.address("b")), [b"one", b"", framed(b"inner"), b"last"]
    stream = b"".join(map(framed, frames))
    for cut in range(1, len(stream)):
        raw.sendall(stream[:cut])
        b.iterate(0.0, limit=1)
        raw.sendall(stream[cut:])
        until(lambda: len(b.frames) >= len(frames), b)
        assert b.frames == frames
        b.frames.clear()


def test_a_frame_that_is_too_long_ends_the_connection(harness, dial):
    b = harness.start("b")
    raw = dial(harness.address("b"))
    raw.sendall(framed(b"fine") + struct.pack("<I", (1 << 20) + 1) + framed(b"behind it"))
    until(lambda: has_ended(raw), b)
    assert (b.frames, b.transport.dropped()["oversize"]) == ([b"fine"], 1)


def test_a_flood_delays_no_other_peer_and_loses_nothing(harness, dial):
    b = harness.start("b")
    flood, other = dial(harness.address("b")), dial(harness.address("b"))
    flood.sendall(framed(b"") * 10_000)
    flood.close()
    other.sendall(framed(b"me too"))
    until(lambda: len(b.frames) == 10_001 and len(b.transport._direct.accepted) == 1, b)
    assert b.frames.index(b"me too") < 200


def test_with_keys_only_clients_of_the_host_get_in(tmp_path, dial):
    keys = SimpleNamespace(secret=curve.new_secret(), refresh=lambda: None)
    transport = ZeroMQTransport("tcp://127.0.0.1:0", attach=f"ipc://{tmp_path}/a", keys=keys, name_of=bytes.decode)
    transport.start()
    try:
        with pytest.raises(ConnectionRefusedError):
            dial(transport.address)
        dial(transport.attach_address).sendall(framed(b"member") + framed(b"client~1"))
        b = Member(transport)
        until(lambda: b.frames, b)
        assert (b.frames, transport.dropped()["forged"]) == ([b"client~1"], 1)
    finally:
        transport.close()
