"""Lets a loop sleep and wake without a transport, in a group that is stored in etcd or PostgreSQL."""

from abc import ABC, abstractmethod
from typing import Any

from coord.transports.poller import Poller


class Wakeups(ABC):
    """The methods of `Transport` that a `Loop` calls. No frames arrive: connections register with `poller` instead."""

    def __init__(self) -> None:
        self.poller = Poller()
        self.wake = self.poller.wake
        self.poll = self.poller.poll

    def start(self) -> None:  # noqa: B027
        """Do nothing, because the engine opens the connections."""

    @abstractmethod
    def close(self) -> None: ...

    @abstractmethod
    def abandon(self) -> None: ...

    def receive(self, limit: int) -> list[Any]:
        return []

    def events(self) -> list[Any]:
        return []

    def dropped(self) -> dict[str, int]:
        return {}
