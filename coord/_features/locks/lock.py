"""`coordinator.lock(...)`: the lock handle, and the steps of an acquisition.

Callers wait here with a single absolute deadline. `coord._client.lock_requests` tracks the requests, and
`coord._consensus.machine` grants them. The handle and `Acquisition` share a module, because both change the handle's
state.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Generator
from datetime import timedelta
from functools import partial
from operator import methodcaller
from types import FrameType, TracebackType
from typing import TYPE_CHECKING, Any, Literal, overload
from weakref import ref

from coord._client.lock_request import GRANTED, NEW, REFUSED, WAITING, LockRequest
from coord._client.stop_state import StopPhase
from coord._concurrency.threads import copy_error
from coord._consensus.machine import commands
from coord._consensus.names import ELECTION, LOCK_PREFIXES, NameKind, parse_lock
from coord._durations import in_seconds
from coord._features.calls.caller import Caller, HasCaller, caller_of
from coord._features.calls.inline_caller import send_acquire
from coord._features.calls.recall import facts_in_use
from coord._features.calls.steps import ResponseWaiter, Steps, WaitStep, run
from coord._features.locks import blocks, description, during_stop, nesting, reentry
from coord._features.locks.app_transactions import APP_TRANSACTIONS, AppTransactions
from coord._features.locks.delays import check_delay, lock_delay
from coord._features.locks.description import LockInfo
from coord._features.locks.hold import Hold, await_lease, check_granted, claim_entry, give_up, leave, why_not_held
from coord._features.locks.hold_state import Phase, request_of, state_of
from coord._features.locks.lost_waits import guarded
from coord._features.locks.names import lock_name
from coord._features.locks.nesting import NOT_REENTRANT, active_blocks
from coord._features.locks.timeouts import not_granted
from coord._features.running.recording import record_loss, record_request
from coord._features.usage import misuse
from coord._features.usage.arguments import FOREVER, check_name, check_number, check_ttl, timeout_seconds
from coord._features.usage.reserved_names import warn_if_reserved
from coord._platform.clock import clock
from coord._platform.scopes import Scope, calling_frame
from coord._platform.statements import attach, with_backstop
from coord.errors import AlreadyHeld, ConfigurationError, LockLost, LockTimeout, NotHeld

if TYPE_CHECKING:
    from coord._client.loop import Loop


#: How long a shared request waits before it checks whether it is waiting for its own caller.
_NESTED_CHECK_SECONDS = 0.25

_thread_waiter = methodcaller("waiter")


class Lock:
    """A handle on a lock. It can be created before the coordinator starts, and sends no request until `acquire`.

    The lock is owned by the handle, not by a thread. Any thread may release it, and two handles exclude each other even
    within one process. A lock with `reentrant=True` belongs to a task or thread instead; see `Coordinator.lock`.

    Concurrent `with` blocks on one handle also exclude each other. Each block has its own request and token, and
    releases exactly that hold, even if it ends on another thread. Requests are granted by priority, then in order of
    arrival.

    You can therefore share one module-level handle between requests, and hold a lock in a generator that runs on a
    thread pool. Its waiters can fill that pool, so use `async def` for a FastAPI dependency. For custom thread pools
    and direct calls of `__exit__`, see the rules for matching `with` blocks in docs/internals/design.md.

    If a `with` block ends during an outage of the group, coord waits 10 s for the group to confirm the release, and
    then logs a warning. If the hold was still valid when the block ended, your program continues normally. Otherwise,
    the `with` statement raises LockLost.

    A `with` statement or a decorator that would wait for its own block raises AlreadyHeld immediately, whatever its
    timeout. If that timeout is finite, the error is also a LockTimeout. `acquire` with a timeout and `on_busy="skip"`
    treat that lock like any busy lock. A wait without a timeout also raises AlreadyHeld for a block that the caller has
    left open in an `ExitStack` or a suspended generator. For a synchronous call on an event loop, such a wait counts
    the blocks of other tasks on that loop too.

    A shared lock can be acquired again inside its own block through another handle. If that request has no timeout and
    is queued behind a writer, it raises AlreadyHeld, because the writer is waiting for the outer block.

    A signal handler, such as Celery's soft time limit, can raise on any line. The hold of a `with lock` statement or a
    decorator still ends with its block. With `acquire`, an `ExitStack` or a direct call of `__enter__`, the lock stays
    held if the exception skips the release.
    """

    # Handles are created very often, so the fields that the constructor does not choose have their defaults here.
    _transactions: AppTransactions | None = None
    #: Whether the application chose the name, and it has one of coord's own prefixes.
    _may_be_reserved = False
    _is_optional = False
    _reentrant = False
    #: Replaces the class `Acquisition` in `acquire`. See `acquired_by`.
    _new_acquisition: Callable[..., Acquisition] | None = None
    #: The latest use of a hold through this handle, if the uses are counted.
    _entry: reentry.Entry | None = None
    _value = b""
    #: The number of `__exit__` calls that could not be matched to a block.
    _unmatched_exits = 0

    def __init__(
        self,
        coordinator: HasCaller | Caller,
        name: str,
        *,
        shared: bool = False,
        permits: int = 1,
        priority: int = 0,
        lock_delay: float | timedelta | None = None,
        fenced: bool = False,
        reclaim: bool = False,
        timeout: float | timedelta | None = -1,
        ttl: float | timedelta | None = None,
        cached: bool = False,
        metric_label: str | None = None,
        until_commit: bool = True,
        reentrant: bool = False,
    ) -> None:
        """Create a lock handle. See `Coordinator.lock` for the arguments."""
        name = lock_name(name)
        if name.startswith(ELECTION):
            raise ConfigurationError(
                f"The lock name {name!r} is invalid. The prefix {ELECTION!r} is reserved for elections."
            )
        # Handles are created very often, so default values skip the checks to save time.
        if type(permits) is not int or permits != 1:
            check_number("permits", permits, 1, commands.PERMITS_MAX)
        if type(priority) is not int or priority:
            check_number("priority", priority, -commands.PRIORITY_MAX, commands.PRIORITY_MAX)
        if shared and permits != 1:
            raise ConfigurationError(f"shared=True and permits={permits} cannot be combined. Use only one of them.")
        if cached and (permits != 1 or ttl is not None):
            raise ConfigurationError(
                "cached=True cannot be combined with permits or ttl, because the group must assign each slot and start "
                "each TTL. Remove one of the options."
            )
        if reentrant:
            if shared or permits != 1:
                raise ConfigurationError(
                    "reentrant=True cannot be combined with shared or permits, because a re-entrant lock has exactly "
                    "one owner. Remove one of the options."
                )
            self._reentrant = True
        lock_delay = check_delay(lock_delay)
        ttl = check_ttl(ttl)
        timeout = in_seconds(timeout)
        timeout_seconds(timeout, 0.0)
        self.name = name
        self.shared = bool(shared)
        self.permits = permits
        self.priority = priority
        self.fenced = bool(fenced)
        #: Seconds for which a `with` statement waits for the lock; see `Coordinator.lock`.
        self.timeout = timeout
        self._lock_delay = lock_delay
        self._ttl = ttl
        self._cached = bool(cached)
        self._metric_label = None if metric_label is None else _check_label(metric_label)
        self._reclaim = bool(reclaim)
        self._caller = caller_of(coordinator)
        self._key = self._caller, name
        self._until_commit = until_commit
        self._mutex = threading.RLock()
        self._pid = os.getpid()
        #: The latest hold, which may not be granted yet, and the thread or task that requested it (None for a `with`
        #: block).
        self._hold: Hold | None = None
        self._user: ref[Any] | None = None

    @overload
    def acquire(self, blocking: Literal[True] = True, timeout: Literal[-1] = -1) -> Hold: ...

    @overload
    def acquire(self, blocking: bool = True, timeout: float | timedelta | None = -1) -> Hold | None: ...

    def acquire(self, blocking: bool = True, timeout: float | timedelta | None = misuse.NO_TIMEOUT) -> Hold | None:
        """Acquire the lock. Returns None if it was not granted in time; the request is then withdrawn.

        blocking: whether to wait. A duration in its place, as in `acquire(0.5)`, raises TypeError.
        timeout: the limit for the whole call in seconds, which applies even if the group hangs. -1 waits forever, and
            None uses `default_timeout`. With `blocking=False` or a timeout of 0, the call tries once without queueing,
            and raises Unavailable if the group does not respond within `default_timeout`.

        On PostgreSQL, a single try waits in two cases, so that short scripts can get the lock. If the holder has not
        renewed its session for more than its `session_ttl`, as when it died while no other process was running, the
        call waits for about the longest `session_ttl` in use to confirm that. A process that started after a restart
        of PostgreSQL also waits for the delay that follows it. The call does not wait for a lease that is still
        valid, or for a lock-delay. It therefore returns None if a process is killed and quickly restarted in a new
        container, where it cannot prove its predecessor's exit. To wait for such a holder, use a blocking call with a
        timeout above `session_ttl` plus the lock-delay (20 s by default).

        If the call has to start the coordinator, it raises the error of a failed start. However, while a server such
        as gunicorn is loading the application, a call without a timeout retries until the group is available.

        Inside a Django transaction, a call without a timeout raises LockTimeout after `default_timeout`.

        Raises AlreadyHeld if this handle already holds or is acquiring the lock, or if the caller is inside a `with`
        block of the same lock and would deadlock. Raises ConfigurationError if other handles use the lock with a
        different number of permits. Can also raise QueueFull and QuotaExceeded. The request is withdrawn after any
        exception.
        """
        timeout = misuse.check_acquire(self.name, self.timeout, blocking, timeout)
        return self._acquire(new_acquisition(self, blocking, in_seconds(timeout), ref(threading.current_thread())))

    def _acquire(self, acquisition: Acquisition) -> Hold | None:
        if acquisition.waits_forever and blocks.in_tasks and acquisition.owned is None:
            nesting.check_event_loop(self, self._key)
        try:
            if acquisition.owned is not None:
                acquisition.reenter(acquisition.owned)
            elif self._transactions is None:
                run(guarded(self._caller, acquisition.steps(_thread_waiter, self._is_nested)))
            else:
                run(guarded(self._caller, self._steps_in_transactions(acquisition)))
            return acquisition.hold
        except BaseException:
            # Includes KeyboardInterrupt, which can be raised on any line.
            acquisition.cancel()
            raise

    def release(self) -> None:
        """Release the lock held by this handle or by the caller's `with` block. See `Hold.release`."""
        hold_to_release(self).release()

    def locked(self) -> bool:
        """Return whether this handle would have to wait for another holder to release the lock.

        The result comes from this member's copy of the state. The call may block for one iteration of the background
        loop or, on a client, until a member responds. If another process caches the lock, the call recalls it, which
        takes up to a second.
        """
        info = self._describe()
        if self.shared:
            return any(not holder.shared for holder in info.holders)
        return len(info.holders) >= self.permits

    def describe(self) -> LockInfo:
        """Return the lock's holders and waiters. If this handle cannot acquire the lock now, the result explains why.

        Blocks like `locked`. Raises Unavailable after `default_timeout`.
        """
        return self._describe()

    def __enter__(self) -> Hold:
        caller = calling_frame()
        block = blocks.LockBlock(self, self._key, Scope(caller))
        attach(self, caller, block)
        acquisition = Acquisition(self, True, self.timeout, None, in_block=True)
        try:
            if blocks.may_have_any(self._key) and not self._reentrant:
                self._check_not_reentered()
            blocks.add(block)
            hold = self._acquire(acquisition)
            if hold is None:
                raise timed_out(self)
            if acquisition.entry is not None:
                block.entry = claim_entry(hold)
            block.hold = hold
            check_granted(hold, block.entry)
            return hold
        except BaseException:
            blocks.remove(block)
            acquisition.cancel()
            raise

    def _exit(self, block: blocks.LockBlock | None, caller: FrameType, error: BaseException | None) -> None:
        """End a block. `block` is known if the caller is a `with` statement."""
        if not blocks.is_open(block):
            block = None
        try:
            block = block or self._ending(caller)
        finally:
            # Search again if a KeyboardInterrupt interrupted the first search.
            block = block or self._ending(caller)
            if block is not None:
                try:
                    was_covered = state_of(block.hold).end_block()
                    blocks.remove(block)
                    leave(block.hold, error, was_covered, block.entry)
                except BaseException:
                    block.abandon()
                    raise
                finally:
                    if self._unmatched_exits:
                        self._settle_unmatched(0)
            elif not self._is_acquired() and blocks.of_handle(self, self._key):
                self._settle_unmatched(1)
            elif self._reentrant:
                leave(hold_to_release(self), error)
            else:
                # `acquire()` followed by `ExitStack.push(lock)`.
                assert self._hold or self._transactions, "__exit__ was called without a matching __enter__"
                if self._hold is not None:  # a transaction may have taken the hold
                    leave(self._hold, error)

    @with_backstop(_exit)
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._exit(None, calling_frame(), error)

    def __repr__(self) -> str:
        hold = self._current_hold()
        return f"<coord.Lock {self.name!r}, {'held' if hold is not None and state_of(hold).is_held() else 'not held'}>"

    # -- internal

    def _describe(self) -> LockInfo:
        facts = facts_in_use(self._caller, self.name)
        if self._hold is not None:
            record_loss(state_of(self._hold).lost_at)
        return description.describe(facts, self)

    def _new_hold(self, loop: Loop, notify: Callable[[Any], None], wait: bool) -> Hold:
        """Create the `Hold` for a new request, without sending the request."""
        return Hold(
            self._caller,
            loop,
            notify,
            self.name,
            shared=self.shared,
            permits=self.permits,
            priority=self.priority,
            wait=wait,
            delay=lock_delay(self._lock_delay, self.fenced, loop, self._ttl),
            ttl=self._ttl,
            reclaim=self._reclaim,
            value=self._value,
            cached=self._cached,
            metric_label=self._metric_label,
        )

    def _steps_in_transactions(self, acquisition: Acquisition) -> Steps:
        """Yield the steps of a thread's acquisition, if a plugin reports the application's transactions."""
        is_limited = acquisition.limit_in_transaction()
        retained = reentry.of_this_thread(self._caller, self.name)
        if retained is not None and self.permits == 1 and retained.admits(self.shared):
            yield from acquisition.steps_to_enter(retained)
        else:
            retained = None
        if acquisition.hold is None and (retained is None or state_of(retained.hold).has_ended):
            yield from acquisition.steps(_thread_waiter, self._is_nested)
        if acquisition.hold is None and is_limited:
            raise timed_out_in_transaction(self)

    def _free(self, hold: Hold) -> None:
        """Make the handle available to other threads, because it no longer uses `hold`."""
        with self._mutex:
            if self._hold is hold:
                self._hold = None

    def _current_hold(self) -> Hold | None:
        """Return the `Hold` of the enclosing `with` block on this handle. Outside a block, return the latest `Hold`."""
        if self._reentrant and (owned := reentry.of_owner(self._caller, self.name)) is not None:
            return owned.hold
        block = blocks.innermost([block for block in active_blocks(self._key) if block.handle is self and block.hold])
        return self._hold if block is None else block.hold

    def _is_acquired(self) -> bool:
        """Return whether this handle has a hold from `acquire`."""
        if self._reentrant:
            owned = reentry.of_owner(self._caller, self.name)
            return owned is not None and owned.acquired() is not None
        return self._user is not None and self._hold is not None and not state_of(self._hold).has_ended

    def _ending(self, caller: FrameType) -> blocks.LockBlock | None:
        own, is_acquired = blocks.of_handle(self, self._key), self._is_acquired()
        block = blocks.ending(own, caller, is_acquired)
        if block is None and self._reentrant and not is_acquired:
            # The blocks of one owner have the same hold, so it does not matter which one ends.
            owned = reentry.of_owner(self._caller, self.name)
            block = next((each for each in reversed(own) if each.entry.retained is owned), None)
        return block

    def _settle_unmatched(self, more: int) -> None:
        """Add `more` to the count of unmatched `__exit__` calls. A call is unmatched if its block is unknown.

        Any open block may still be running, so the locks are released only after all blocks have exited.
        """
        with self._mutex:
            self._unmatched_exits += more
            remaining = [block for block in blocks.of_handle(self, self._key) if block.pid == os.getpid()]
            if self._unmatched_exits >= len(remaining):
                self._unmatched_exits = 0
                for block in remaining:
                    block.abandon()

    def _occupy(self, hold: Hold, user: ref[Any] | None, in_block: bool) -> None:
        """Mark this handle as busy until `hold` has ended. Raises AlreadyHeld if the handle is already busy.

        A `with` block queues for the lock instead if the other hold belongs to another block, live thread or task.
        So does every request of a re-entrant handle.
        """
        if self._pid != os.getpid():
            # In a forked child the handle is free: its hold belongs to the parent.
            self._mutex, self._hold, self._pid, self._unmatched_exits = threading.RLock(), None, os.getpid(), 0
        if self._keep(hold, user) or self._reentrant:
            return
        busy, before = self._hold, self._user
        requester = threading.current_thread() if user is None else user()
        if not in_block or (before is not None and before() in (None, requester)):
            raise self._busy(busy)

    def _busy(self, hold: Hold | None, *, has_timeout: bool = False) -> AlreadyHeld:
        what = "already holds the lock" if hold and request_of(hold).notified else "is being acquired by another thread"
        message = f"This handle on lock {self.name!r} {what}. {NOT_REENTRANT}. Use one handle per holder."
        return nesting.already_held(message, has_timeout=has_timeout)

    def _keep(self, hold: Hold, user: ref[Any] | None) -> bool:
        """Store `hold` as this handle's latest `Hold` and return True, or return False if the handle is busy."""
        with self._mutex:
            other = self._hold
            if other is not None and other is not hold and not state_of(other).has_ended:
                return False
            self._hold, self._user = hold, user
            state_of(hold).user = user
            return True

    def _check_not_reentered(self) -> None:
        """Raise AlreadyHeld if the caller is inside a `with` block on this handle.

        If the lock admits several holders, one task may keep several blocks open at once in generators or `ExitStack`s.
        """
        exclusive = self.permits == 1 and not self.shared
        for block in active_blocks(self._key):
            scope = block.scope
            if block.handle is self and (scope.is_current() if exclusive or scope.is_wrapped else scope.is_on_stack()):
                raise self._busy(block.hold, has_timeout=is_finite(self.timeout))

    def _is_nested(self) -> bool:
        return nesting.is_nested(self._key)


class Acquisition:
    """The steps to acquire a lock, shared by threads and asyncio tasks."""

    #: The caller's own hold on a re-entrant lock. If there is one, call `reenter` instead of running the steps.
    owned: reentry.Retained | None = None
    #: This acquisition's use of `hold`, if the lock is re-entrant or a transaction may keep it.
    entry: reentry.Entry | None = None

    def __init__(
        self, lock: Lock, blocking: bool, timeout: float | None, user: ref[Any] | None, *, in_block: bool = False
    ) -> None:
        """Prepare an acquisition. See `Lock.acquire` for the arguments and errors.

        user: a weak reference to the requesting thread or task, or None if the caller has ruled out re-entry.
        in_block: true for a `with` statement, which waits while another block uses the handle.
        """
        caller = lock._caller
        seconds = timeout_seconds(timeout, caller.default_timeout)
        if not blocking and timeout != -1:
            raise ValueError(f"Cannot set timeout={timeout!r} with blocking=False.")
        if lock._may_be_reserved:
            warn_if_reserved(caller, "lock", lock.name)
        self._lock = lock
        self._user = user
        self._in_block = in_block
        #: Whether the request joins the lock's queue.
        self._waits = bool(blocking) and seconds != 0
        #: The timeout of the whole call.
        self.seconds = seconds if self._waits else caller.default_timeout
        self.waits_forever = self.seconds == FOREVER
        #: Whether a single attempt fails immediately while the group is known to have no quorum.
        self.fails_fast = True
        #: The hold being acquired. After the last step it is held, or is None if it was not granted in time.
        self.hold: Hold | None = None
        if lock._reentrant:
            self.owned = reentry.of_owner(caller, lock.name)
            if self.owned is not None:
                return
        #: None if the coordinator has yet to start.
        self._loop = None if caller.is_deferred else caller.running_loop()
        if self._loop is not None:
            self._loop.check()
        if self._waits and self.waits_forever:
            if blocks.may_have_any(lock._key):
                nesting.check_not_inside(lock, lock._key)
        elif in_block:
            check_not_nested(lock, timeout)

    def reenter(self, owned: reentry.Retained) -> None:
        """Enter the caller's own hold again. Raises LockLost if it is not valid. Never blocks, and sends nothing."""
        state = state_of(owned.hold)
        if not state.is_held():
            raise LockLost(
                f"{why_not_held(owned.hold)}. To get a new hold on a re-entrant lock, this task or thread must first "
                "leave its blocks, and call release() once for each acquire()."
            )
        state.user = state.user or self._user  # a stop must wait for a call of `acquire` that outlasts its block
        self._enter(owned)

    def _enter(self, retained: reentry.Retained) -> None:
        lock = self._lock
        transactions = lock._transactions if lock._until_commit else None
        if transactions is not None and not retained.keepers:
            reentry.check_room(retained.hold, transactions)
        entry = reentry.Entry(retained, lock.shared, transactions, lock._free)
        self.entry = lock._entry = entry  # first, so that `cancel` finds it after an interrupt
        self.hold = retained.hold
        retained.entries[entry] = True

    def _own(self) -> None:
        """Make the caller the owner of the re-entrant lock that it has acquired."""
        assert self.entry is not None
        state_of(self.entry.hold).user = self._user
        self.entry.retained.own()

    def steps[W: ResponseWaiter](
        self, new_waiter: Callable[[Loop], W], is_nested: Callable[[], bool] | None = None
    ) -> Generator[WaitStep[W] | Callable[[], Any], Any]:
        """Yield the actions to perform, and receive their results.

        The result of a `WaitStep` is whether the response arrived in time. The result of a function, which may block,
        is its return value. `new_waiter` creates the waiter for each `WaitStep`. Call `cancel` unless the steps run to
        completion. `is_nested` returns whether the lock is held by a block that cannot exit while the caller waits.
        """
        lock = self._lock
        caller = lock._caller
        seconds = self.seconds
        if (loop := self._loop) is None:
            if caller.is_deferred and (seconds := (yield partial(self._await_start, clock() + seconds))) is None:
                return
            loop = caller.running_loop()
        deadline = loop.clock() + seconds
        if not loop.local.own.is_open and caller.view.is_ready():
            yield partial(caller.await_session, min(deadline, loop.clock() + caller.default_timeout))
        while True:
            hold, waiter = self._new_attempt(loop, new_waiter)
            request = request_of(hold)
            if request.notified:  # the hold came from the lock cache
                break
            yield from send_acquire(loop, request, waiter, deadline)
            is_answered = request.notified or (yield from self._await_answer(loop, hold, waiter, deadline, is_nested))
            if not self._is_granted(loop, request, is_answered):
                self.cancel()
                return
            if state_of(hold).is_held():
                break
            is_in_time = yield from await_lease(loop, hold, deadline)
            if state_of(hold).is_held():
                break
            self.cancel()
            if not is_in_time:
                return
        if lock._hold is not hold:  # another thread or task was using the handle
            lock._keep(hold, self._user)
        if lock._reentrant:
            self._own()

    def limit_in_transaction(self) -> bool:
        """Limit an endless wait to `default_timeout` if the caller may be in a transaction. Return whether it was.

        The database cannot see a cycle between its row locks and coord's locks.
        """
        transactions = self._lock._transactions
        if transactions is None or not (self._waits and self.waits_forever) or not transactions.may_be_open():
            return False
        self.seconds = self._lock._caller.default_timeout
        return True

    async def lift_limit_outside_transaction(self) -> None:
        """Raise LockTimeout after a task's limited wait, unless the transaction was that of another task."""
        assert self._lock._transactions is not None
        if await self._lock._transactions.is_open_in_task():
            raise timed_out_in_transaction(self._lock)
        self.seconds = FOREVER

    def steps_to_enter(self, retained: reentry.Retained) -> Steps:
        """Like `steps`, for a lock that the calling thread has kept."""
        lock, hold = self._lock, retained.hold
        try:
            lock._occupy(hold, self._user, self._in_block)
            if (yield from retained.revive(lock._ttl, self.seconds if self._waits else 0.0)):
                self._enter(retained)
                if lock._reentrant:
                    self._own()
        finally:
            if self.hold is None:
                lock._free(hold)

    def _new_attempt[W: ResponseWaiter](self, loop: Loop, new_waiter: Callable[[Loop], W]) -> tuple[Hold, W]:
        """Occupy the handle with a new hold, which either comes from the cache or is ready to be requested."""
        lock = self._lock
        while True:
            if loop.stop_state.phase is StopPhase.CLOSING:
                during_stop.check_acquire(lock._caller, lock.name)
            waiter = new_waiter(loop)
            hold = self.hold = lock._new_hold(loop, waiter.done, self._waits)
            if lock._reentrant or lock._transactions is not None:
                self._enter(reentry.Retained(hold))
            record_request(state_of(hold))
            if lock._is_optional:
                request_of(hold).is_optional = True
            lock._occupy(hold, self._user, self._in_block)
            if not lock._cached:
                break
            if loop.local.requests.acquire_locally(request_of(hold), loop.clock()):
                return hold, waiter
            if request_of(hold).state == NEW:
                break
            self.cancel()  # another thread took the cached hold first
        if not self._waits and self.fails_fast and lock._caller.view.lacks_majority():
            raise lock._caller.view.no_answer(True, 0.0)
        return hold, waiter

    def _await_answer[W: ResponseWaiter](
        self, loop: Loop, hold: Hold, waiter: W, deadline: float, is_nested: Callable[[], bool] | None
    ) -> Generator[Any, Any, bool]:
        """Wait until the request is granted, denied or refused. Return False on timeout."""
        request = request_of(hold)
        while self._lock.shared and self.waits_forever and is_nested and not request.notified:
            if (yield WaitStep(waiter, _NESTED_CHECK_SECONDS)) or not is_nested() or loop.clock() >= deadline:
                break
            yield partial(nesting.check_not_behind_writer, self._lock._caller, self._lock.name, hold)
        if request.notified or (yield WaitStep(waiter, deadline - loop.clock())):
            return True
        longer = loop.local.requests.doubtful_until - loop.clock()
        return not self._waits and longer > 0 and (yield WaitStep(waiter, longer))

    def _is_granted(self, loop: Loop, request: LockRequest, is_answered: bool) -> bool:
        """End the wait, and return whether the lock was granted. Raises an error unless the lock was merely busy."""
        caller = self._lock._caller
        if loop.stop_state.phase is StopPhase.CLOSING:
            during_stop.check_acquire(caller, request.name)
        if not is_answered and request.take_claim():
            if (refusal := loop.local.own.refusal) is not None:
                raise copy_error(refusal)
            # A single try is WAITING only while a cached hold is recalled. Its timeout then means a busy lock.
            if not self._waits and request.state != WAITING:
                raise caller.no_answer(True, None)
            return False
        if request.outcome == REFUSED:
            assert request.error is not None
            raise copy_error(request.error)
        return request.outcome == GRANTED

    def retries_start(self) -> bool:
        return self.seconds == FOREVER and self._lock._caller.serving.calls_outlast_outage()

    def _await_start(self, deadline: float) -> float | None:
        """Start a lazy or forked coordinator. Return the remaining seconds, or None if the lock has timed out."""
        caller = self._lock._caller
        caller.lifecycle.outlast_outage(self.retries_start)
        if not caller.try_start(max(0.0, deadline - clock()))[0]:
            if not self._waits:
                raise caller.still_starting()
            return None
        caller.running_loop().check()
        return deadline - clock()

    def cancel(self) -> None:
        """Withdraw the request, or release the lock if it was granted. Idempotent."""
        hold = self.hold
        if hold is not None:
            give_up(hold, self.entry)
            self.hold = self.entry = None


def is_finite(timeout: float | timedelta | None) -> bool:
    return timeout_seconds(in_seconds(timeout), 0.0) != FOREVER


def check_not_nested(lock: Lock, timeout: float | timedelta | None) -> None:
    """Apply `nesting.check_enclosing` to a block with `timeout`, unless the caller may enter the lock again."""
    if not ((blocks.in_tasks and blocks.in_tasks.get(lock._key)) or blocks.may_have_any(lock._key)):
        return
    if not lock._reentrant or reentry.of_owner(lock._caller, lock.name) is None:
        nesting.check_enclosing(lock, lock._key, has_timeout=is_finite(timeout))


# ---------------------------------------------------------------------------------------------------------------------
# The operations on a handle that only coord's own modules use.


def for_application(lock: Lock) -> Lock:
    """Apply `APP_TRANSACTIONS` and the warning about reserved names to an application's `lock`, and return it."""
    lock._may_be_reserved = lock.name.startswith(LOCK_PREFIXES)
    lock._transactions = APP_TRANSACTIONS.get(lock._caller)
    return lock


def publishing(lock: Lock, value: bytes) -> Lock:
    """Make the holds of `lock` carry an encoded value, as a leadership does, and return the lock."""
    lock._value = value
    return lock


def acquired_by(lock: Lock, create: Callable[..., Acquisition]) -> Lock:
    """Make `acquire` use a subclass of `Acquisition`, in threads and in tasks, and return the lock."""
    lock._new_acquisition = create
    return lock


def new_acquisition(lock: Lock, blocking: bool, timeout: float | None, user: ref[Any] | None) -> Acquisition:
    """Return the acquisition for a call of `acquire`."""
    return (lock._new_acquisition or Acquisition)(lock, blocking, timeout, user)


def hold_to_release(lock: Lock) -> Hold:
    """Return the hold that `Lock.release` ends, or raise NotHeld. Blocks only to start a deferred coordinator."""
    if lock._reentrant:
        if (owned := reentry.of_owner(lock._caller, lock.name)) is None:
            raise NotHeld(
                f"lock {lock.name!r} cannot be released: it is re-entrant, and this task or thread does not hold it. "
                "Release it once for each acquisition, in the task or thread that acquired it."
            )
        return owned.hold
    lock._caller.running_loop()
    hold = lock._current_hold()
    if hold is None or not request_of(hold).notified or state_of(hold).phase is Phase.GIVEN_UP:
        raise NotHeld(f"lock {lock.name!r} cannot be released: this handle does not hold it")
    return hold


def is_reentrant(lock: Lock) -> bool:
    return lock._reentrant


def labelled(lock: Lock, label: str) -> Lock:
    """Set the `metric_label` of one of coord's own locks, whose prefixes applications cannot use, and return it."""
    lock._metric_label = label
    return lock


def optional(lock: Lock) -> Lock:
    """Mark an internal lock as optional, because its caller can continue without it, and return the lock.

    While the group delays all grants, `acquire` then returns None without a wait or a warning.
    """
    lock._is_optional = True
    return lock


def new_request(lock: Lock, loop: Loop, notify: Callable[[LockRequest], None]) -> Hold:
    """Return the hold for a request that waits in the lock's queue. The caller must pass the request to the loop."""
    return lock._new_hold(loop, notify, True)


def abandon(lock: Lock) -> None:
    """Give up the latest request or hold of a handle that has only one user. Idempotent, and never blocks.

    Call this in an `except BaseException` clause around both `acquire` and the normal release. A signal handler may
    raise before the result of `acquire` is stored, or before the release starts.
    """
    if lock._entry is not None:
        lock._entry.abandon()
    elif lock._hold is not None:
        state_of(lock._hold).withdraw_or_release()


def timed_out(lock: Lock, function: str = "") -> LockTimeout:
    """Return the error for a lock that was not granted in time. `function` names the function that was skipped."""
    return not_granted(lock._caller, lock.name, function)


def timed_out_in_transaction(lock: Lock) -> LockTimeout:
    return LockTimeout(
        f"{str(timed_out(lock)).removesuffix('.')}. Inside a database transaction, a wait without a timeout ends after "
        f"default_timeout ({lock._caller.default_timeout:g} s), because the holder may be waiting for this "
        "transaction's rows or locks. Take locks in one order, before you write rows. To wait longer, pass a timeout."
    )


def _check_label(label: str) -> str:
    label = check_name(label, "metric_label", commands.LOCK_NAME_BYTES_MAX)
    if label.startswith(LOCK_PREFIXES) and parse_lock(label).kind is not NameKind.LOCK:
        raise ConfigurationError(
            f"metric_label={label!r} is invalid. Its prefix identifies coord's own locks in the metrics. Use another "
            "prefix."
        )
    return label
