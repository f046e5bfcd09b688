"""Marker mode: the table `coord_decisions`, in which a database keeps its identity and the outcomes of transactions.

No row "abort" is ever deleted: the process that it stops may only be paused.
"""

from __future__ import annotations

import secrets
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from typing import Any

from coord.errors import TransactionAborted
from coord.transactions.participants.base import MARKABLE, Xid

CREATE = "CREATE TABLE IF NOT EXISTS coord_decisions (id TEXT PRIMARY KEY, outcome TEXT NOT NULL)"
_INSERT = "INSERT INTO coord_decisions VALUES (?, ?) ON CONFLICT DO NOTHING"
_SELECT = "SELECT outcome FROM coord_decisions WHERE id = ?"
#: Within the limit of older SQLites on a statement's parameters.
_DELETED_AT_ONCE = 900


class DecisionTable(ABC):
    """What `MarkableParticipant` adds to a participant, in SQL that SQLite and PostgreSQL share."""

    guarantee = MARKABLE
    _identity = ""

    @abstractmethod
    def _read(self, sql: str, *parameters: str) -> list[Any]:
        """Outside a transaction: the first column of each row."""

    @abstractmethod
    def _write(self, sql: str, *parameters: str) -> None:
        """Run a statement in a durable transaction of its own."""

    @abstractmethod
    def _change(self, sql: str, *parameters: str) -> int:
        """Run a statement in the open transaction; the number of rows that it changed."""

    def _identify(self) -> str:
        """The table must exist."""
        if not (found := self._read(_SELECT, "identity")):
            self._write(_INSERT, "identity", secrets.token_hex(8))
            found = self._read(_SELECT, "identity")
        self._identity = str(found[0])
        return self._identity

    def mark(self, id: str) -> None:
        # With the identity, because the block may have changed which table this name means.
        if not self._change(
            "INSERT INTO coord_decisions SELECT ?, 'commit' FROM coord_decisions WHERE id = 'identity' AND outcome = ? "
            "ON CONFLICT DO NOTHING",
            id,
            self._identity,
        ):
            raise TransactionAborted("recovery has aborted it first, or the decision table is another one now", True)

    def decide(self, id: str) -> bool:
        if not (found := self._read(_SELECT, id)):
            self._write(_INSERT, id, "abort")
            found = self._read(_SELECT, id)
        # No row: it was a commit that the group has mirrored meanwhile, and the group ignores this answer.
        return found != ["abort"]

    def marked(self) -> Sequence[str]:
        return self._read("SELECT id FROM coord_decisions WHERE outcome = 'commit'")

    def unmark(self, ids: Sequence[str]) -> None:
        for start in range(0, len(ids), _DELETED_AT_ONCE):
            some = ids[start : start + _DELETED_AT_ONCE]
            self._write(f"DELETE FROM coord_decisions WHERE id IN ({', '.join('?' * len(some))})", *some)

    def tpc_recover(self) -> Iterable[Xid]:
        return ()
