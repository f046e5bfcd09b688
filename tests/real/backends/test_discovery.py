"""Peer lists as strings: valid and invalid forms, and DNS servers that are slow, incomplete or wrong."""

import argparse
import socket
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

import coord
from coord import peer_list
from coord.cli.cluster.settings import add_arguments, settings_of
from coord.errors import ConfigurationError, Unavailable
from coord.peer_list import DnsName, Peers, find, read, resolve

ABC = {"a": "tcp://10.0.0.1:7400", "b": "tcp://10.0.0.2:7400", "c": "tcp://10.0.0.3:7400"}
PODS = {f"app-{number}": f"tcp://app-{number}.app:7400" for number in range(3)}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (",".join(f"{name}={address}" for name, address in ABC.items()), ABC),
        (" a = tcp://10.0.0.1:7400 ,".replace(" = ", "="), {"a": ABC["a"]}),
        ("a=ipc:///run/x=y", {"a": "ipc:///run/x=y"}),
        ("app-{0..2}.app:7400", PODS),
        ("tcp://app-{0..2}.app:7400", PODS),
        ("app-{0..1}.app:7400,other=tcp://10.0.0.9:1", {**dict(list(PODS.items())[:2]), "other": "tcp://10.0.0.9:1"}),
        ("h{08..10}:1", {"h08": "tcp://h08:1", "h09": "tcp://h09:1", "h10": "tcp://h10:1"}),
        ("n{0..2}=tcp://10.0.0.{4..6}:7400", {f"n{i}": f"tcp://10.0.0.{4 + i}:7400" for i in range(3)}),
        ("n{1..3}=ipc:///run/{1..3}.sock", {f"n{i}": f"ipc:///run/{i}.sock" for i in (1, 2, 3)}),
        (
            "r{1..2}-{0..1}.app:1",
            {f"r{rack}-{number}": f"tcp://r{rack}-{number}.app:1" for rack in (1, 2) for number in (0, 1)},
        ),
    ],
)
def test_lists_and_patterns(text: str, expected: dict[str, str]) -> None:
    found = read(text)
    assert isinstance(found, Peers)
    assert found == expected
    assert found.source == "peers"
    # The order follows the string, so it is the same on every host.
    assert list(found) == list(expected)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("", "peers lists no members; use a=tcp://"),
        (" , ", "peers lists no members"),
        ("tcp://10.0.0.1:7400", "'tcp://10.0.0.1:7400' is not NAME=ADDRESS or a pattern"),
        ("a=", "'a=' is not NAME=ADDRESS"),
        ("=tcp://10.0.0.1:7400", "is not NAME=ADDRESS"),
        ("a=tcp://10.0.0.1:1,a=tcp://10.0.0.2:1", "'a' is named twice"),
        ("app-{0..2}.x:1,app-{2..3}.x:1", "'app-2' is named twice"),
        ("app-{2..0}.app:7400", "{2..0} in 'app-{2..0}.app:7400' counts down"),
        ("app-{0..99}.app:7400", "expands to more than 99 members"),
        ("app-{0..9}-{0..9}.app:7400", "expands to more than 99 members"),
        ("app-{0..999999}.app:7400", "expands to more than 99 members"),
        ("app-{0..2}-{a,b}.app:7400", "has braces that are not a numeric range"),
        ("app-{0..2}-{x}.app:7400", "has braces that are not a numeric range"),
        ("app-{0..2}.app", "'tcp://app-0.app' has no port"),
        ("n{0..2}=tcp://10.0.0.{4..5}:7400", "gives 3 names and 2 addresses"),
        ("n=tcp://10.0.0.{4..5}:7400", "gives 1 names and 2 addresses"),
        (f"{'x' * 254}-{{0..1}}:1", "is not a valid member name"),
        ("dns+tcp://app.internal:7400", "does not specify how many members there are (1 to 99)"),
        ("dns+tcp://app.internal:7400?members=0", "does not specify how many members there are"),
        ("dns+tcp://app.internal:0?members=3", "port 0"),
        ("dns+tcp://app.internal?members=3", "is not dns+tcp://HOST:PORT?members=N"),
        ("dns+udp://app.internal:1?members=3", "is not dns+tcp://HOST:PORT?members=N"),
        ("dns+srv://_coord._tcp.example", "requires SRV records, which Python's standard library cannot query. Use"),
    ],
)
def test_invalid_lists_are_rejected_with_a_reason(text: str, words: str) -> None:
    with pytest.raises(ConfigurationError) as refused:
        read(text)
    assert str(refused.value).startswith("peers")
    assert words in str(refused.value)


def test_peers_are_read_from_an_environment_variable() -> None:
    environment = {"COORD_PEERS": "app-{0..2}.app:7400", "EMPTY": " ", "LOOP": "env:LOOP"}
    found = read("env:", environment=environment)
    assert isinstance(found, Peers)
    assert found == PODS
    assert found.source == "peers, from the environment variable COORD_PEERS"
    for text, words in (("env:OTHER", "OTHER is not set"), ("env:EMPTY", "not set"), ("env:LOOP", "refers to another")):
        with pytest.raises(ConfigurationError, match=words):
            read(text, environment=environment)
    with pytest.raises(ConfigurationError, match=r"^peers, from the environment variable BAD: 'x' is not NAME=ADDRESS"):
        read("env:BAD", environment={"BAD": "x"})


# DNS. All responses are simulated.


WANTED = DnsName("app.internal", 7400, 3, "peers")
HOSTS = ["app-0.app.internal", "app-1.app.internal", "app-2.app.internal"]


def test_parsing_makes_no_dns_query(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*arguments: object, **more: object) -> None:
        raise AssertionError("a DNS query was sent")

    monkeypatch.setattr(socket, "getaddrinfo", fail)
    monkeypatch.setattr(socket, "getnameinfo", fail)
    assert read("dns+tcp://app.internal:7400?members=3") == WANTED
    assert find("app-{0..2}.app:7400") == PODS
    coord.Node(
        "app-0",
        bind="ipc:///tmp/never-bound",
        peers="dns+tcp://app.internal:7400?members=3",
        data_dir=None,
        registry=None,
    )


def test_each_host_of_a_dns_name_becomes_a_member() -> None:
    asked: list[str] = []

    def look_up(host: str) -> list[str]:
        asked.append(host)
        return HOSTS

    found = resolve(WANTED, 60.0, look_up)
    assert found == {f"app-{i}": f"tcp://app-{i}.app.internal:7400" for i in range(3)}
    assert found.source == "the DNS name app.internal"
    assert asked == ["app.internal"]


def test_resolve_waits_until_all_members_are_listed() -> None:
    """The pods of a new group are created one by one, and the first must not bootstrap a group of its own."""
    answers: list[list[str] | OSError] = [OSError("not yet"), HOSTS[:1], HOSTS[:2], HOSTS]

    def look_up(host: str) -> list[str]:
        answer = answers.pop(0)
        if isinstance(answer, OSError):
            raise answer
        return answer

    assert list(resolve(WANTED, 60.0, look_up)) == ["app-0", "app-1", "app-2"]
    assert not answers


@pytest.mark.parametrize(
    ("hosts", "words"),
    [
        ([*HOSTS, "app-3.app.internal"], "has 4 members .* instead of 3"),
        (["app.one", "app.two", "app.three"], "app.two and tcp://app.one:7400, would both be called 'app'"),
    ],
)
def test_too_many_hosts_and_duplicate_names_are_rejected(hosts: list[str], words: str) -> None:
    with pytest.raises(ConfigurationError, match=words):
        resolve(WANTED, 60.0, lambda host: hosts)


@pytest.mark.parametrize(
    ("hosts", "words"), [(HOSTS[:2], "it lists app-0.app.internal, app-1.app.internal"), ([], "it lists none")]
)
def test_resolve_times_out_with_too_few_members(hosts: list[str], words: str) -> None:
    with pytest.raises(Unavailable, match=f"did not list 3 members within 1 s: {words}. Configure DNS"):
        resolve(WANTED, 1.0, lambda host: hosts)


def test_a_name_server_that_never_answers_does_not_hold_up_the_start() -> None:
    answer = threading.Event()

    def look_up(host: str) -> list[str]:
        answer.wait(60.0)
        return HOSTS

    began = time.monotonic()
    try:
        with pytest.raises(Unavailable, match="no name server has answered"):
            resolve(WANTED, 1.0, look_up)
    finally:
        answer.set()
    assert time.monotonic() - began < 30.0, "resolve waited for the name server beyond its timeout"


def test_host_names_come_from_reverse_records(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each host is listed once, whatever its address family. An address without a reverse record is an error."""
    reverse = {"10.0.0.1": "APP-0.app", "10.0.0.2": "app-1.app", "fd00::1": "app-0.app"}
    addresses = list(reverse)

    def forward(host: str, port: None, *, type: int) -> list[tuple[object, ...]]:
        assert (host, type) == ("app.internal", socket.SOCK_STREAM)
        families = [socket.AF_INET6 if ":" in address else socket.AF_INET for address in addresses]
        return [(family, 1, 6, "", (address, 0)) for family, address in zip(families, addresses, strict=True)]

    def backward(address: tuple[str, int], flags: int) -> tuple[str, str]:
        assert flags == socket.NI_NAMEREQD
        if address[0] not in reverse:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return reverse[address[0]], "0"

    monkeypatch.setattr(socket, "getaddrinfo", forward)
    monkeypatch.setattr(socket, "getnameinfo", backward)
    assert peer_list.host_names("app.internal") == ["app-0.app", "app-1.app"]
    addresses.append("10.0.0.9")
    with pytest.raises(Unavailable, match=r"within 1 s: .*Name or service not known"):
        resolve(WANTED, 1.0)


# `coord.Node` accepts every form.


def test_a_node_accepts_peers_as_a_string() -> None:
    node = coord.Node(
        "a", bind="ipc:///tmp/never-bound", peers="a=ipc:///tmp/never-bound", data_dir=None, registry=None
    )
    assert node._backend._addresses == {"a": "ipc:///tmp/never-bound"}
    pods = coord.Node("app-1", bind="ipc:///tmp/never-bound", peers="app-{0..2}.app:7400", data_dir=None, registry=None)
    assert pods._backend._addresses == PODS
    found = read("app-{0..2}.app:7400")
    assert isinstance(found, Peers)
    assert (
        coord.Node("app-1", bind="ipc:///tmp/x", peers=found, data_dir=None, registry=None)._backend._addresses == PODS
    )
    with pytest.raises(ConfigurationError, match="does not name this member, 'b'"):
        coord.Node("b", bind="ipc:///tmp/x", peers="app-{0..2}.app:7400", data_dir=None, registry=None)
    with pytest.raises(ConfigurationError, match=r"^peers: 'x' is not NAME=ADDRESS"):
        coord.Node("b", bind="ipc:///tmp/x", peers="x", data_dir=None, registry=None)


def resolved_to(addresses: dict[str, str]) -> Callable[[DnsName, float], Peers]:
    def answer(wanted: DnsName, timeout: float) -> Peers:
        assert wanted == WANTED
        return Peers(addresses, "the DNS name app.internal")

    return answer


def test_a_node_resolves_when_it_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    node = coord.Node(
        "app-0", bind="tcp://127.0.0.1:0", peers="dns+tcp://app.internal:7400?members=3", data_dir=None, registry=None
    )
    monkeypatch.setattr(peer_list, "resolve", resolved_to({"b": "tcp://127.0.0.1:1"}))
    with pytest.raises(ConfigurationError, match="does not name this member, 'app-0'"):
        node.start()
    monkeypatch.setattr(peer_list, "resolve", resolved_to({**PODS, "app-0": "tcp://127.0.0.1:9"}))
    node.start()
    try:
        assert [member.name for member in node.status().members] == sorted(PODS)
    finally:
        node.stop()


def test_find_parses_and_resolves(monkeypatch: pytest.MonkeyPatch) -> None:
    assert find("app-{0..2}.app:7400") == PODS
    monkeypatch.setattr(peer_list, "resolve", resolved_to(ABC))
    assert find("dns+tcp://app.internal:7400?members=3") == ABC


def test_the_command_line_accepts_the_same_strings(tmp_path: Path) -> None:
    parser = argparse.ArgumentParser()
    add_arguments(parser)

    def settings(*flags: str, **environment: str) -> object:
        return settings_of(parser.parse_args(["-d", "/d", *flags]), environment).peers

    assert settings("--peers", "app-{0..2}.app:7400") == PODS
    assert settings(COORD_PEERS="app-{0..2}.app:7400") == PODS
    assert settings("--peers", "dns+tcp://app.internal:7400?members=3") == replace(WANTED, field="--peers")
    with pytest.raises(ConfigurationError, match=r"^COORD_PEERS: 'x' is not NAME=ADDRESS"):
        settings(COORD_PEERS="x")
    file = tmp_path / "coord.toml"
    file.write_text("peers = 'app-{0..2}.app:7400'\n")
    assert settings("--config", str(file)) == PODS
