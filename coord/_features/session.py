"""`coordinator.session`: the user's handle on a coordinator's session.

A coordinator's locks, leaderships and ephemeral keys belong to its session, and are lost when the session ends. The
session is renewed automatically (see `coord._client.session`). Users can watch its state, and can make renewal depend
on the health of their program.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import TYPE_CHECKING

from coord._client import lease as leases
from coord._client.lease import Lease
from coord._durations import in_seconds
from coord._features.calls.caller import Caller, HasCaller, caller_of
from coord._features.running.recording import record_loss_hook, record_session_id, record_state
from coord._features.usage import decorator_order
from coord._features.usage.callbacks import check_ignored, check_sync
from coord._logs.logs import Log

if TYPE_CHECKING:
    from coord._client.loop import Loop

_log = Log("coord.session")


class Session:
    """The session of a coordinator. It is in one of four states:

    - VALID: the session is being renewed normally.
    - JEOPARDY: the group has not acknowledged a renewal for some time. All holds are still valid, and cannot pass to
      another process for `remaining()` seconds. Finish or stop any work that requires mutual exclusion.
    - SUSPENDED: the lease has expired, and nothing counts as held. The session may still recover with all its holds.
    - EXPIRED: the session has ended, and its holds are permanently lost. The coordinator automatically starts a new
      session, which is SUSPENDED until the group has opened it, and then VALID.
    """

    VALID, JEOPARDY, SUSPENDED, EXPIRED = leases.VALID, leases.JEOPARDY, leases.SUSPENDED, leases.EXPIRED

    def __init__(self, coordinator: HasCaller | Caller) -> None:
        self._caller = caller_of(coordinator)
        self._beat_within = 0.0

    @property
    def id(self) -> int:
        """The session's random 64-bit id. Each new session gets a new id. Never blocks."""
        session = self._lease().session
        record_session_id(self._caller.running_loop(), session)
        return session

    @property
    def state(self) -> str:
        """The current state. Never blocks.

        It is computed from the clock on the caller's thread, so it is correct even right after the process was paused.
        """
        loop = self._caller.running_loop()
        state = self._lease().state(loop.clock())
        record_state(state)
        return state

    def remaining(self) -> float:
        """Return how many more seconds this session is guaranteed to last, or 0 if there is no such guarantee.

        A single lock can end sooner, by its TTL or a revocation. `Hold.remaining` covers both.
        """
        lease = self._lease()
        now = self._caller.running_loop().clock()
        record_state(lease.state(now))
        return lease.remaining(now)

    def on_change(self, fn: Callable[[str], object]) -> Callable[[str], object]:
        """Call `fn(state)` on the callback thread for each state change, in order. Returns `fn`.

        This method can be used as a decorator, and before the coordinator starts. Exceptions from `fn` are logged. With
        `coord.open`, `fn` is also called for the new session after a restart or in a forked child. Raises TypeError for
        an async function.
        """
        check_sync(fn, "session.on_change")
        decorator_order.record_registered(fn)
        record_loss_hook()

        def watch(loop: Loop) -> None:
            loop.keep_alive = self._caller
            self._watch(lambda lease, state: loop.dispatcher.run(lambda: _call(fn, state)))

        self._caller.at_each_start(watch)
        return fn

    def beat(self, within: float | timedelta | None = None) -> None:
        """Send an application heartbeat. The next heartbeat must follow within `within` seconds. Never blocks.

        After the first call, the session is renewed only while heartbeats arrive on time. A program that hangs
        therefore loses its locks, as if it had crashed.

        within: None reuses the previous value, or `session_ttl` on the first call. Infinity turns the requirement off.
        """
        within = in_seconds(within, "within")
        if within is not None and not (isinstance(within, int | float) and within > 0):
            raise ValueError(
                f"within={within!r} is invalid. Pass a positive number of seconds, or None to reuse the previous value."
            )
        loop = self._caller.running_loop()
        loop.check()
        replica = loop.engine
        self._beat_within = within or self._beat_within or replica.options.session_ttl
        missed = replica.own.beat_by <= loop.clock()
        replica.own.beat_by = loop.clock() + self._beat_within
        if missed:
            loop.post(_nothing)

    def __repr__(self) -> str:
        lease = self._lease()
        state = lease.state(self._caller.running_loop().clock())
        return f"<coord.Session {lease.session:016x} of {self._caller.name!r}, {state}>"

    # -- internal

    def _lease(self) -> Lease:
        return self._caller.running_loop().local.own.lease

    def _watch(self, watcher: Callable[[Lease, str], None]) -> None:
        """Call `watcher` on the loop's thread whenever the state has changed."""
        loop = self._caller.running_loop()
        loop.post(lambda: loop.local.own.watchers.append(watcher))


def _call(fn: Callable[[str], object], state: str) -> None:
    try:
        check_ignored(fn(state), "session.on_change")
    except Exception as error:
        _log.failure(error, "a session callback raised an exception for state %s. It stays registered.", state)


def _nothing() -> None:
    """Do nothing. Posting this function triggers a loop iteration, which picks up the new heartbeat."""
