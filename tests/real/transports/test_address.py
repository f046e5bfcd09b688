"""Address parsing and its errors, and name resolution outside the loop's thread."""

import socket
import threading
import time
from collections.abc import Iterator
from contextlib import closing

import pytest

from coord._concurrency.dns import Lookup
from coord.errors import ConfigurationError
from coord.transports import link
from coord.transports.address import is_local, look_up, parse_bind, parse_peer
from coord.transports.zeromq import ZeroMQTransport
from support.transport_harness import GREETING, READY_ROUTER, Member, TransportHarness, poll_for, until
from support.waiting import MAX_WAIT

MALFORMED = [
    ("", "does not start with"),
    ("10.0.0.1:7400", "does not start with"),
    ("http://10.0.0.1:7400", "does not start with"),
    ("inproc://a", "does not start with"),
    ("tcp://", "has no port"),
    ("tcp://10.0.0.1", "has no port"),
    ("tcp://10.0.0.1:", "is not a host and a port"),
    ("tcp://:7400", "is not a host and a port"),
    ("tcp://10.0.0.1:x", "is not a host and a port"),
    ("tcp://10.0.0.1:-1", "is not a host and a port"),
    ("tcp://10.0.0.1:7400/", "is not a host and a port"),
    ("tcp://10.0.0.1:7400 ", "is not a host and a port"),
    ("tcp://10.0.0.1:7400;10.0.0.2:7400", "is not a host and a port"),
    ("tcp://::1:7400", "is not a host and a port"),
    ("tcp://[::1]", "is not a host and a port"),
    ("tcp://[10.0.0.1]:7400", "is not an IPv6 address"),
    ("tcp://[zz::1]:7400", "is not an IPv6 address"),
    ("tcp://10.0.0.1:65536", "above 65535"),
    ("ipc://", "has no path"),
    ("ipc://*", "has no path"),
    ("ipc://@", "has no path"),
    ("ipc://a\0b", "has no path"),
    ("ipc:///" + "x" * 107, "has 108 bytes"),
    ("ipc:///" + "ä" * 54, "has 109 bytes"),
]


@pytest.mark.parametrize(("text", "why"), MALFORMED)
def test_malformed(text: str, why: str) -> None:
    for parse, field in ((parse_bind, "bind"), (parse_peer, "peers['b']")):
        with pytest.raises(ConfigurationError) as caught:
            parse(text, field)
        assert str(caught.value).startswith(f"{field}: ")
        assert why in str(caught.value)
        assert "example" in str(caught.value)


@pytest.mark.parametrize("text", [None, 7400, b"tcp://10.0.0.1:7400", ("10.0.0.1", 7400)])
def test_an_address_must_be_a_string(text: object) -> None:
    with pytest.raises(ConfigurationError, match="is not a string"):
        parse_bind(text)


@pytest.mark.parametrize(
    "text",
    [
        "tcp://10.0.0.1:7400",
        "tcp://[::1]:7400",
        "tcp://[fe80::1%eth0]:7400",
        "tcp://a-host.example:1",
        "tcp://localhost:65535",
        "ipc:///run/app/coord.sock",
        "ipc://relative.sock",
        "ipc://@abstract",
        "ipc:///" + "x" * 106,
    ],
)
def test_peer_addresses_can_be_bound(text: str) -> None:
    assert parse_peer(text) == parse_bind(text)


@pytest.mark.parametrize("text", ["tcp://*:7400", "tcp://0.0.0.0:7400", "tcp://[::]:7400", "tcp://127.0.0.1:0"])
def test_wildcard_addresses_cannot_be_peers(text: str) -> None:
    assert parse_bind(text).text == text
    with pytest.raises(ConfigurationError, match="peers"):
        parse_peer(text)


@pytest.mark.parametrize(
    ("text", "local"),
    [
        ("ipc:///run/a.sock", True),
        ("tcp://127.0.0.1:7400", True),
        ("tcp://127.9.9.9:7400", True),
        ("tcp://[::1]:7400", True),
        ("tcp://localhost:7400", True),
        ("tcp://*:7400", False),
        ("tcp://0.0.0.0:7400", False),
        ("tcp://[::]:7400", False),
        ("tcp://10.0.0.1:7400", False),
        ("tcp://localhost.example:7400", False),
        ("tcp://lo:7400", False),
    ],
)
def test_is_local(text: str, local: bool) -> None:
    assert is_local(text) is local


def test_is_local_rejects_an_invalid_address() -> None:
    with pytest.raises(ConfigurationError):
        is_local("nonsense")


def test_ipv4_is_tried_first(monkeypatch: pytest.MonkeyPatch) -> None:
    stream = socket.SOCK_STREAM
    monkeypatch.setattr(
        socket,
        "getaddrinfo",
        lambda *_, **__: [
            (socket.AF_INET6, stream, 6, "", ("::1", 7, 0, 0)),
            (socket.AF_INET, stream, 6, "", ("127.0.0.1", 7)),
            (socket.AF_INET, stream, 6, "", ("127.0.0.1", 7)),
        ],
    )
    assert [target.endpoint for target in look_up(parse_peer("tcp://both:7"))] == ["tcp://127.0.0.1:7", "tcp://[::1]:7"]


class FakeDns:
    """A fake name server. It answers from `known`, and hangs while `answering` is clear."""

    def __init__(self) -> None:
        self.known: dict[str, list[str]] = {}
        self.lookups = 0
        self.threads: set[str] = set()
        self.answering = threading.Event()
        self.answering.set()
        self._real = socket.getaddrinfo

    def __call__(self, host: str, port: int, *, type: int = 0, flags: int = 0) -> list[tuple[object, ...]]:
        if flags & socket.AI_NUMERICHOST:
            return list(self._real(host, port, type=type, flags=flags))
        self.lookups += 1
        self.threads.add(threading.current_thread().name)
        assert self.answering.wait(MAX_WAIT)
        if host not in self.known:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (number, port)) for number in self.known[host]]


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeDns]:
    made = FakeDns()
    monkeypatch.setattr(socket, "getaddrinfo", made)
    monkeypatch.setattr(link, "RESOLVE_PAUSE", 0.02)
    yield made
    made.answering.set()


def named(address: str, host: str) -> str:
    return f"tcp://{host}:{address.rpartition(':')[2]}"


def test_a_name_is_looked_up_in_another_thread(tcp_harness: TransportHarness, dns: FakeDns) -> None:
    dns.known["b.example"] = ["127.0.0.1"]
    a, b = tcp_harness.start("a"), tcp_harness.start("b")
    a.transport.set_peers({"b": named(tcp_harness.address("b"), "b.example")})
    until(lambda: a.kinds("b") == ["up"], a, b)
    assert dns.threads == {"coord-dns"}
    assert a.transport.send("b", b"x")
    until(lambda: b.frames == [b"x"], b)


def test_a_hanging_name_server_blocks_nothing(tcp_harness: TransportHarness, dns: FakeDns) -> None:
    dns.answering.clear()
    a, b = tcp_harness.start("a"), tcp_harness.start("b")
    a.transport.set_peers({"b": tcp_harness.address("b"), "c": "tcp://c.example:7400"})
    until(lambda: a.kinds("b") == ["up"], a, b)
    assert a.transport.send("b", b"x")
    assert not a.transport.send("c", b"x")
    assert a.transport.dropped()["unresolved"] == 1
    started = time.monotonic()
    a.transport.close()
    assert time.monotonic() - started < MAX_WAIT / 2


def test_an_unknown_name_is_retried(
    tcp_harness: TransportHarness, dns: FakeDns, caplog: pytest.LogCaptureFixture
) -> None:
    a, b = tcp_harness.start("a"), tcp_harness.start("b")
    a.transport.set_peers({"b": named(tcp_harness.address("b"), "b.example")})
    until(lambda: dns.lookups >= 3, a)
    assert not a.transport.send("b", b"x")
    assert a.transport.dropped()["unresolved"] == 1
    dns.known["b.example"] = ["127.0.0.1"]
    until(lambda: a.kinds("b") == ["up"], a, b)
    assert [record.getMessage().partition(":")[0] for record in caplog.records] == ["cannot reach peer b yet"]
    assert a.lookups[0].startswith("the DNS name b.example does not resolve") and "not known" in a.lookups[0]
    assert a.lookups[-1] == ""


def test_an_interface_that_is_not_there_is_waited_for(
    tcp_harness: TransportHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The scope of an IPv6 address names an interface, which may appear later or exist only on another host."""
    real, lookups = socket.getaddrinfo, []

    def getaddrinfo(host: str, *arguments: int, **flags: int) -> object:
        lookups.append(host)
        return real(host, *arguments, **flags)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(link, "RESOLVE_PAUSE", 0.02)
    a, b = tcp_harness.start("a"), tcp_harness.start("b")
    a.transport.set_peers({"b": tcp_harness.address("b"), "c": "tcp://[fe80::1%absent0]:7400"})
    until(lambda: a.kinds("b") == ["up"] and lookups.count("fe80::1%absent0") >= 3, a, b)
    assert not a.transport.send("c", b"x")
    assert a.transport.dropped()["unresolved"] == 1


def test_a_peer_that_moves_is_followed(tcp_harness: TransportHarness, dns: FakeDns) -> None:
    """A pod restarts with the same DNS name but another IP address."""
    dns.known["b.example"] = ["127.0.0.1"]
    a, b = tcp_harness.start("a"), tcp_harness.start("b")
    address = named(tcp_harness.address("b"), "b.example")
    a.transport.set_peers({"b": address})
    until(lambda: a.kinds("b") == ["up"], a, b)
    b.transport.close()
    until(lambda: a.kinds("b")[-1] == "gone", a)
    moved = ZeroMQTransport(named(address, "127.0.0.2"))
    moved.start()
    dns.known["b.example"] = ["127.0.0.2"]
    until(lambda: a.kinds("b")[-1] == "up", a, Member(moved))
    moved.close()


@pytest.mark.parametrize("kind", ["tcp", "tcp direct"])
def test_a_check_follows_a_corrected_name(kind, tmp_path, dns: FakeDns) -> None:
    dns.known["b.example"] = ["127.0.0.1"]
    with closing(TransportHarness(kind, tmp_path)) as harness:
        a, wrong = harness.start("a"), harness.start("wrong")
        address = named(harness.address("wrong"), "b.example")
        with closing(ZeroMQTransport(named(address, "127.0.0.2"))) as transport:
            transport.start()
            b = Member(transport)
            a.transport.set_peers({"b": address, "unchecked": address})
            until(lambda: a.kinds("b") == a.kinds("unchecked") == ["up"], a, wrong)
            dns.known["b.example"] = ["127.0.0.2"]
            a.transport.check_address("b")
            until(lambda: a.kinds("b") == ["up", "down", "up"], a, b, wrong)
            assert a.transport.send("b", b"x")
            until(lambda: b.frames == [b"x"], a, b, wrong)
            assert a.kinds("unchecked") == ["up"]


@pytest.mark.parametrize("answer", [["127.0.0.2", "127.0.0.1"], [], None], ids=["listed", "empty", "failure"])
def test_a_check_keeps_a_connection_without_evidence(answer, tcp_harness, dns: FakeDns, caplog) -> None:
    dns.known["b.example"] = ["127.0.0.1"]
    a, b = tcp_harness.start("a"), tcp_harness.start("b")
    a.transport.set_peers({"b": named(tcp_harness.address("b"), "b.example")})
    until(lambda: a.kinds("b") == ["up"], a, b)
    dns.known = {} if answer is None else {"b.example": answer}
    before = dns.lookups
    until(lambda: a.transport.check_address("b") or dns.lookups >= before + 3, a, b)
    assert a.transport.send("b", b"x")
    until(lambda: b.frames == [b"x"], a, b)
    assert a.kinds("b") == ["up"]
    assert not caplog.records


def test_a_hanging_check_delays_no_frame(tcp_harness: TransportHarness, dns: FakeDns) -> None:
    dns.known["b.example"] = ["127.0.0.1"]
    a, b = tcp_harness.start("a"), tcp_harness.start("b")
    a.transport.set_peers({"b": named(tcp_harness.address("b"), "b.example")})
    until(lambda: a.kinds("b") == ["up"], a, b)
    dns.answering.clear()
    a.transport.check_address("b")
    until(lambda: dns.lookups > 1, a, b)
    assert a.transport.send("b", b"x")
    until(lambda: b.frames == [b"x"], a, b)
    assert dns.threads == {"coord-dns"}


def test_every_address_of_a_name_is_tried(tcp_harness: TransportHarness, dns: FakeDns) -> None:
    dns.known["b.example"] = ["127.0.0.3", "127.0.0.4", "127.0.0.1"]
    a, b = tcp_harness.start("a"), tcp_harness.start("b")
    a.transport.set_peers({"b": named(tcp_harness.address("b"), "b.example")})
    until(lambda: a.kinds("b") == ["up"], a, b)


def test_a_refusal_at_another_address_does_not_mean_gone(
    tcp_harness: TransportHarness, dns: FakeDns, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The name's second address refuses connections, but the peer was at the first address and may only be slow."""
    dns.known["b.example"] = ["127.0.0.1", "127.0.0.2"]
    with socket.create_server(("127.0.0.1", 0)) as listener:
        monkeypatch.setattr(link, "PROBE_PAUSE", 0.2)
        a = tcp_harness.start("a")
        a.transport.set_peers({"b": f"tcp://b.example:{listener.getsockname()[1]}"})
        accepted, _ = _accept(listener, a)
        accepted.sendall(GREETING + READY_ROUTER)
        until(lambda: a.kinds("b") == ["up"], a)
        accepted.close()
        poll_for(0.8, a)
        assert "gone" not in a.kinds("b")


def _accept(listener: socket.socket, member: Member) -> tuple[socket.socket, object]:
    listener.settimeout(0.02)
    deadline = time.monotonic() + MAX_WAIT
    while time.monotonic() < deadline:
        member.iterate()
        try:
            return listener.accept()
        except TimeoutError:
            continue
    raise AssertionError("the member did not connect")


def test_a_resolved_address_is_kept_when_dns_fails(tcp_harness: TransportHarness, dns: FakeDns) -> None:
    dns.known["b.example"] = ["127.0.0.1"]
    a, b = tcp_harness.start("a"), tcp_harness.start("b")
    a.transport.set_peers({"b": named(tcp_harness.address("b"), "b.example")})
    until(lambda: a.kinds("b") == ["up"], a, b)
    dns.known.clear()
    b.transport.close()
    until(lambda: a.kinds("b")[-1] == "gone" and dns.lookups > 3, a)
    b = tcp_harness.start("b")
    until(lambda: a.kinds("b")[-1] == "up", a, b)


def test_a_lookup_that_cannot_start_a_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    notified = threading.Event()
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        lookup = Lookup(list, notified.set)
    assert notified.is_set()
    assert (lookup.is_done, lookup.wait(MAX_WAIT), lookup.error) == (True, None, "can't start new thread")


def test_pending_lookups_are_not_repeated(tcp_harness: TransportHarness, dns: FakeDns) -> None:
    dns.answering.clear()
    a, before = tcp_harness.start("a"), set(threading.enumerate())
    a.transport.set_peers({"b": "tcp://b.example:7400"})
    for peer in "cde":
        a.transport.set_peers({peer: "tcp://c.example:7400"})
    assert [thread.name for thread in set(threading.enumerate()) - before].count("coord-dns") == 2
