"""`coordinator.session`: the one session of a coordinator, as its user sees it.

A coordinator holds everything (locks, leaderships, ephemeral keys) in its session, and loses it with the session. The
session renews itself. Users need not do anything, but they can watch its state, and have it renewed only while their
program works.

What must not live here: how a session is kept alive (`coord.engine.session`), what a lease is (`coord.engine.lease`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from coord.api.caller import Caller, HandleMaker, caller_of
from coord.engine import lease as leases
from coord.engine.lease import Lease
from coord.system.callbacks import check_ignored, check_sync
from coord.system.logs import Log

if TYPE_CHECKING:
    from coord.engine.loop import Loop

_log = Log("coord.session")


class Session:
    """The session of a coordinator. Its states:

    - VALID: all is well.
    - JEOPARDY: the group has acknowledged no renewal for some time. All holds still stand, and nobody else can be
      granted them for `remaining()` seconds: finish or stop the work that must not overlap.
    - SUSPENDED: that time is over. Nothing counts as held. The session may still come back, with all it held.
    - EXPIRED: the session is over, and all it held is lost for good. The coordinator opens another session by itself,
      which is SUSPENDED until the group has opened it, and then VALID.
    """

    VALID, JEOPARDY, SUSPENDED, EXPIRED = leases.VALID, leases.JEOPARDY, leases.SUSPENDED, leases.EXPIRED

    def __init__(self, coordinator: HandleMaker | Caller) -> None:
        self._caller = caller_of(coordinator)
        self._beat_within = 0.0

    @property
    def id(self) -> int:
        """A random number of 64 bits. Each new session has another. Never blocks."""
        return self._lease().session

    @property
    def state(self) -> str:
        """One of the four states, by the clock and in the caller's thread, so it is right even just after a pause of
        this process. Never blocks."""
        loop = self._caller.running_loop()
        return self._lease().state(loop.clock())

    def remaining(self) -> float:
        """Seconds for which nobody else can be granted what this session holds; 0 if that is not certain."""
        loop = self._caller.running_loop()
        return self._lease().remaining(loop.clock())

    def on_change(self, fn: Callable[[str], object]) -> Callable[[str], object]:
        """Call `fn(state)` whenever the state changes, in order, on the thread for callbacks; its exceptions are
        logged. May be used as a decorator, and before the coordinator is started. On a `coord.open` handle it also
        reports the sessions after a restart, and in a forked child. Returns `fn`; TypeError for an async function."""
        check_sync(fn, "session.on_change")

        def watch(loop: Loop) -> None:
            self._caller.outlive()
            self._watch(lambda lease, state: loop.dispatcher.run(lambda: _call(fn, state)))

        self._caller.at_each_start(watch)
        return fn

    def beat(self, within: float | None = None) -> None:
        """Say that your program works, and will say so again within `within` seconds. From the first call on, the
        session is renewed only as long as these calls come in time: a program that hangs loses what it holds, as if it
        had died.

        `within`: None: as in the last call, or `session_ttl` in the first. Infinite: no more calls are needed. Never
        blocks.
        """
        if within is not None and not (isinstance(within, int | float) and within > 0):
            raise ValueError(f"within={within!r}: expected seconds, more than 0, or None for as many as last time")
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
        return f"<coord.Session {lease.session:016x} of {self._caller.name!r}, {self.state}>"

    # -- within

    def _lease(self) -> Lease:
        return self._caller.running_loop().engine.lease

    def _watch(self, watcher: Callable[[Lease, str], None]) -> None:
        """Call `watcher` on the loop's thread whenever the state has changed."""
        loop = self._caller.running_loop()
        loop.post(lambda: loop.engine.own.watchers.append(watcher))


def _call(fn: Callable[[str], object], state: str) -> None:
    try:
        check_ignored(fn(state), "session.on_change")
    except Exception:
        _log.exception("a callback for the session's state %s raised; it will be called again for the next", state)


def _nothing() -> None:
    """Causes a turn, and that is enough: the turn sees the new beat."""
