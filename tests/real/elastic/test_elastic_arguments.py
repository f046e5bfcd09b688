"""The arguments of an elastic group: defaults, invalid combinations, and keys for generated names."""

import socket
from pathlib import Path
from typing import Any

import pytest

import coord
import coord.aio
from coord._backends.dns_seeds import DnsSeeds, parse_dns
from coord._backends.member_config import MemberConfig, check_member_keys, check_seeding, generate_name
from coord._consensus.raft.membership import is_long, is_name
from coord._member.seeds import Seeds

DNS = "dns+tcp://orders:7400"
STATIC = {"seeds": ["tcp://127.0.0.1:1", "tcp://127.0.0.1:2"], "name": "a", "bind": "tcp://127.0.0.1:1"}
VALID: dict[str, Any] = {"seeds": DNS, "voters": 3, "insecure": True}
SECRET = "5e" * 32
PUBLIC = coord.Keys(SECRET).public


@pytest.mark.parametrize(
    ("arguments", "seeds"),
    [
        ({}, Seeds(expect=3, voters=3)),
        ({"voters": 7}, Seeds(expect=7, voters=7)),
        ({"expect": 1}, Seeds(expect=1, voters=3)),
        ({"join": True}, Seeds(expect=0, voters=3)),
        ({"on_majority_lost": "recover"}, Seeds(expect=3, voters=3, recover=True)),
        ({"insecure": False, "bind": "tcp://127.0.0.1:7400"}, Seeds(expect=3, voters=3)),
        ({"bind": "tcp://eth0:8000", "advertise": "tcp://10.0.0.1:7400"}, Seeds(expect=3, voters=3)),
        (STATIC, Seeds(tuple(STATIC["seeds"]), expect=2, voters=3)),
        ({**STATIC, "voters": None}, Seeds(tuple(STATIC["seeds"]), expect=2)),
        ({"seeds": None, "voters": None}, None),
    ],
)
def test_valid_arguments(arguments: dict[str, Any], seeds: Seeds | None) -> None:
    assert check_seeding(MemberConfig(data_dir="state", **VALID | arguments)) == seeds


@pytest.mark.parametrize("make", [coord.open, coord.Node, coord.aio.open, coord.aio.Node])
@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        *(({"voters": voters}, "expected 3, 5 or 7") for voters in (0, 1, 2, 4, 9, -3, 3.0, "3", True, False)),
        ({"voters": None}, "needs voters="),
        ({"seeds": None}, "needs seeds="),
        ({**STATIC, "seeds": None, "peers": {"a": STATIC["bind"]}}, "cannot be combined with peers="),
        ({"peers": "dns+tcp://orders:7400?members=3"}, "cannot be combined with peers="),
        ({"leave_on_stop": True}, "Remove leave_on_stop"),
        ({"on_majority_lost": "panic"}, 'expected "wait" or "recover"'),
        ({**STATIC, "on_majority_lost": "recover"}, "needs DNS seeds"),
        ({**STATIC, "name": None}, "which requires name= and bind="),
        ({"seeds": "tcp://orders:7400"}, "or use seeds='dns\\+tcp://HOST:PORT'"),
        ({"expect": 0}, "expect=0"),
        ({"data_dir": None}, "data_dir"),
        ({"insecure": False}, "needs keys"),
        ({"insecure": False, "advertise": "tcp://127.0.0.1:7400"}, "needs keys"),
        ({"insecure": False, "bind": "tcp://0.0.0.0:7400"}, "there are no keys"),
        ({"bind": "tcp://127.0.0.1:7401"}, "does not use the port"),
        ({"bind": "ipc:///run/coord"}, "does not use the port"),
        ({"bind": "tcp://localhost:7400"}, "lists IP addresses"),
        ({"advertise": "tcp://pod:7400"}, "cannot match a DNS record"),
        ({"advertise": "tcp://10.0.0.1:7401"}, "cannot match a DNS record"),
        ({"seeds": "dns+tcp://orders"}, "is not dns\\+tcp://HOST:PORT"),
    ],
)
def test_invalid_arguments(make: Any, arguments: dict[str, Any], error: str, tmp_path: Path) -> None:
    with pytest.raises(coord.ConfigurationError, match=error):
        make(**{"data_dir": tmp_path / "state", **VALID, **arguments})
    assert not list(tmp_path.iterdir())


def test_a_constructor_neither_resolves_nor_writes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: pytest.fail("a lookup"))
    coord.Node(data_dir=tmp_path / "state", **VALID)
    coord.open(data_dir=tmp_path / "state", lazy=True, **VALID).stop()
    coord.Client(DNS)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("given", [DNS, f" {DNS},\n", [DNS], (DNS,)])
def test_forms_of_a_dns_name(given: object) -> None:
    assert parse_dns(given, "seeds") == DnsSeeds("orders", 7400)


def test_a_full_name_keeps_its_trailing_dot() -> None:
    assert parse_dns("dns+tcp://orders.shop.svc.:1", "seeds") == DnsSeeds("orders.shop.svc.", 1)


@pytest.mark.parametrize(
    ("given", "error"),
    [
        ([DNS, "tcp://10.0.0.1:7400"], "Pass it as the only address"),
        (["tcp://10.0.0.1:7400", DNS], "Pass it as the only address"),
        (f"{DNS}?members=3", "takes no parameters"),
        ("dns+srv://orders", "SRV"),
        ("dns+tcp://10.0.0.1:7400", "instead of a host name"),
        *(
            (f"dns+tcp://{rest}", "is not dns")
            for rest in ("a:0", "a:65536", ":1", "a..b:1", "a b:1", "[::1]:1", "a" * 64 + ":1", "a." * 128 + ":1")
        ),
    ],
)
def test_malformed_dns_names(given: Any, error: str) -> None:
    with pytest.raises(coord.ConfigurationError, match=f"addresses: .*{error}"):
        coord.Client(given)


@pytest.mark.parametrize(
    ("host", "prefix"),
    [("orders-7d4b.shop.local", "orders-7d4b-"), ("x" * 200, "x" * 26 + "--" + "x" * 26 + "-"), ("ü ~", "node-")],
)
def test_generated_names_are_valid_and_distinct(host: str, prefix: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: host)
    name = generate_name()
    assert name.startswith(prefix) and is_name(name) and not is_long(name)
    assert name != generate_name()


def test_a_member_pattern_admits_only_matching_names_with_its_key() -> None:
    client = b"\xc1" * 32
    keys = coord.Keys(SECRET, members={"orders-*": PUBLIC.hex()}, clients={"*": client.hex()})
    assert keys.of_member("orders-1") == keys.of_member(None) == [PUBLIC]
    assert keys.may_speak_as(PUBLIC, "orders-1") and keys.may_speak_as(PUBLIC, "worker~1")
    assert not keys.of_member("billing-1") and not keys.may_speak_as(PUBLIC, "billing-1")
    assert keys.may_speak_as(client, "orders-1~1") and not keys.may_speak_as(client, "orders-1")


def test_a_key_list_must_cover_the_generated_name(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "orders-1")
    keys = coord.Keys(SECRET, members={"orders-*": PUBLIC.hex()})
    assert check_member_keys(MemberConfig(keys=keys, **VALID)) is keys
    with pytest.raises(coord.ConfigurationError, match=rf"member \* {PUBLIC.hex()}"):
        check_member_keys(MemberConfig(keys=coord.Keys(SECRET, members={"orders-1": PUBLIC.hex()}), **VALID))
