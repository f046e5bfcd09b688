"""A client that reconnects to a recovered or new group at the same address discards its state of the old group."""

import queue
import shutil
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import coord
from coord._consensus.wire.client_codec import encode
from coord._consensus.wire.client_messages import HELLO, Busy
from coord._features.calls.caller import caller_of
from coord.cli.main import main
from support.ports import free_port
from support.waiting import until

OPTIONS = coord.Options(default_timeout=60.0, session_ttl=300.0, wal_segment_bytes=64 << 10)


@pytest.fixture
def port(monkeypatch: pytest.MonkeyPatch) -> int:
    real = socket.getaddrinfo

    def resolve(host: str, *rest: Any, **more: Any) -> Any:
        return real("127.0.0.1" if host == "orders.test" else host, *rest, **more)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    return free_port()


@pytest.fixture
def client(port: int) -> Iterator[coord.Client]:
    made = coord.Client(f"dns+tcp://orders.test:{port}", options=OPTIONS, cache=[""], registry=None)
    yield made
    made.stop(0)


def member(port: int, directory: Path) -> coord.Node:
    return coord.Node("a", bind=f"tcp://127.0.0.1:{port}", data_dir=directory, options=OPTIONS, registry=None)


def test_a_recovered_group_ends_holds_and_rolls_back_caches_and_watches(
    client: coord.Client, port: int, tmp_path: Path
) -> None:
    with member(port, tmp_path / "a") as node:
        node.config["kept"] = "old"
    shutil.copytree(tmp_path / "a", tmp_path / "survivor")
    assert main(["recover", "--force-new-cluster", "--yes-i-know", "coord", "-d", str(tmp_path / "survivor")]) == 0
    seen: dict[str, object] = {}
    with member(port, tmp_path / "a"):
        client.start(60)
        client.config["kept"], client.config["lost"] = "new", 1
        client.config.watch(initial=True, callback=lambda event: seen.update({event.key: event.value}))
        until(lambda: seen == {"kept": "new", "lost": 1})
        hold = client.lock("l").acquire()
        token = hold.token
    with member(port, tmp_path / "survivor"):
        until(lambda: seen == {"kept": "old", "lost": None})
        assert not hold.held()
        assert dict(client.config.items()) == {"kept": "old"}
        with client.lock("l") as again:
            assert again.token > token


def test_a_new_group_ends_watches_and_restores_memberships(client: coord.Client, port: int, tmp_path: Path) -> None:
    ends: queue.SimpleQueue[object] = queue.SimpleQueue()
    with member(port, tmp_path / "old"):
        client.start(60)
        for number in range(50):
            client.config["key"] = number
        client.config.watch(callback=lambda event: None, on_end=ends.put)
        party = client.party("workers", "here")
        party.join()
        election = client.election("e")
        election.volunteer()
        until(election.leader)
        assert client.config["key"] == 49
    with member(port, tmp_path / "new") as node:
        assert isinstance(ends.get(timeout=60), coord.IdentityError)
        assert client.config.get("key") is None
        node.config["key"] = "new"
        until(lambda: client.config.get("key") == "new")
        until(lambda: list(node.party("workers").members().values()) == ["here"])
        until(node.election("e").leader)
        client.stop()


def test_a_frame_of_another_group_from_the_attached_address_detaches_the_client(client, port, tmp_path) -> None:
    """The client may have missed the end of the old connection, and would otherwise wait for three pings."""
    with member(port, tmp_path / "a"):
        client.start(60).config["key"] = 1
        loop = caller_of(client).running_loop()
        connection = loop.engine.connection

        def receive() -> str | None:
            successor = connection.identity._replace(name="a", group_number=connection.identity.group_number ^ 2)
            frame = encode(successor, connection.identity.name, Busy("query", 0, HELLO))
            connection.receive(connection.selector.attached_address, frame)
            return connection.selector.attached_address

        assert loop.call(receive, 60) is None
        assert client.config.get("key", linearizable=True) == 1
