"""The state of one leadership term. `coord._features.elections.candidate` starts and ends terms."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord._features.elections.leadership import Leadership
    from coord._platform.scopes import Scope


class Term:
    """A leadership term, from the campaign until all its work has stopped. Guarded by the candidate's condition."""

    def __init__(self) -> None:
        self.leadership: Leadership
        self.elected = False
        #: The reason why the term has ended or is ending.
        self.ending = ""
        #: The lease has expired, so another candidate may lead.
        self.expired = False
        #: The number of running or queued tasks, including hook calls and the body of `run` or `lead`.
        self.tasks = 0
        #: The scope of the body of `run` or `lead`, while it is running.
        self.body: Scope | None = None
        #: Whether `tasks` includes the body.
        self.counts_body = False
        #: The term ended before its first hook was called, so no hook is called.
        self.skipped = False
        #: The number of `on_elected` hooks that have been called, and the one that is running.
        self.called = 0
        self.hook: Callable[..., object] | None = None
        #: An `on_elected` hook raised an exception.
        self.failed = False
        self.successor = ""
        #: An operator has ended the term.
        self.is_transferred = False
        #: The `on_stuck` action has been taken.
        self.is_stuck = False
        #: The work is being recorded as a failure until it stops.
        self.is_listed_as_stuck = False
        #: Stops answering transfer requests.
        self.stop_answering: Callable[[], None] = lambda: None
        #: All work has stopped, and the lock is released or lost.
        self.finished = False
        #: This is a forked child, and the term is the parent's.
        self.inherited = False
        #: The coordinator is stopping.
        self.is_stopped = False
        #: The term has ended because the process has stopped serving.
        self.is_paused = False
