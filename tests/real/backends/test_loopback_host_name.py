"""Messages and checks on a host whose own name resolves to a loopback address, as on Debian."""

import errno
import socket

import pytest

import coord
from coord._backends.discovery import locate
from coord._backends.dns_seeds import DnsSeeds
from coord._backends.member_config import MemberConfig
from coord.cli.diagnostics.checks import ERROR, PASSED, WARNING, MemberSetup, check_addresses
from coord.cli.diagnostics.dns_check import check_dns
from coord.cli.diagnostics.measure import probe_members
from coord.transports.address import explain_bind, parse_bind
from support.ports import free_port
from support.waiting import MAX_WAIT, until

EVERYWHERE = "tcp://0.0.0.0:7400"
OWN = "tcp://web-1:7400"


@pytest.fixture(autouse=True)
def own_name(monkeypatch):
    # Debian uses 127.0.1.1, but only Linux can listen there.
    resolve = socket.getaddrinfo

    def getaddrinfo(host, *arguments, **more):
        return resolve("127.0.0.1" if host == "web-1" else host, *arguments, **more)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


@pytest.mark.parametrize(("host", "bind"), [("web-1", "0.0.0.0"), ("10.0.0.1", "10.0.0.1"), ("localhost", "localhost")])
def test_the_suggested_bind_is_not_the_host_name(host, bind):
    with pytest.raises(coord.ConfigurationError, match=f"Try bind='tcp://{bind}:7400'"):
        coord.Node("a", peers={"a": f"tcp://{host}:7400", "b": "tcp://web-2:7400"})


@pytest.mark.parametrize("number", [errno.EADDRINUSE, errno.EADDRNOTAVAIL, errno.EACCES])
def test_no_remedy_turns_a_reachable_address_into_loopback(number):
    assert "127." not in explain_bind(parse_bind("tcp://10.0.0.1:7400"), "bind", number, "failed")


def test_a_member_that_binds_to_the_name_starts_and_warns(caplog):
    with coord.Node("a", bind=f"tcp://web-1:{free_port()}", insecure=True, registry=None):
        until(lambda: "resolves to the loopback address 127.0.0.1" in caplog.text)


def test_the_name_still_needs_keys():
    with pytest.raises(coord.ConfigurationError, match="may be reachable"):
        coord.Node("a", bind=OWN)


@pytest.mark.parametrize(
    ("bind", "listed", "resolved", "mark"),
    [
        (EVERYWHERE, OWN, ("127.0.1.1", "10.0.0.2"), PASSED),
        ("tcp://10.0.0.1:7400", OWN, ("127.0.1.1", "10.0.0.2"), PASSED),
        (OWN, OWN, ("127.0.1.1", "127.0.1.1"), PASSED),
        (OWN, OWN, ("127.0.1.1", "10.0.0.2"), ERROR),
        (OWN, "tcp://10.0.0.1:7400", ("10.0.0.1", "10.0.0.2"), ERROR),
        (EVERYWHERE, "tcp://127.0.1.1:7400", ("127.0.1.1", "10.0.0.2"), ERROR),
        ("tcp://127.0.0.1:7400", "tcp://10.0.0.1:7400", ("10.0.0.1", "10.0.0.2"), WARNING),
    ],
)
def test_doctor_checks_where_the_member_listens(bind, listed, resolved, mark):
    setup = MemberSetup("/", name="a", bind=bind, peers={"a": listed, "b": "tcp://web-2:7400"})
    assert check_addresses(setup, {"a": resolved[:1], "b": resolved[1:]}).mark == mark


def test_dns_seeds_that_are_the_host_name_are_reported(caplog):
    locate(MemberConfig(seeds="dns+tcp://web-1:7400"), MAX_WAIT)
    until(lambda: "this member advertises 127.0.0.1" in caplog.text)
    finding = check_dns(MemberSetup("/", bind=EVERYWHERE, dns=DnsSeeds("web-1", 7400)), {}, MAX_WAIT)
    assert finding.mark == WARNING and "/etc/hosts" in finding.fix


def test_doctor_names_the_setting_of_a_member_with_a_wildcard_address():
    assert "COORD_PEERS" in probe_members({"b": EVERYWHERE}, "coord", None, MAX_WAIT)["b"].problem


def test_a_loopback_address_that_replaces_the_stored_address_is_reported(tmp_path, caplog):
    port = free_port()
    settings = {"bind": f"tcp://127.0.0.1:{port}", "data_dir": tmp_path / "a", "registry": None}
    with coord.Node("a", advertise=f"tcp://web-1:{port}", **settings) as node:
        node.cluster.add("b", f"tcp://127.0.0.1:{free_port()}", learner=True, timeout=MAX_WAIT)
    with coord.Node("a", **settings):
        until(lambda: f"has changed from tcp://web-1:{port} to tcp://127.0.0.1:{port}" in caplog.text)
