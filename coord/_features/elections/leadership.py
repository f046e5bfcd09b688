"""The objects that an election returns: `Leadership`, `Leader` and `Observation`.

`coord._features.elections.campaign` starts and ends leadership terms, and `coord._features.locks.hold` has the
behaviour common to all holds.
"""

import threading
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from types import TracebackType
from typing import Any

from coord._client.lock_request import LockRequest
from coord._client.loop import Loop
from coord._client.view import GroupView, LeaderInfo
from coord._concurrency.callback_scope import call_in_scope
from coord._concurrency.threads import Bell, copy_error
from coord._consensus.machine import replies
from coord._consensus.machine.commands import LOCK_VALUE_BYTES_MAX
from coord._consensus.machine.values import decode_value, encode_value
from coord._features.callback_gate import CallbackGate
from coord._features.calls.caller import Caller, HasCaller
from coord._features.locks.hold import Hold
from coord._features.locks.hold_state import HoldState
from coord._features.locks.leader_watches import Iteration
from coord._features.running.recording import record_invalid
from coord._features.usage.arguments import timeout_seconds
from coord._features.usage.callbacks import check_ignored, check_sync
from coord._logs.logs import Log
from coord._platform import forks
from coord.errors import (
    ClosedError,
    ConfigurationError,
    CoordError,
    ForkedError,
    LeadershipLost,
    NotHeld,
    OutcomeUnknown,
    QuotaExceeded,
    UnstorableValue,
)

_log = Log("coord.locks")

#: An additional loss reason for leaderships: the lease expired, although the session may still recover.
SUSPENDED = "suspended"
#: An observation has not reported a leader yet.
_UNKNOWN = "unknown"


@dataclass(slots=True, frozen=True)
class Leader:
    """The leader of an election, as seen by one member."""

    #: The name of the member or client.
    name: str
    #: The leadership's fencing token.
    token: int
    #: A copy of the value that the leader has published.
    value: Any
    #: Seconds since the leader was elected, in cluster time, which may lag slightly on a follower.
    since: float


class _LeadershipState(HoldState):
    lost_error = LeadershipLost
    is_plain_lock = False
    #: Receives the reason of a loss that the loop's thread has found.
    on_end: Callable[[str], None]

    def explain_end(self) -> str:
        if self.reason == SUSPENDED:
            return f"{self._loss_message}. Another candidate may lead now"
        return super().explain_end()

    def _signal_loss(self) -> None:
        self.lost.set()  # the candidate sets `stopping` when it ends the term

    def _on_lost(self, request: LockRequest, reason: str) -> None:
        super()._on_lost(request, reason)
        self.on_end(reason)


class Leadership(Hold):
    """One leadership term. It ends immediately and permanently when its session's lease expires.

    `held()` returns False from that moment, even if other threads hang. A term cannot be shared, so `downgrade`
    raises TypeError.

    The `stopping` event is set when the leader's work must stop, because leadership was lost or is being
    transferred, or the candidate resigned or was closed. Unless it was lost, leadership is held until the work has
    stopped. The `lost` event is set when the term has ended for any reason.

    After a loss, each blocked call of a synchronous leader or shard function ends within about 2 s, so that the
    function can check `stopping`. A lock wait raises LeadershipLost. Writes, reads and releases time out early, so a
    sent write still raises OutcomeUnknown. These calls keep their full timeouts:

    - Calls after the function has seen the loss, because it is then cleaning up.
    - Cleanup in `on_revoked`, or during an exception. Releases still time out early after an unnoticed loss or a
      LeadershipLost, and continue in the background.
    - A `once` job that has started, including its record, and the commit of a database transaction.
    - Waits for a watch that has a `timeout`, a barrier, a future, or room below `max_pending`.
    - Calls in a `lead` block, on another coordinator, or in threads and tasks that the function has started.
    """

    _state_type = _LeadershipState
    _state: _LeadershipState
    _noun = "leadership"

    def __init__(
        self,
        coordinator: HasCaller | Caller,
        loop: Loop,
        election: str,
        notify: Callable[[LockRequest], None],
        ended: Callable[[str], None],
        give_up: Callable[[], object],
        **arguments: Any,
    ) -> None:
        """Create a `Leadership` before its lock is requested.

        The background loop calls the `ended` callback if the leadership is lost.
        """
        super().__init__(coordinator, loop, notify, **arguments)
        self._state.name = election
        self._state.on_end = ended
        self._on_release = give_up
        self._calls: dict[object, int] = {}
        self._request.on_overdue = None  # a term ends earlier, as soon as its lease runs out

    @property
    def name(self) -> str:
        """The name of the election."""
        return self._state.name

    @property
    def value(self) -> Any:
        """A copy of the value that this leader has published."""
        return decode(self._request.value)

    async def wait_stopping(self, timeout: float | timedelta | None = -1) -> bool:
        """Wait until `stopping` is set, without a thread. Returns False after `timeout` seconds; -1 waits forever.

        This is the asyncio version of `stopping.wait`, for a function with `cancel_after`.
        """
        seconds = timeout_seconds(timeout, self._caller.default_timeout)
        with forks.importing("coord._concurrency.event_loops"):  # `import coord` must not import asyncio
            from coord._concurrency.event_loops import TaskWaiter
        stopping = self.stopping
        waiter = TaskWaiter()
        with self._state.stopping.listening(partial(waiter.done, None)):
            if not stopping.is_set():
                await waiter.wait(seconds)
        return stopping.is_set()

    def update_value(self, value: Any) -> None:
        """Publish a new value for the rest of this term. Blocks for at most `default_timeout`.

        Raises LeadershipLost if leadership is not held, OutcomeUnknown on timeout, QuotaExceeded for more than 4096
        bytes, and ValueError for a value that cannot be stored.
        """
        self._state.check_process()
        data = encode_value(value)
        if len(data) > LOCK_VALUE_BYTES_MAX:
            raise QuotaExceeded(f"the value has {len(data)} bytes (limit {LOCK_VALUE_BYTES_MAX}); nothing was changed")
        self.check()
        requests = self._loop.local.requests
        answer = self._send("update", lambda request, done: requests.set_value(request, data, done))
        if answer is None:
            raise OutcomeUnknown(
                f"The group did not confirm the new value of leadership {self.name!r} in time. "
                "The value may or may not have been published."
            )
        if answer[0] != replies.OK:
            record_invalid(self._state)
            raise LeadershipLost(f"leadership {self.name!r} was lost before its value was changed")
        self._request.value = data

    def release(self) -> None:
        """Resign, like `Election.resign()`."""
        self._state.check_process()
        if self.stopping.is_set():
            raise NotHeld(f"Cannot resign leadership {self.name!r}, because the term is already ending or has ended.")
        self._on_release()

    def downgrade(self) -> int:
        raise TypeError(f"leadership {self.name!r} cannot be shared")


def may_work(leadership: Leadership) -> bool:
    """Return whether new work may start in this term."""
    return not leadership.stopping.is_set() and leadership.held()


def calls_of(leadership: Leadership) -> dict[object, int]:
    """Return the thread id of each running `leader_only` call. The key of an async call is its coroutine.

    A call adds itself before it checks `stopping`.
    """
    return leadership._calls


# ---------------------------------------------------------------------------------------------------------------------
# Observing the leader.


def read(info: LeaderInfo | None) -> Leader | None:
    if info is None:
        return None
    return Leader(info.name, info.token, decode(info.value), info.since)


class Observation:
    """Reports the current `Leader` of an election (None if there is no leader), and then each change.

    A slow reader gets only the latest update. Updates follow the local state, which may lag. Use them to locate the
    leader, but do not assume that it still leads.

    Without a callback, iterate over the observation. The iterator blocks until the next update, stops after `close`,
    and raises the error that stopped the member.

    The end of a `with` block waits for a running callback, as for a `Watch`.
    """

    def __init__(
        self,
        loop: Loop,
        view: GroupView,
        lock: str,
        callback: Callable[[Leader | None], object] | None,
        caller: Caller | None = None,
    ) -> None:
        """Create an observation. Applications should call `Election.observe` instead.

        If `caller` is set, the observation continues in forked children.
        """
        if callback is not None:
            check_sync(callback, "observe(callback=...)")
        self._caller, self._lock = caller, lock
        self._gate = CallbackGate()
        self._callback = None if callback is None else self._gate.guard(callback)
        self._wait_for = loop.wait_for if caller is None else Iteration(caller).wait
        #: Called on the reader's thread before the iterator returns an update.
        self._on_read: Callable[[], None] = lambda: None
        #: No lock guards the attributes below. See `Bell`.
        self._bell = Bell()
        #: The latest unread update, and the last known leader without its age.
        self._updates: deque[LeaderInfo | None] = deque(maxlen=1)
        self._known: tuple[str, int, bytes] | str | None = _UNKNOWN
        #: A task that calls the callback is pending or running.
        self._notified = False
        #: The thread that runs the callback now, or 0.
        self._calling = 0
        self._error: CoordError | None = None
        self._closed = False
        #: None in a forked child, until it has attached.
        self._feed: _LeaderFeed | None = None
        self._begin(loop, view)
        if caller is not None:
            caller.register(self)

    def __iter__(self) -> Observation:
        return self

    def __next__(self) -> Leader | None:
        if self._callback is not None:
            raise TypeError("cannot iterate over an observation that has a callback")
        while True:
            if not self._has_update_or_ended():
                if self._caller is not None:
                    self._caller.await_start(-1)  # a forked child attaches here, or raises ForkedError below
                self._wait_for(self._bell, self._has_update_or_ended, None)
            if self._closed:
                raise StopIteration
            with suppress(IndexError):  # another thread may have read it
                leader = read(self._updates.popleft())
                self._on_read()
                return leader
            if self._error is not None:
                raise copy_error(self._error)

    def __enter__(self) -> Observation:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
        if self._caller is not None:
            self._gate.leave(self._caller, error)

    def close(self) -> None:
        """End the observation. Idempotent; never blocks."""
        self._closed = True
        self._bell.ring()
        if self._feed is not None:
            _end_feed(self._loop, self._feed)

    @property
    def closed(self) -> bool:
        return self._closed

    # -- internal

    def _begin(self, loop: Loop, view: GroupView) -> None:
        if self._closed:
            return
        # Without a callback only its iterator needs this observation, so the feed does not keep it alive.
        find = weakref.ref(self) if self._callback is None else lambda: self
        feed = _LeaderFeed(view, self._lock, find)
        self._loop, self._feed = loop, feed
        if self._callback is None:  # otherwise the finalizer would keep this observation alive through the feed
            weakref.finalize(self, _end_feed, loop, feed).atexit = False
        loop.post(feed.begin)

    def _ends_at_stop(self) -> bool:
        return not self._closed and self._error is None

    def _carry_over(self, forked: bool) -> None:
        caller = self._caller
        if caller is None or self._closed or self._error is not None:
            return
        if not forked:
            self._end(ClosedError(f"{caller.name!r} has been stopped."))
            return
        if self._feed is not None:
            self._feed.detach()
            self._feed = None
        if self._calling == threading.get_ident():
            # Otherwise the callback would fork again in this child, and in each of its children.
            self._end(ForkedError("This observation cannot continue in a child process that its callback forked."))
            return
        if self._notified or self._updates:
            # The reader has not finished handling the last update, so report the current leader again.
            self._updates.clear()
            self._known, self._notified, self._calling = _UNKNOWN, False, 0
        activity = "" if self._callback is None else f"the observer of {self._lock!r}"
        caller.when_started(lambda loop: self._begin(loop, caller.view), activity)

    def _has_update_or_ended(self) -> bool:
        return bool(self._updates) or self._closed or self._error is not None

    def _put(self, info: LeaderInfo | None) -> None:
        """Queue an update if the leader has changed. Runs on the loop's thread."""
        known = None if info is None else info[:3]
        if known == self._known or self._closed:
            return
        self._known = known
        self._updates.append(info)
        self._bell.ring()
        if self._callback is not None and not self._notified:
            self._notified = True
            self._loop.dispatcher.run(self._deliver)

    def _end(self, error: CoordError) -> None:
        self._error = self._error or error
        self._bell.ring()

    def _deliver(self) -> None:
        """Pass the pending updates to the callback. Runs on the callback thread."""
        assert self._callback is not None
        while not self._closed:
            try:
                info = self._updates.popleft()
            except IndexError:
                # Later updates will schedule a new task. Check again for one that arrived just before the flag was
                # cleared.
                self._notified = False
                if not self._updates:
                    return
                self._notified = True
                continue
            context = Context()  # one for each change, as for other callbacks
            try:
                self._calling = threading.get_ident()
                check_ignored(context.run(call_in_scope, self._callback, read(info)), "observe(callback=...)")
            except KeyboardInterrupt:
                raise
            except BaseException as error:
                message = "A leader change callback raised an exception. The callback stays registered."
                context.run(_log.failure, error, message)
            finally:
                self._calling = 0


def on_read(observation: Observation, fn: Callable[[], None]) -> None:
    """Call `fn` whenever the iterator of `observation` returns an update."""
    observation._on_read = fn


class _LeaderFeed:
    """Forwards each leader change to an observation, on the loop's thread."""

    def __init__(self, view: GroupView, lock: str, find: Callable[[], Observation | None]) -> None:
        self._view = view
        self._lock = lock
        self._find = find
        self._unobserve: Callable[[], None] | None = None
        self._closed = False

    def begin(self) -> None:
        unobserve = self._view.observe(self._lock, self._on_update, self._ended)
        self._unobserve = unobserve
        if self._closed:
            # The first update has ended the feed, before there was an `unobserve` to call.
            unobserve()

    def end(self) -> None:
        self._closed = True
        if self._unobserve is not None:
            self._unobserve()

    def detach(self) -> None:
        """Stop forwarding updates in a forked child, where the parent's loop must not be used."""
        self._find = lambda: None

    def _on_update(self, info: LeaderInfo | None) -> None:
        observation = self._find()
        if observation is None:
            self.end()
        else:
            observation._put(info)

    def _ended(self, error: CoordError) -> None:
        observation = self._find()
        if observation is not None:
            observation._end(error)
        self.end()


def _end_feed(loop: Loop, feed: _LeaderFeed) -> None:
    if loop.running:
        loop.post(feed.end)


# ---------------------------------------------------------------------------------------------------------------------
# Values.


def encode(value: Any) -> bytes:
    """Encode a candidate's value. Raises ConfigurationError if it is too large, or ValueError if it cannot be
    stored."""
    try:
        data = encode_value(value)
    except QuotaExceeded:
        raise ConfigurationError(
            f"The value is far above the limit of {LOCK_VALUE_BYTES_MAX} bytes. Publish a reference to the data "
            "instead."
        ) from None
    if len(data) > LOCK_VALUE_BYTES_MAX:
        raise ConfigurationError(
            f"The value has {len(data)} bytes, but the limit is {LOCK_VALUE_BYTES_MAX}. Publish a reference to the "
            "data instead."
        )
    return data


def decode(data: bytes) -> Any:
    """Decode a published value. Return None if it is empty or was not written by an election."""
    try:
        return decode_value(data) if data else None
    except UnstorableValue:
        return None
