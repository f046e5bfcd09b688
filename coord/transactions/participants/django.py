"""A Django connection as a participant."""

from __future__ import annotations

import sys

from coord.errors import ConfigurationError, TransactionAborted
from coord.transactions.participants.base import Xid, in_transaction
from coord.transactions.participants.wrapper import Adapt, Wrapper


class DjangoConnection(Wrapper):
    """The block is an `atomic()` to Django: blocks within it are savepoints, and `on_commit` waits for its end."""

    def __init__(self, alias: str, adapt: Adapt) -> None:
        django = sys.modules["django.db"]
        self._wrapper = django.connections[alias]
        if not self._wrapper.get_autocommit() or self._wrapper.in_atomic_block:
            raise ConfigurationError(f"{in_transaction()}, or enlist outside atomic() and ATOMIC_REQUESTS")
        self._atomic = django.transaction.atomic(using=alias)
        self._inner = adapt(self._wrapper.connection)

    def tpc_begin(self, xid: Xid) -> None:
        self._atomic.__enter__()
        self._wrapper.connection.rollback()  # on SQLite, Django has begun a transaction, which is still empty
        self._inner.tpc_begin(xid)

    def release(self, committed: bool) -> None:
        try:
            self._inner.release(committed)
        finally:
            self._wrapper.set_rollback(not committed)
            self._atomic.__exit__(None, None, None)

    def _flush(self) -> None:
        if self._wrapper.needs_rollback:
            raise TransactionAborted("Django has marked the transaction for a rollback")
