"""The probe with which `/elected/NAME` queries other members, over a link that delays responses."""

import threading
from contextlib import closing, suppress

import pytest

import coord
from coord._client.remote import lock_probe
from support.ports import free_port
from support.tcp_proxy import TcpProxy
from support.waiting import MAX_WAIT, until


class Link(TcpProxy):
    def __init__(self, target):
        #: Responses that contain these bytes wait for `released`.
        self.holds_back = None
        self.is_holding = False
        self.released = threading.Event()
        self.ended = threading.Event()
        super().__init__(target)

    def _forward(self, piece, upward, request):
        if not upward and self.holds_back is not None and self.holds_back in piece:
            self.is_holding = True
            self.released.wait(MAX_WAIT)
        return piece

    def _end(self, source, sink):
        self.ended.set()
        super()._end(source, sink)


class Site:
    def __init__(self, local, other, link):
        self.local = local
        self.link = link
        self.hold = other.lock("the-lock").acquire()

    def holders(self, timeout=MAX_WAIT):
        return self.local.health()._probe.holders([f"tcp://127.0.0.1:{self.link.port}"], 0, "the-lock", timeout)


@pytest.fixture
def site():
    port = free_port()
    address = f"tcp://127.0.0.1:{port}"
    with (
        coord.Node(registry=None) as local,
        coord.Node("a", bind=address, peers={"a": address}, data_dir=None, registry=None) as other,
        closing(Link(port)) as link,
    ):
        yield Site(local, other, link)


def test_later_checks_need_no_handshake(site):
    assert site.holders()
    site.link.target = None
    assert site.holders()


def test_the_late_answer_to_an_earlier_check_is_ignored(site):
    def answer_is_in_flight():
        with suppress(coord.Unavailable):
            site.holders(0.3)
        return site.link.is_holding

    site.link.holds_back = b"the-lock"
    until(answer_is_in_flight)
    site.hold.release()
    site.link.released.set()
    assert site.holders() == []


def test_connections_end_with_the_member(site):
    assert site.holders()
    site.local.stop()
    assert site.link.ended.wait(MAX_WAIT)


def test_unused_connections_end(site, monkeypatch):
    monkeypatch.setattr(lock_probe, "_KEEP_SECONDS", 0.5 - MAX_WAIT)
    assert site.holders()
    assert site.link.ended.wait(MAX_WAIT)
