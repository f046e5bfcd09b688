"""Allocates transaction IDs for one process, and queues the acknowledgements that the process sends to the group.

Acknowledgements are delayed briefly, so that many transactions share one log entry.
"""

import itertools
from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import Any

from coord._client.loop import Loop
from coord._client.proposals import Maker
from coord._consensus.machine import commands
from coord._consensus.machine.transaction_table import numbers_in
from coord._durations import time_left
from coord._features.calls.caller import Caller, CallerVar
from coord.errors import CoordError

_BATCH_SECONDS = 0.1
#: How many of this process's in-doubt transactions the group keeps the outcomes of, until `resolve` has returned them.
_DOUBTS_MAX = 64
_PER_COMMAND = commands.OPERATIONS_MAX


class TransactionLedger:
    """A process's transaction IDs and pending acknowledgements. Application threads only increment a counter and append
    to queues, so a signal handler can safely interrupt them at any point."""

    def __init__(self, loop: Loop) -> None:
        self.loop = loop
        #: The IDs of the transactions whose outcome this process does not know.
        self.in_doubt: dict[str, None] = {}
        self._numbers = itertools.count(1)
        #: A session and the prefix of its transaction IDs.
        self._stem = 0, ""
        #: (id, branches that have committed, whether the group may know of it)
        self._closed: deque[tuple[str, Sequence[str], bool]] = deque()
        self._flush_scheduled = False
        # Only the event loop's thread writes these fields.
        self._ceiling = 0
        self._open: set[int] = set()
        self._unanswered = 0
        # A stop changes the session's state before it closes the session.
        loop.post(lambda: loop.local.own.watchers.append(lambda lease, state: self._flush()))

    def stem(self, caller: Caller, timeout: float | None) -> str:
        """Return the ID prefix for the current session. Queries the group once per session; may raise Unavailable."""
        loop = self.loop
        loop.check()
        deadline = caller.shared_deadline(loop, timeout)
        caller.await_session(deadline)
        while (known := self._stem)[0] != (session := loop.engine.numbering.session):
            if loop.local.own.is_open:
                seconds = time_left(deadline, loop.clock(), at_least=_BATCH_SECONDS)
                if (stem := caller.consensus("transactions").stem(session, seconds)) is not None:
                    self._stem = session, stem
                    continue
            if loop.clock() >= deadline:
                raise caller.no_answer(True, timeout)
            loop.back_off(min(_BATCH_SECONDS / 2, deadline - loop.clock()))
            loop.check()
        return known[1]

    def allocate_id(self, caller: Caller, timeout: float | None) -> str:
        """Allocate a transaction ID. The caller must later pass it to `close` or `mark_in_doubt`."""
        return f"{self.stem(caller, timeout)}-{next(self._numbers)}"

    def close(
        self, id: str, finished: Sequence[str] = (), *, known: bool = True, outcome: str = "", immediately: bool = False
    ) -> None:
        """Record that this process has finished with a transaction and no longer needs the group's record of it.

        `finished` lists its committed branches, `known` is whether the group may know of it, and `outcome` is the label
        for the metrics.
        """
        if outcome:
            self.count(outcome)
        self._closed.append((id, finished, known))
        if immediately:
            self.loop.post(self._flush)
        elif not self._flush_scheduled:
            self._flush_scheduled = True
            self.loop.later(_BATCH_SECONDS, self._flush)

    def mark_in_doubt(self, id: str) -> None:
        self.in_doubt[id] = None
        self.count("in_doubt")
        for oldest in list(self.in_doubt)[:-_DOUBTS_MAX]:
            self.mark_resolved(oldest)

    def mark_resolved(self, id: str) -> None:
        """Record that the transaction's outcome is now known, regardless of which process ran it."""
        if self.in_doubt.pop(id, False) is None:
            self.close(id)

    def count(self, outcome: str) -> None:
        self.loop.engine.counters.transaction_ended(outcome)

    def send(self, maker: Maker, *arguments: Any) -> None:
        """Send an idempotent command to the group, retrying until it is delivered. Does not block."""
        self.loop.post(partial(self._submit, maker, arguments))

    def settle(self, deadline: float) -> None:
        """Block until the group has received this process's pending commands, or until `deadline`."""
        if self._closed or self._unanswered:
            self.loop.call(self._flush, deadline - self.loop.clock())
            self.loop.when(lambda: not self._unanswered or None, deadline)

    # On the loop's thread.

    def _flush(self) -> None:
        self._flush_scheduled = False
        finished: list[tuple[str, str]] = []
        opened = 0
        while self._closed:
            id, branches, known = self._closed.popleft()
            session, number = numbers_in(id)
            opened = max(opened, session * known)
            finished += [(id, branch) for branch in branches]
            self._open.update(range(self._ceiling + 1, number))
            self._open.discard(number)
            self._ceiling = max(self._ceiling, number)
        if opened:
            exceptions = sorted(self._open)
            ceiling = self._ceiling if len(exceptions) <= _PER_COMMAND else exceptions[_PER_COMMAND] - 1
            for start in range(0, len(finished) or 1, _PER_COMMAND):
                some = finished[start : start + _PER_COMMAND]
                self._submit(commands.acknowledge, (some, opened, ceiling, exceptions[:_PER_COMMAND]))

    def _submit(self, maker: Maker, arguments: tuple[Any, ...]) -> None:
        def answered(reply: Any) -> None:
            self._unanswered -= 1
            if reply is None or isinstance(reply, CoordError):
                self.loop.later(_BATCH_SECONDS, partial(self._submit, maker, arguments))

        self._unanswered += 1
        if not self.loop.engine.submit(maker, arguments, answered):
            answered(None)


LEDGERS: CallerVar[dict[Loop, TransactionLedger]] = CallerVar(dict, per_lifetime=True)


def ledger_of(caller: Caller) -> TransactionLedger:
    loop = caller.running_loop()
    ledgers = LEDGERS.get(caller)
    return ledgers.get(loop) or ledgers.setdefault(loop, TransactionLedger(loop))
