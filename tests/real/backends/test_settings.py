"""Invalid settings are rejected at construction or start, with a message that names the field and the fix."""

import os
import socket
from pathlib import Path
from typing import Any

import pytest

import coord
from support.node_fixtures import Nodes
from support.ports import free_addresses
from support.waiting import MAX_WAIT

ADDRESS = "tcp://127.0.0.1:7400"
THREE: dict[Any, str] = {"a": ADDRESS, "b": "tcp://127.0.0.1:7401", "c": "tcp://127.0.0.1:7402"}


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"bind": "127.0.0.1:7400"}, "does not start with tcp:// or ipc://"),
        ({"bind": "tcp://127.0.0.1"}, "has no port"),
        ({"bind": "tcp://127.0.0.1:99999"}, "above 65535"),
        ({"bind": 7400}, "is not a string"),
        ({"bind": None}, "bind is missing"),
        ({"bind": "tcp://10.1.2.3:7400"}, "insecure=True"),
        ({"advertise": "tcp://*:7400"}, "advertise"),
        ({"peers": {**THREE, "b": "tcp://127.0.0.1:0"}}, r"peers\['b'\]: .* has port 0"),
        ({"peers": {**THREE, "b": "tcp://0.0.0.0:7401"}}, "every interface"),
        ({"peers": {**THREE, "b": "tcp://[::1:7401"}}, r"peers\['b'\]"),
        ({"peers": {**THREE, "b c": ADDRESS}}, "'b c' is not a valid name"),
        ({"peers": {**THREE, 4: ADDRESS}}, "4 is not a valid name"),
        ({"peers": {"b": ADDRESS}}, "does not name this member, 'a'"),
        ({"peers": THREE, "expect": 1}, "a majority, from 2 to 3"),
        ({"peers": THREE, "expect": 4}, "a majority, from 2 to 3"),
        ({"peers": THREE, "expect": True}, "the number of initial members"),
        ({"peers": {**THREE, "c": THREE["b"]}}, "more than one member"),
        ({"peers": list(THREE)}, "peers"),
        ({"name": "a b"}, "name='a b'"),
        ({"name": ""}, "name=''"),
        ({"name": "x" * 254}, "1 to 253"),
        ({"name": None}, "name is missing"),
        ({"group": ""}, "group=''"),
        ({"group": "g" * 256}, "255 bytes"),
        ({"group": None}, "group=None"),
        ({"keys": object()}, "keys"),
    ],
)
def test_refused_at_construction(changes: dict[str, Any], text: str) -> None:
    settings: dict[str, Any] = {"name": "a", "bind": ADDRESS, "peers": THREE, "registry": None, **changes}
    with pytest.raises(coord.ConfigurationError, match=text):
        coord.Node(settings.pop("name"), **settings)


def test_a_file_in_place_of_the_data_directory_is_rejected(nodes: Nodes) -> None:
    (nodes.directory / "a").write_text("mine")
    with pytest.raises(coord.ConfigurationError, match="a file is in the way"):
        nodes.start("a")
    assert (nodes.directory / "a").read_text() == "mine"


def test_a_directory_with_unrelated_files_is_rejected(nodes: Nodes) -> None:
    (nodes.directory / "a").mkdir()
    (nodes.directory / "a" / "thesis.txt").write_text("mine")
    with pytest.raises(coord.ConfigurationError, match=r"thesis\.txt"):
        nodes.start("a")
    assert os.listdir(nodes.directory / "a") == ["thesis.txt"]


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"group": "other"}, "belongs to group 'coord', not 'other'"),
        ({"peers": None}, "with different initial members"),
    ],
)
def test_the_directory_of_another_group(nodes: Nodes, changes: dict[str, Any], text: str) -> None:
    nodes.start("a")[0].stop()
    with pytest.raises(coord.IdentityError, match=text):
        nodes.make("a", **changes).start()
    nodes.start("a")


def test_the_directory_of_another_member(nodes: Nodes) -> None:
    nodes.start("a")[0].stop()
    with pytest.raises(coord.IdentityError, match="belongs to member 'a', not 'b'"):
        nodes.make("b", data_dir=nodes.directory / "a").start()


def test_a_directory_in_use(nodes: Nodes) -> None:
    (first,) = nodes.start("a")
    with pytest.raises(coord.IdentityError, match=f"in use by this process .pid {os.getpid()}.*coord.from_env"):
        nodes.start("a")
    assert first.status().name == "a"
    first.stop()
    nodes.start("a")


def test_a_port_in_use(nodes: Nodes) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        address = f"tcp://127.0.0.1:{taken.getsockname()[1]}"
        with pytest.raises(coord.ConfigurationError, match=f"another process listens on {address}"):
            nodes.make("a", bind=address).start()
    # The failed start has released the data directory.
    nodes.start("a")


def test_an_ephemeral_port_is_reported(nodes: Nodes, caplog: pytest.LogCaptureFixture) -> None:
    """An outgoing connection could take the port while the member restarts."""
    lowest = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    # Find a free ephemeral port.
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    assert port >= lowest
    nodes.make("a", bind=f"tcp://127.0.0.1:{port}").start()
    assert f"port {port} is in the ephemeral range" in caplog.text


def test_a_bind_address_that_differs_from_peers_is_reported(nodes: Nodes, caplog: pytest.LogCaptureFixture) -> None:
    elsewhere = next(free_addresses())
    for more, told in (({"advertise": nodes.peers["a"]}, False), ({}, True)):
        caplog.clear()
        nodes.make("a", bind=elsewhere, **more).start().stop(0.0)
        assert (f"member listens on {elsewhere}, but peers lists it at {nodes.peers['a']}" in caplog.text) is told


def test_a_bind_address_of_another_host_is_rejected(nodes: Nodes) -> None:
    with pytest.raises(coord.ConfigurationError, match="is not an address of this machine"):
        nodes.make("a", bind="tcp://192.0.2.1:7400", insecure=True).start()


@pytest.fixture
def unknown_host(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fail lookups of nowhere.invalid immediately, whatever the machine's DNS server would do."""
    real = socket.getaddrinfo

    def getaddrinfo(host: str, *arguments: Any, **flags: Any) -> Any:
        if host == "nowhere.invalid":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return real(host, *arguments, **flags)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


@pytest.mark.usefixtures("unknown_host")
def test_an_unresolvable_bind_name_is_rejected(nodes: Nodes) -> None:
    with pytest.raises(coord.ConfigurationError, match=r"nowhere\.invalid"):
        nodes.make("a", bind="tcp://nowhere.invalid:7400", insecure=True).start()


@pytest.mark.usefixtures("unknown_host")
def test_a_peer_whose_name_cannot_be_resolved_is_waited_for(nodes: Nodes) -> None:
    nodes.peers["c"] = "tcp://nowhere.invalid:7402"
    a, _ = nodes.start("a", "b", expect=2)
    assert a.config.put("k", 1, timeout=MAX_WAIT) > 0


def test_a_group_of_one_keeps_its_data_across_a_restart(tmp_path: Path) -> None:
    with coord.Node("a", data_dir=tmp_path / "a", registry=None) as node:
        node.config["k"] = 1
    with coord.Node("a", data_dir=tmp_path / "a", registry=None) as node:
        assert node.config["k"] == 1
