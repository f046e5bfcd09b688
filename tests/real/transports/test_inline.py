"""The connections for inline calls (sent from the caller's thread): invalid responses, and the connection pool."""

import errno
import gc
import select
import socket
import time

import pytest

from coord.transports import inline_connection
from coord.transports.direct import LENGTH
from support.waiting import MAX_WAIT

LONGEST = 100


@pytest.fixture
def ends(monkeypatch):
    """Return a list that collects the server's end of each new connection."""
    made = []

    def dial(endpoint):
        here, there = socket.socketpair()
        here.setblocking(False)
        made.append(there)
        return here

    monkeypatch.setattr(inline_connection, "dial_inline", dial)
    yield made
    for end in made:
        end.close()


@pytest.mark.parametrize(
    ("received", "answer"),
    [
        (LENGTH.pack(2) + b"ok", b"ok"),
        (b"", None),
        (LENGTH.pack(2) + b"o", None),
        (LENGTH.pack(2) + b"ok, and more", None),
        (LENGTH.pack(LONGEST + 1) + bytes(LONGEST + 1), None),
    ],
    ids=["whole", "hangs up", "hangs up half way", "says more", "too long"],
)
def test_only_one_whole_frame_is_an_answer(ends, received, answer):
    connection = inline_connection.InlineConnectionPool(LONGEST, time.monotonic).take("home", "")
    ends[0].sendall(received)
    ends[0].shutdown(socket.SHUT_WR)
    assert connection.exchange(b"?", MAX_WAIT) == answer


def test_a_connection_has_one_borrower_and_is_redialled_if_never_returned(ends):
    now = 0.0
    pool = inline_connection.InlineConnectionPool(LONGEST, lambda: now)
    first = pool.take("home", "")
    assert pool.take("home", "") is None
    pool.put_back(first)
    assert pool.take("home", "") is first
    now += inline_connection.REDIAL_SECONDS
    assert pool.take("home", "") not in (first, None)


def test_the_socket_is_closed_if_the_connection_cannot_be_set_up(monkeypatch):
    def fail():
        raise OSError(errno.ENOMEM, "Cannot allocate memory")

    here, there = socket.socketpair()
    with here, there, monkeypatch.context() as patch:
        patch.setattr(inline_connection, "dial_inline", lambda endpoint: here)
        patch.setattr(select, "poll", fail)
        assert inline_connection.InlineConnectionPool(LONGEST, time.monotonic).take("home", "") is None
        assert here.fileno() == -1


def test_the_connection_to_a_former_member_is_closed(ends):
    pool = inline_connection.InlineConnectionPool(LONGEST, time.monotonic)
    pool.put_back(pool.take("former", ""))
    assert pool.take("home", "").main_connection == "home"
    assert ends[0].recv(1, socket.MSG_DONTWAIT) == b""


def test_a_connection_that_is_returned_to_a_closed_pool_is_closed(ends):
    pool = inline_connection.InlineConnectionPool(LONGEST, time.monotonic)
    taken = [pool.take("home", "")]
    pool.close()
    pool.put_back(taken.pop())
    assert ends[0].recv(1, socket.MSG_DONTWAIT) == b""


def test_a_connection_in_a_reference_cycle_closes_its_socket_without_a_warning(ends):
    cycle = [inline_connection.InlineConnectionPool(LONGEST, time.monotonic).take(object(), "endpoint")]
    cycle.append(cycle)
    del cycle
    gc.collect()  # a ResourceWarning would fail the test
    ends[0].settimeout(MAX_WAIT)
    assert ends[0].recv(1) == b""
