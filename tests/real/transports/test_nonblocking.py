"""System calls that do not release the GIL, and their fallbacks. These tests run on each supported Python."""

import gc
import os
import socket
import sys
import threading

import pytest
import zmq

from coord.transports import link, nonblocking

CALLS = ("_write", "_send", "_receive")


@pytest.fixture(params=["ctypes", "as usual"])
def _either(request, monkeypatch):
    if request.param == "as usual":
        monkeypatch.setattr(link, "_zmq_send", None)
        for name in CALLS:
            monkeypatch.setattr(nonblocking, name, None)


@pytest.fixture
def pair():
    one, other = socket.socketpair()
    with one, other:
        one.setblocking(False)
        other.setblocking(False)
        yield one, other


@pytest.fixture
def dealers():
    with zmq.Context() as context, context.socket(zmq.DEALER) as one, context.socket(zmq.DEALER) as other:
        one.linger = 0
        other.bind("inproc://other")
        yield one, other


@pytest.mark.usefixtures("_either")
def test_a_socket_that_is_empty_full_and_broken(pair):
    (one, other), receive = pair, nonblocking.receiver()
    assert receive(other) is None
    assert nonblocking.send(one, b"a\0b") == 3
    nonblocking.write(one.fileno(), b"\0c")
    assert receive(other) == b"a\0b\0c"
    while nonblocking.send(one, bytes(4096)) > 0:
        pass
    nonblocking.write(one.fileno(), bytes(4096))
    other.close()
    assert b"" in (receive(one), receive(one))
    assert nonblocking.send(one, b"x") == -1


@pytest.mark.usefixtures("_either")
def test_frames_by_libzmq(dealers):
    one, other = dealers
    send = link.sender(one)
    assert not send(b"to nobody")
    one.connect("inproc://other")
    for frame in (b"", b"a\0b", os.urandom(1 << 20)):
        assert send(frame)
        assert other.recv() == frame


def test_a_missing_library_or_function_is_not_found():
    assert nonblocking.find("no such library", "send") is nonblocking.find(None, "no_such_function") is None


@pytest.mark.skipif(sys.platform != "linux", reason="other systems use the calls that release the GIL")
@pytest.mark.skipif(not getattr(sys, "_is_gil_enabled", lambda: True)(), reason="platform: this Python has no GIL")
def test_the_calls_do_not_release_the_gil(pair, dealers):
    dealers[0].connect("inproc://other")
    send, receive = link.sender(dealers[0]), nonblocking.receiver()
    go, ran, usual = threading.Event(), [], sys.getswitchinterval()
    rival = threading.Thread(target=lambda: ran.append(go.wait()))
    sys.setswitchinterval(600.0)
    gc.disable()  # a finalizer may close a file
    try:
        rival.start()
        go.set()
        for number in range(20_000):
            nonblocking.send(pair[0], b"x")
            nonblocking.write(pair[0].fileno(), b"y")
            assert receive(pair[1]) == b"xy"
            assert number % 40 or send(b"z")
        assert not ran
    finally:
        gc.enable()
        sys.setswitchinterval(usual)
        rival.join()
