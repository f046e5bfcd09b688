"""The base class of the ORM participants. Each of them delegates to an inner participant for the database driver."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any

from coord._extensions.transactions.participants.base import Participant, Xid

type Adapt = Callable[[Any], Participant]


class Wrapper(ABC):
    """Forwards every method that a subclass does not define to the inner participant, including optional methods."""

    _inner: Participant
    _prepared = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    @abstractmethod
    def _flush(self) -> None:
        """Flush the ORM's pending changes. Raise TransactionAborted if the ORM's state does not allow a commit."""

    def tpc_prepare(self) -> None:
        self._flush()
        self._inner.tpc_prepare()
        self._prepared = True

    def tpc_commit(self, xid: Xid | None = None) -> None:
        if xid is None and not self._prepared:
            self._flush()
        self._inner.tpc_commit(xid)
