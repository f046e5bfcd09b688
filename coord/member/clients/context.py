"""What the parts of the client service may use of the service as a whole.

What must not live here: the data of one client (`coord.member.clients.connections`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from coord.member.clients.connections import Client
from coord.wire.client_messages import ClientMessage


class ClientService(Protocol):
    @property
    def clients(self) -> Mapping[bytes, Client]:
        """Clients by the route to them."""
        ...

    @property
    def sessions(self) -> Mapping[int, Client]:
        """Clients by their attached session."""
        ...

    def readiness(self) -> str:
        """Return why the member is not ready, or ""."""
        ...

    def send(self, client: Client, message: ClientMessage) -> bool: ...

    def refuse(self, client: Client, what: str, number: int, reason: str) -> None:
        """Tell the client that its request `number` had no effect, for want of room or of a permission."""
        ...

    def forget(self, client: Client) -> None:
        """Drop a client that is gone, with all that it asked for."""
        ...
