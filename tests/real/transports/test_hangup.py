"""The wait for a listener's end, on a Unix socket and on the loopback port that Windows uses."""

import socket
from concurrent.futures import ThreadPoolExecutor
from queue import Queue

import pytest

from coord._concurrency.threads import ReentrantEvent
from coord._platform.sockets import AF_UNIX
from coord.transports import hangup, poller
from coord.transports.address import Target
from coord.transports.hangup import await_hangup
from real.opening.fixtures import directory  # noqa: F401
from support.waiting import MAX_WAIT


@pytest.fixture(params=[pytest.param("unix", marks=pytest.mark.posix), "port"])
def listener(request, directory, monkeypatch):  # noqa: F811
    monkeypatch.setattr(hangup, "_CHECK_SECONDS", 10 * MAX_WAIT)
    monkeypatch.setattr(hangup, "_CONNECT_SECONDS", MAX_WAIT)
    if request.param == "port":
        monkeypatch.setattr(poller, "CAN_POLL_PIPES", False)
    place = (str(directory / "socket"), AF_UNIX) if request.param == "unix" else (("127.0.0.1", 0), socket.AF_INET)
    with socket.create_server(place[0], family=place[1]) as server:
        yield server


def target_of(listener):
    return Target("", listener.family, listener.getsockname())


@pytest.mark.parametrize("event", ["closed", "accepted and closed", "interrupted"])
def test_an_event_ends_the_wait(listener, event):
    interrupt, silences = ReentrantEvent(), Queue()
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(await_hangup, target_of(listener), interrupt, on_silence=silences.put)
        try:
            assert silences.get(timeout=MAX_WAIT)
            if event == "accepted and closed":
                with listener.accept()[0] as connection:
                    connection.sendall(b"!")
                    assert not silences.get(timeout=MAX_WAIT)
                    assert not waiting.done()
            else:
                (listener.close if event == "closed" else interrupt.set)()
            assert waiting.result(MAX_WAIT)
        finally:
            interrupt.set()
    assert not silences.get_nowait()
    assert not interrupt.listeners


def test_the_timeout_and_the_check_end_the_wait(listener, monkeypatch):
    assert await_hangup(target_of(listener), ReentrantEvent(), timeout=0.01)
    monkeypatch.setattr(hangup, "_CHECK_SECONDS", 0.01)
    assert await_hangup(target_of(listener), ReentrantEvent(), check=[False, True].pop)


@pytest.mark.posix
def test_there_is_no_wait_without_a_listener(directory):  # noqa: F811
    assert not await_hangup(Target("", AF_UNIX, str(directory / "missing")), ReentrantEvent())
