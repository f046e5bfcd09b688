"""Combines the transactions of runs that are due together, so that they share log entries."""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from coord._client.loop import Loop
from coord._concurrency.threads import copy_error
from coord._consensus.machine import commands, replies
from coord._features.calls.caller import Caller
from coord._features.calls.config_writes import outcome
from coord._features.config.config_map import Transaction, changes_of
from coord.errors import CoordError

#: The most conditions and writes in one batch. etcd checks a condition for each, and allows 128.
_SIZE_MAX = 120
_NOT_SENT: replies.Reply = (replies.BAD_COMMAND,)


class _Part(NamedTuple):
    compares: tuple[Any, ...]
    operations: tuple[Any, ...]
    deadline: float
    done: Callable[[Any], None]


class Batcher:
    """Sends one batch at a time. The transactions that arrive in the meantime form the next batch."""

    def __init__(self, caller: Caller, loop: Loop) -> None:
        self._caller, self._loop = caller, loop
        self._queue: deque[_Part] = deque()
        self._in_flight = False

    def commit(self, transaction: Transaction) -> int:
        """Block, return and raise like `Transaction.commit`."""
        caller, waiter, (compares, operations) = self._caller, self._loop.waiter(), changes_of(transaction)
        self._loop.post(partial(self._add, _Part(compares, operations, caller.deadline(self._loop, None), waiter.done)))
        if not waiter.wait(caller.default_timeout):
            raise caller.no_answer(False, None)
        if isinstance(waiter.answer, CoordError):
            raise copy_error(waiter.answer)
        reply = waiter.answer
        if reply[0] != replies.OK:
            # The batch had no effect, and any part may be the cause.
            reply = caller.write(commands.transaction, (compares, operations), None)
        return outcome(reply, caller.view.config)[1]

    # -- on the loop's thread

    def _add(self, part: _Part) -> None:
        self._queue.append(part)
        self._send()

    def _send(self) -> None:
        queue, now = self._queue, self._loop.clock()
        while queue and queue[0].deadline <= now:
            queue.popleft()
        if self._in_flight or not queue:
            return
        batch, size = [], 0
        while queue and (size := size + len(queue[0].compares) + len(queue[0].operations)) <= _SIZE_MAX:
            batch.append(queue.popleft())
        arguments = sum((part.compares for part in batch), ()), sum((part.operations for part in batch), ())
        try:
            self._in_flight = self._loop.engine.submit(commands.transaction, arguments, partial(self._answered, batch))
        except CoordError:  # the batch is too large
            self._in_flight = False
        if not self._in_flight:
            self._answered(batch, _NOT_SENT)

    def _answered(self, batch: list[_Part], reply: Any) -> None:
        self._in_flight = False
        for part in batch:
            part.done(reply)
        self._send()
