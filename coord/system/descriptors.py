"""File descriptors that every forked child closes, whenever the fork happens.

A child that kept the file descriptor of a lock would hold that lock after its parent's death.
"""

from __future__ import annotations

import os
from contextlib import suppress

from coord.system import forks

#: The owners with open file descriptors. A lock may be left open on purpose, so they are referenced strongly.
_owners: set[Descriptors] = set()


class Descriptors:
    """The open files of one owner."""

    def __init__(self) -> None:
        self._open: set[int] = set()

    def open(self, path: str, flags: int, mode: int = 0o600) -> int:
        """Like `os.open`."""
        forks.mind(self)
        with forks.postponed():
            descriptor = os.open(path, flags | os.O_CLOEXEC, mode)
            self._open.add(descriptor)
            _owners.add(self)
        return descriptor

    def close(self, descriptor: int) -> None:
        """Like `os.close`. Does nothing if a fork has closed the file: its number may be in use again."""
        with forks.postponed():
            if descriptor in self._open:
                self._open.discard(descriptor)
                if not self._open:
                    _owners.discard(self)
                os.close(descriptor)

    def _let_go_in_child(self) -> None:
        _owners.discard(self)
        while self._open:
            with suppress(OSError):
                os.close(self._open.pop())
