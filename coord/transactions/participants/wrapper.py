"""The base of the ORM participants, which delegate to the participant of the driver's connection."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any

from coord.transactions.participants.base import Participant, Xid

Adapt = Callable[[Any], Participant]


class Wrapper(ABC):
    """Forwards every method that a subclass does not define, including the optional ones."""

    _inner: Participant
    _prepared = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    @abstractmethod
    def _flush(self) -> None:
        """Send the ORM's pending changes. Raise TransactionAborted if its state rules out a commit."""

    def tpc_prepare(self) -> None:
        self._flush()
        self._inner.tpc_prepare()
        self._prepared = True

    def tpc_commit(self, xid: Xid | None = None) -> None:
        if xid is None and not self._prepared:
            self._flush()
        self._inner.tpc_commit(xid)
