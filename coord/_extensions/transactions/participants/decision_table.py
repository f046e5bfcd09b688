"""Implements marker mode with the table `coord_decisions`, which stores a database's identity and the outcomes of
transactions.

"abort" rows are never deleted, because the process that such a row fences off may only be paused.
"""

import secrets
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from itertools import batched
from typing import Any

from coord._extensions.transactions.participants.base import MARKABLE, Xid
from coord.errors import TransactionAborted

CREATE = "CREATE TABLE IF NOT EXISTS coord_decisions (id TEXT PRIMARY KEY, outcome TEXT NOT NULL)"
_INSERT = "INSERT INTO coord_decisions VALUES (?, ?) ON CONFLICT DO NOTHING"
_SELECT = "SELECT outcome FROM coord_decisions WHERE id = ?"
#: Small enough for the limit that older SQLite versions place on a statement's parameters.
_DELETE_BATCH_SIZE = 900


class DecisionTable(ABC):
    """Implements the methods of `MarkableParticipant`, in SQL that works on both SQLite and PostgreSQL."""

    guarantee = MARKABLE
    _identity = ""

    @abstractmethod
    def _read(self, sql: str, *parameters: str) -> list[Any]:
        """Run a query outside a transaction, and return the first column of each row."""

    @abstractmethod
    def _write(self, sql: str, *parameters: str) -> None:
        """Run a statement in a durable transaction of its own."""

    @abstractmethod
    def _change(self, sql: str, *parameters: str) -> int:
        """Run a statement in the open transaction, and return the number of rows that it changed."""

    def _identify(self) -> str:
        """Return the database's identity. The table must already exist."""
        if not (found := self._read(_SELECT, "identity")):
            self._write(_INSERT, "identity", secrets.token_hex(8))
            found = self._read(_SELECT, "identity")
        self._identity = str(found[0])
        return self._identity

    def mark(self, id: str) -> None:
        # Check the identity too, because the block may have changed which table this name refers to.
        if not self._change(
            "INSERT INTO coord_decisions SELECT ?, 'commit' FROM coord_decisions WHERE id = 'identity' AND outcome = ? "
            "ON CONFLICT DO NOTHING",
            id,
            self._identity,
        ):
            raise TransactionAborted("recovery has already aborted it, or the decision table has changed", True)

    def decide(self, id: str) -> bool:
        if not (found := self._read(_SELECT, id)):
            self._write(_INSERT, id, "abort")
            found = self._read(_SELECT, id)
        # A missing row was a commit that the group has recorded in the meantime, so the group ignores this result.
        return found != ["abort"]

    def marked(self) -> Sequence[str]:
        return self._read("SELECT id FROM coord_decisions WHERE outcome = 'commit'")

    def unmark(self, ids: Sequence[str]) -> None:
        for some in batched(ids, _DELETE_BATCH_SIZE):
            self._write(f"DELETE FROM coord_decisions WHERE id IN ({', '.join('?' * len(some))})", *some)

    def tpc_recover(self) -> Iterable[Xid]:
        return ()
