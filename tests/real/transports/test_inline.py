"""A side connection, whatever its other end does; and who gets it."""

import socket
import time

import pytest

from coord.transports import inline_connection
from coord.transports.direct import LENGTH
from support.waiting import MAX_WAIT

LONGEST = 100


@pytest.fixture
def ends(monkeypatch):
    """The other end of each connection that is dialled."""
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
    ("said", "answer"),
    [
        (LENGTH.pack(2) + b"ok", b"ok"),
        (b"", None),
        (LENGTH.pack(2) + b"o", None),
        (LENGTH.pack(2) + b"ok, and more", None),
        (LENGTH.pack(LONGEST + 1) + bytes(LONGEST + 1), None),
    ],
    ids=["whole", "hangs up", "hangs up half way", "says more", "too long"],
)
def test_only_one_whole_frame_is_an_answer(ends, said, answer):
    connection = inline_connection.InlineConnectionPool(LONGEST, time.monotonic).take("home", "")
    ends[0].sendall(said)
    ends[0].shutdown(socket.SHUT_WR)
    assert connection.exchange(b"?", MAX_WAIT) == answer


def test_one_caller_has_it_and_one_that_is_lost_is_dialled_anew(ends):
    now = 0.0
    lender = inline_connection.InlineConnectionPool(LONGEST, lambda: now)
    first = lender.take("home", "")
    assert lender.take("home", "") is None
    lender.put_back(first)
    assert lender.take("home", "") is first
    now += inline_connection.REDIAL_SECONDS
    assert lender.take("home", "") not in (first, None)


def test_that_to_a_former_home_is_closed(ends):
    lender = inline_connection.InlineConnectionPool(LONGEST, time.monotonic)
    lender.put_back(lender.take("former", ""))
    assert lender.take("home", "").main_connection == "home"
    assert ends[0].recv(1, socket.MSG_DONTWAIT) == b""


def test_one_that_comes_back_after_the_end_is_closed(ends):
    lender = inline_connection.InlineConnectionPool(LONGEST, time.monotonic)
    taken = [lender.take("home", "")]
    lender.close()
    lender.put_back(taken.pop())
    assert ends[0].recv(1, socket.MSG_DONTWAIT) == b""
