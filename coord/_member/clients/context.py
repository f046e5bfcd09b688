"""The interface through which components access the client service."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from coord._consensus.wire.client_messages import ClientMessage
from coord._member.clients.connections import AttachedClient


class ClientService(Protocol):
    @property
    def clients(self) -> Mapping[bytes, AttachedClient]:
        """The clients, keyed by connection."""
        ...

    @property
    def sessions(self) -> Mapping[int, AttachedClient]:
        """The clients, keyed by attached session."""
        ...

    def readiness(self) -> str:
        """Return the reason why the member is not ready, or "" if it is ready."""
        ...

    def send(self, client: AttachedClient, message: ClientMessage) -> bool: ...

    def refuse(self, client: AttachedClient, what: str, number: int, reason: str) -> None:
        """Notify the client that its request `number` was rejected because of a limit or a missing permission."""
        ...

    def forget(self, client: AttachedClient) -> None:
        """Remove a disconnected client and all its pending requests."""
        ...
