"""The steps that make up writes and linearizable reads. Threads and asyncio tasks use the same steps.

A procedure that waits is a generator. It yields a `WaitStep`, and receives whether the answer came in time; or it
yields a function that may block, and receives its result. `run` drives it on a thread, and `coord.aio.bridge` in a
task. A driver that is interrupted closes the generator, which then withdraws its request.

These are hot paths. A thread waits without yielding, and no generator returns a value, which would cost an exception.
"""

from collections.abc import Callable, Generator
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal, Protocol

from coord._client.loop import Loop
from coord._client.proposals import EXPIRED, WITHDRAWN, Maker, Proposal
from coord._client.reads import Read
from coord._client.view import ConsensusView
from coord._concurrency.threads import Waiter, copy_error
from coord._consensus.machine.replies import DENIED, intent_in
from coord._features.running import lost_terms
from coord.errors import CoordError


class ResponseWaiter(Protocol):
    """A waiter for a thread or a task. `done` delivers the response."""

    answer: Any

    def done(self, answer: Any) -> None: ...


@dataclass(slots=True, eq=False, repr=False)
class WaitStep[W: ResponseWaiter]:
    """An instruction to wait up to `seconds` for a waiter to receive its response."""

    waiter: W
    seconds: float


type Steps = Generator[Any, Any]
#: Sends a write from the calling thread, and returns the reply; None if the loop has taken the write over.
type InlineWrite = Callable[[Loop, Proposal, float], Any]


class RequestSender(Protocol):
    """The part of `coord._features.calls.caller.Caller` that these steps use."""

    default_timeout: float

    def consensus(self, feature: Literal["transactions"]) -> ConsensusView: ...
    def deadline(self, loop: Loop, timeout: float | None) -> float: ...
    def read_deadline(self, loop: Loop, timeout: float | None) -> float: ...
    def require_time(self, timeout: float | None) -> None: ...
    def await_session(self, deadline: float) -> None: ...
    def no_answer(self, unsent: bool, timeout: float | None) -> CoordError: ...
    def queue_full(self) -> CoordError: ...


def run(steps: Steps) -> None:
    """Run the steps on the current thread."""
    try:
        step = next(steps, None)
        while step is not None:
            step = steps.send(step.waiter.wait(step.seconds) if type(step) is WaitStep else step())
    except StopIteration:
        return
    except BaseException:
        steps.close()
        raise


def write(
    caller: RequestSender,
    loop: Loop,
    maker: Maker,
    arguments: tuple[Any, ...],
    timeout: float | None,
    replies: list[Any],
    new_waiter: Callable[[], ResponseWaiter],
    inline: InlineWrite | None = None,
    retry: bool = True,
) -> Steps:
    """Send a command, and append the state machine's reply to `replies`.

    Raises Unavailable if the command will never take effect, and OutcomeUnknown if it was sent but timed out.

    retry: while undecided transactions lock the command's keys, wait for their decision and resend the command. The
        last reply is the result.
    """
    deadline = caller.deadline(loop, timeout)
    if not (caller.default_timeout if timeout is None else timeout):
        caller.require_time(timeout)
    while True:
        if not loop.local.own.is_open:
            yield partial(caller.await_session, deadline)
            if loop.clock() >= deadline:
                raise caller.no_answer(True, timeout)
        waiter, proposal, is_full = new_waiter(), None, False
        try:
            proposal = (loop.propose if inline is None else loop.begin)(maker, arguments, waiter.done, 0.0)
            if proposal is None:
                is_full, inline = True, None  # a write that had to wait is never sent inline
                proposal = yield partial(propose_until, loop, maker, arguments, waiter.done, deadline)
                if proposal is None:
                    raise caller.queue_full()
            reply = None if inline is None else inline(loop, proposal, deadline)
            if reply is not None:
                answered = True
            elif type(waiter) is Waiter:
                answered = lost_terms.wait(loop, waiter, deadline - loop.clock())
            else:
                answered = yield WaitStep(waiter, deadline - loop.clock())
            unsent = not answered and loop.stop_waiting(proposal)
        except BaseException:
            if proposal is not None:
                loop.stop_waiting(proposal)
            elif not is_full:
                _withdraw_unreturned(loop, waiter.done)
            raise
        reply = reply or waiter.answer  # the reply may have come just after the timeout
        if reply is None or reply is EXPIRED or reply is WITHDRAWN:
            raise caller.no_answer(unsent or reply is WITHDRAWN, timeout)
        if isinstance(reply, CoordError):
            raise copy_error(reply)
        replies.append(reply)
        if not retry or reply[0] != DENIED:
            return
        view = caller.consensus("transactions")
        if not (yield partial(view.await_decision, intent_in(reply), deadline)) or loop.clock() >= deadline:
            return


def propose_until(
    loop: Loop, maker: Maker, arguments: tuple[Any, ...], done: Callable[[Any], None], deadline: float
) -> Proposal | None:
    """Queue a command that expires at `deadline`. Return None if the queue is full until then."""
    try:
        # The proposal expires by itself, because a task that is cancelled during this wait cannot withdraw it.
        return loop.propose(maker, arguments, done, deadline - loop.clock(), deadline)
    except BaseException:
        _withdraw_unreturned(loop, done)
        raise


def _withdraw_unreturned(loop: Loop, done: Callable[[Any], None]) -> None:
    """End a proposal whose creation a signal handler interrupted.

    Its sequence number would otherwise hold back the low-water mark, which would soon block all writes.
    """
    for proposal in loop.engine.numbering.made_for(done):
        loop.stop_waiting(proposal)


def confirm_reads(
    caller: RequestSender, loop: Loop, timeout: float | None, new_waiter: Callable[[], ResponseWaiter]
) -> Steps:
    """Wait until the local state includes every write that the group had committed when this was called."""
    if loop.clock() < loop.engine.reads_until:
        return
    deadline = caller.read_deadline(loop, timeout)
    waiter = new_waiter()
    read = Read(waiter.done)
    loop.read(read)
    try:
        left = deadline - loop.clock()
        answered = lost_terms.wait(loop, waiter, left) if type(waiter) is Waiter else (yield WaitStep(waiter, left))
    finally:
        read.abandoned = True
    if not answered:
        raise caller.no_answer(True, timeout)
    if waiter.answer is not None:
        raise copy_error(waiter.answer)
