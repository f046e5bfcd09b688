"""Refuses a write that was meant to be part of the transaction whose `with` block it is in."""

import os
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from coord._consensus.names import OWN_PREFIX
from coord._features.calls.caller import Caller
from coord._features.running.enclosing import enclosing_works


class EmptyBlock:
    """The part of a transaction's `with` block before its first change."""

    def __init__(self) -> None:
        self._scope: tuple[object, ...] | None = None

    def start(self, caller: Caller) -> None:
        self._scope = _scope_of(caller)
        _blocks.set((*(each for each in _blocks.get() if (block := each()) and block._scope), weakref.ref(self)))

    def end(self) -> None:
        """Allow direct writes again, in every copy of the context. Idempotent."""
        self._scope = None


#: The references are weak, because an interrupt can skip the end of a block.
_blocks: ContextVar[tuple[weakref.ref[EmptyBlock], ...]] = ContextVar("coord.empty_blocks", default=())


@contextmanager
def outside_blocks() -> Iterator[None]:
    """Allow direct writes in code that only borrows the thread of a block, as a simulated event does."""
    token = _blocks.set(())
    try:
        yield
    finally:
        _blocks.reset(token)


def _scope_of(caller: Caller) -> tuple[object, ...]:
    # A job that the block calls, a forked child and another coordinator write independently of the transaction.
    return caller, os.getpid(), enclosing_works()


def check_direct_write(caller: Caller, key: object) -> None:
    """Raise RuntimeError in an `EmptyBlock`. A commit, which has no `key` of type str, and coord's own keys pass."""
    for each in _blocks.get():
        if (block := each()) is None or block._scope is None:
            continue
        if isinstance(key, str) and not key.startswith(OWN_PREFIX) and block._scope == _scope_of(caller):
            raise RuntimeError(
                "Cannot write directly to the config map in the block of a transaction that is still empty, because "
                "the write would not be part of the transaction. Nothing was written. Use `with config.transaction() "
                "as change: change.put(key, value)`, or move the write out of the block."
            )
