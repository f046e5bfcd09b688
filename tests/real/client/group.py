"""Groups of members in this process, and their clients."""

import threading
from typing import Any

import coord
from coord._backends.client import ClientBackend, check_addresses
from coord._platform.clock import clock
from coord.transports.base import Arrival
from coord.transports.dialer import Dialer
from coord.transports.inline_connection import InlineConnection
from support.node_group import Group
from support.waiting import until


class PartitionableDialer(Dialer):
    """Silently drops incoming frames while `deaf` is set, and outgoing frames while `mute` is set."""

    deaf = False
    mute = False

    def send(self, peer: str, frame: bytes) -> bool:
        return True if self.mute else super().send(peer, frame)

    def borrow_inline_connection(self, peer: str) -> InlineConnection | None:
        return None if self.deaf or self.mute else super().borrow_inline_connection(peer)

    def receive(self, limit: int) -> list[Arrival]:
        arrived = super().receive(limit)
        return [] if self.deaf else arrived


class PartitionableBackend(ClientBackend):
    def _transport(self) -> PartitionableDialer:
        self.network = PartitionableDialer(max_frame_bytes=self._caller.options.max_frame_bytes, clock=clock)
        return self.network


class PartitionableClient(coord.Client):
    """A client that can be partitioned from its group."""

    def __init__(self, addresses, *, group="coord", name=None, options=None, **settings):
        super().__init__(addresses, group=group, name=name, options=options, **settings)
        self._backend = PartitionableBackend(self, check_addresses(addresses), name=name, **settings)

    @property
    def network(self) -> PartitionableDialer:
        return self._backend.network

    def cut_off(self) -> None:
        self.network.deaf = self.network.mute = True

    def reconnect(self) -> None:
        self.network.deaf = self.network.mute = False
        self.network.wake()

    def detach(self) -> None:
        """Make the client leave its member and attach to another, without waiting."""

        def leave() -> None:
            remote = self._caller.view.remote
            if remote.connection.selector.attached_address is not None:
                remote.connection._detach("the test wants another")

        self._caller.running_loop().post(leave)

    def move(self) -> None:
        """Detach, and wait until the client is attached to another member."""
        home = self.home
        self.detach()
        until(lambda: self.home not in (None, home), "the client to attach to another member")


class ClientGroup(Group):
    """Members a, b and c, and clients that are stopped with them."""

    def __init__(self, directory: str, **arguments: Any) -> None:
        super().__init__(directory, **arguments)
        self.clients: list[PartitionableClient] = []

    def make_client(self, name: str = "client", **arguments: Any) -> PartitionableClient:
        """Return a client that is not started."""
        addresses = arguments.pop("addresses", list(self.peers.values()))
        client = PartitionableClient(addresses, name=name, options=arguments.pop("options", self.options), **arguments)
        self.clients.append(client)
        return client

    def client(self, name: str = "client", **arguments: Any) -> PartitionableClient:
        return self.make_client(name, **arguments).start()

    def close(self) -> None:
        threads = [threading.Thread(target=client.stop) for client in self.clients]
        for client in self.clients:
            if hasattr(client, "network"):
                client.reconnect()
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        super().close()
