"""The state of one term of office. `coord.api.candidate` starts and ends terms."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from coord.api.leadership import Leadership
    from coord.system.scopes import Scope


class Term:
    """A term of office, from standing for election to the end of all its work. Guarded by the candidate's condition."""

    def __init__(self) -> None:
        self.leadership: Leadership
        self.elected = False
        #: Why it has ended, or is ending.
        self.ending = ""
        #: The lease is over, so another candidate may lead.
        self.over = False
        #: How many tasks run or are queued: calls of hooks, and the body of `run` or `lead`.
        self.tasks = 0
        #: That body, while it runs.
        self.body: Scope | None = None
        #: The term ended before its first hook was called, so no hook is called.
        self.skipped = False
        #: A hook for `on_elected` raised.
        self.failed = False
        self.successor = ""
        #: All work has stopped, and the lock is released or lost.
        self.finished = False
        #: This is a forked child, and the term is the parent's.
        self.inherited = False
