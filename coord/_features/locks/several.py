"""`coordinator.locks(...)`: several locks for one block.

Each lock is an ordinary lock with a block of its own, so stops, transactions and the checks for deadlocks treat it like
any other. This module adds the order, the common timeout, and the release of a partial acquisition.
`coord._features.locks.several_ttls` makes the TTLs start with the block.
"""

import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import partial
from types import FrameType, TracebackType
from typing import Any

from coord._client.lock_request import OVER
from coord._client.loop import Loop
from coord._features.calls.caller import Caller
from coord._features.calls.steps import ResponseWaiter, Steps, run
from coord._features.locks import blocks
from coord._features.locks.hold import Hold, check_granted, claim_entry, leave
from coord._features.locks.hold_state import request_of, state_of
from coord._features.locks.lock import Lock, abandon, check_not_nested, for_application, timed_out
from coord._features.locks.lost_waits import guarded
from coord._features.locks.names import lock_name
from coord._features.locks.several_ttls import Ttls
from coord._features.running import lost_terms
from coord._features.usage.arguments import FOREVER, timeout_seconds
from coord._platform.clock import clock
from coord._platform.scopes import Scope, calling_frame
from coord._platform.statements import attach, with_backstop
from coord._text.strings import plain
from coord.errors import AlreadyHeld, CoordError

#: How long a failed acquisition waits for the group to confirm its releases, in seconds. It exceeds the timeout by this
#: much in an outage.
ROLLBACK_SECONDS = 0.5


class Request:
    """The checked arguments of `Coordinator.locks`."""

    def __init__(self, caller: Caller, names: Sequence[str], timeout: float | timedelta | None, **options: Any) -> None:
        """Check the arguments. `options` are those of `Coordinator.lock`, and apply to every lock."""
        for name in names:
            if isinstance(name, Iterable) and not isinstance(name, str | bytes):
                raise TypeError(
                    f"locks() takes each name as an argument, but got a {type(name).__name__}. Unpack it, as in "
                    "`here.locks(*names)`."
                )
        self.caller = caller
        fitted = [(lock_name(name), plain(name)) for name in names]
        #: The name of each lock by the application's name, which differs if it was shortened.
        self.given = dict(sorted((name, short) for short, name in fitted))
        #: The distinct names of the locks, in the order of their acquisition.
        self.names = list(dict.fromkeys(self.given.values()))
        self.timeout = timeout
        self.has_ttl = options.get("ttl") is not None
        self._options = options
        timeout_seconds(timeout, 0.0)
        for name in self.names or ["unnamed"]:
            self.new_lock(name)  # checks the name's prefix and the options

    def new_lock(self, name: str) -> Lock:
        return for_application(Lock(self.caller, name, **self._options))


class Progress:
    """The locks that one block has requested. Threads and tasks share it."""

    def __init__(self, request: Request) -> None:
        self._request = request
        self._locks: list[Lock] = []
        #: The results of the acquisitions, by name.
        self.holds: dict[str, Hold] = {}

    def actions(self, new_waiter: Callable[[Loop], ResponseWaiter]) -> Iterator[tuple[Lock, float] | Steps]:
        """Yield the actions that the caller must perform before its block starts.

        An action is either steps to run, or a lock with its timeout. The caller must acquire that lock, and pass the
        result to `record`.
        """
        request = self._request
        for name in request.names:
            check_not_nested(request.new_lock(name), request.timeout)  # before the wait for any earlier lock
        seconds, now = timeout_seconds(request.timeout, request.caller.default_timeout), _clock_of(request.caller)
        deadline = now() + seconds
        is_first = True
        while True:
            ttls = Ttls()
            for name in request.names:
                lock = request.new_lock(name)
                left = seconds if is_first else max(0.0, deadline - now())
                if seconds and not left:
                    raise timed_out(lock)  # a timeout of 0 would try once more, and wait for `default_timeout`
                is_first = False
                self._locks.append(lock)
                yield ttls.renewed_by(lock) if request.has_ttl else lock, -1 if seconds == FOREVER else left
                if request.has_ttl:
                    ttls.add(self.holds[name])
            if request.has_ttl:
                limit = request.caller.default_timeout
                yield ttls.restart_steps(new_waiter, min(limit, deadline - now()) if seconds else limit)
            lost = [
                lock
                for lock in self._locks
                if lock.name in ttls.unconfirmed or not _can_start_block(self.holds[lock.name])
            ]
            if not lost:
                return
            if now() >= deadline:
                raise timed_out(lost[0])
            # A lock was lost during the wait for a later one. Requesting only that lock would break the order.
            self.abandon()
            self._locks, self.holds = [], {}

    def record(self, lock: Lock, hold: Hold | None) -> None:
        if hold is None:
            raise timed_out(lock)
        self.holds[lock.name] = hold

    def result(self) -> dict[str, Hold]:
        """Return the holds by the application's names."""
        return {name: self.holds[short] for name, short in self._request.given.items()}

    def abandon(self) -> None:
        """Release the locks in the background, unless an outer block or a transaction needs them. Idempotent."""
        for lock in self._locks:
            abandon(lock)

    def rollback_steps(self) -> Steps:
        """Like `abandon`, but wait briefly, so that the locks are free when the caller gets its error."""
        self.abandon()
        if released := [hold for hold in self.holds.values() if state_of(hold).has_ended]:
            loop = state_of(released[0]).loop

            def are_free() -> bool | None:
                return all(request_of(hold).state == OVER for hold in released) or None

            yield partial(lost_terms.when, loop, are_free, loop.clock() + ROLLBACK_SECONDS)


class Releases:
    """Collects the outcomes of the releases at the end of a block."""

    def __init__(self, caller: Caller, error: BaseException | None) -> None:
        """Start the time for the releases. `error` is the block's exception."""
        self._now = _clock_of(caller)
        self._deadline = self._now() + caller.default_timeout
        self._error = error
        #: The first error of a release, which the statement raises after all releases.
        self.failure: CoordError | None = None

    def can_skip_wait(self, was_covered: bool) -> bool:
        """Return whether to release a lock in the background. In an outage, each wait would take another timeout."""
        is_decided = was_covered or self._error is not None or self.failure is not None
        return is_decided and self._now() >= self._deadline


class DirectBlock[B]:
    """A handle's open block that is not a statement, as in an `ExitStack`. Its `__exit__` does not identify it.

    Nested blocks of a re-entrant owner have the same holds, and end in reverse order. Any other second block is
    refused. It can start if the locks admit several holders, or if the first has lost or released all of them.
    """

    def __init__(self) -> None:
        #: The holds and their blocks, by process id, because a forked child does not continue its parent's blocks.
        self._open: dict[int, tuple[list[Hold], list[B]]] = {}

    def add(self, block: B, holds: list[Hold]) -> None:
        first_holds, nested = self._open.setdefault(os.getpid(), (holds, [block]))
        if first_holds != holds:
            raise AlreadyHeld(
                "An earlier block on this result of locks() has not ended. Neither block is a `with` statement, so "
                "their exits could be confused. No lock was kept. Call locks() once for each block."
            )
        if block not in nested:
            nested.append(block)

    def get(self) -> B | None:
        return next(reversed(self._nested()), None)

    def discard(self, block: B) -> None:
        if (nested := self._nested()) == [block]:
            self._open.pop(os.getpid(), None)
        elif block in nested:
            nested.remove(block)

    def _nested(self) -> list[B]:
        return self._open.get(os.getpid(), ([], []))[1]


class Locks:
    """The context manager that `Coordinator.locks` returns. Like a `Lock`, it can be reused, and shared by threads."""

    def __init__(self, request: Request) -> None:
        """Create the context manager. Applications should call `Coordinator.locks` instead."""
        self._request = request
        self._direct: DirectBlock[_Block] = DirectBlock()

    def __enter__(self) -> dict[str, Hold]:
        caller = calling_frame()
        block = _Block(self._request, self._direct)
        is_statement = attach(self, caller, block)
        try:
            holds = block.enter(Scope(caller))
            if holds and not is_statement:
                self._direct.add(block, list(holds.values()))
            return holds
        except BaseException:
            block.abandon()
            raise

    def _exit(self, block: _Block | None, caller: FrameType | None, error: BaseException | None) -> None:
        try:
            block = block or self._direct.get()
            if block is not None:
                block.leave(error)
        except BaseException:
            if block is not None:
                block.abandon()
            raise

    @with_backstop(_exit)
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._exit(None, None, error)

    def __repr__(self) -> str:
        return f"<coord locks {self._request.names!r}>"


class _Block:
    """One `with` block of a `Locks`."""

    def __init__(self, request: Request, direct: DirectBlock[_Block]) -> None:
        self._caller = request.caller
        self._direct = direct
        self._progress = Progress(request)
        self._parts: list[blocks.LockBlock] = []

    def enter(self, scope: Scope) -> dict[str, Hold]:
        progress = self._progress
        try:
            for action in progress.actions(lambda loop: loop.waiter()):
                if isinstance(action, tuple):
                    lock, timeout = action
                    progress.record(lock, lock.acquire(timeout=timeout))
                else:
                    run(guarded(self._caller, action))
        except CoordError:
            with suppress(CoordError):
                run(progress.rollback_steps())
            raise
        for name, hold in progress.holds.items():
            part = blocks.LockBlock(self, (self._caller, name), scope, hold, claim_entry(hold))
            self._parts.append(part)
            blocks.add(part)
            check_granted(hold, part.entry)
        return progress.result()

    def leave(self, error: BaseException | None) -> None:
        # A lease can run out during a release, so the first release waits until all locks have been checked.
        ending = [(part, state_of(part.hold).end_block()) for part in reversed(self._parts)]
        self._direct.discard(self)
        releases = Releases(self._caller, error)
        for part, was_covered in ending:
            blocks.remove(part)
            try:
                if not releases.can_skip_wait(was_covered):
                    leave(part.hold, error, was_covered, part.entry)
                elif part.entry is None or not part.entry.leave(was_covered):
                    part.abandon()
            except CoordError as failure:
                releases.failure = releases.failure or failure
        if releases.failure is not None:
            raise releases.failure

    def abandon(self) -> None:
        self._direct.discard(self)
        for part in self._parts:
            blocks.remove(part)
        self._progress.abandon()


def _can_start_block(hold: Hold) -> bool:
    state = state_of(hold)
    # Another attempt would only get the same hold again, from a transaction or an outer block.
    is_kept = state.uses is not None and (bool(state.uses.keepers) or len(state.uses.entries) > 1)
    return state.is_held() and (is_kept or not state.must_stop)


def _clock_of(caller: Caller) -> Callable[[], float]:
    """Return the coordinator's clock, which the test kit replaces. Never starts the coordinator."""
    return clock if caller.loop is None else caller.loop.clock
