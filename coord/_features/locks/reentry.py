"""Lets a hold outlive the block that acquired it, and lets the same thread enter that hold again.

A `Retained` hold is released when it has no entry and no `Keeper`. This module does not know what a keeper stands for.

No mutex is used, because a finalizer may end a keeper on any thread. Each side updates its own field before it reads
the other's, and a second release does nothing.
"""

from __future__ import annotations

import threading
from collections.abc import Generator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from coord._features.calls.caller import Caller, CallerVar, caller_of
from coord._features.calls.steps import Steps, run
from coord._features.locks.hold import Hold, await_lease, set_retention
from coord._features.locks.hold_state import Phase, request_of, state_of
from coord._logs.logs import Log
from coord.errors import CoordError, LockLost, OutcomeUnknown

_log = Log("coord.locks")

#: The TTL in seconds that stands for none, because the group cannot remove a TTL from a hold.
_ENDLESS_TTL = 9e8


@dataclass(slots=True, eq=False)
class Retained:
    """A hold that belongs to a thread instead of a handle."""

    hold: Hold
    thread: threading.Thread
    #: The blocks and `acquire` calls that have entered the hold, and have not left it.
    entries: int = 0
    #: Whether the entries asked for a shared lock. The hold stays exclusive.
    is_shared: bool = False
    keepers: set[Keeper] = field(default_factory=set)

    def admits(self, shared: bool) -> bool:
        """Return whether a request of the same thread may enter the hold. Only shared entries can overlap."""
        if self.entries:
            return shared and self.is_shared
        return shared or not self.hold.shared  # an entry may have downgraded the hold

    def enter(self, shared: bool, ttl: float | None, seconds: float) -> Generator[Any, Any, bool]:
        """Yield the steps of an entry, which restarts the TTL. Return False if the hold is not valid in `seconds`."""
        hold, state = self.hold, state_of(self.hold)
        if not state.is_held():
            yield from _await_lease(hold, seconds)
        own_lease = request_of(hold).own_lease
        if state.is_held() and (ttl is not None or own_lease is not None):
            # The longer TTL applies, because the hold protects the work of the earlier entries too.
            longest = _ENDLESS_TTL if ttl is None or own_lease is None else max(ttl, own_lease.ttl)
            with suppress(LockLost, OutcomeUnknown):
                hold.renew(min(longest, _ENDLESS_TTL))
        if not state.is_held():
            return False
        self.is_shared = shared
        self.entries += 1
        return True

    def leave(self) -> bool:
        """End an entry. Return False if nothing else needs the hold, so that the caller must release it."""
        self.entries = max(0, self.entries - 1)
        return self.is_needed()

    def is_needed(self) -> bool:
        """Return whether the hold has an entry or a keeper. If not, forget the hold."""
        state = state_of(self.hold)
        if self.keepers or (self.entries and state.awaits_block(state.loop)):
            return True
        retained = _RETAINED.get(caller_of(self.hold))
        if retained.get(self.hold.name) is self:
            retained.pop(self.hold.name, None)
        return False


#: The retained holds by the name of their lock. They are exclusive, so a newer hold replaces only one that has ended.
_RETAINED: CallerVar[dict[str, Retained]] = CallerVar(dict, per_lifetime=True)


class Keeper:
    """A reason to keep holds after their last entry has ended."""

    def __init__(self) -> None:
        self._kept: dict[Retained, None] = {}

    def keep(self, hold: Hold) -> None:
        """Keep an exclusive hold until `end`. It belongs to the calling thread from now on."""
        if (retained := of_hold(hold)) is None:
            retained = Retained(hold, threading.current_thread())
        retained.thread = threading.current_thread()
        self._kept[retained] = None
        retained.keepers.add(self)
        _RETAINED.get(caller_of(hold))[hold.name] = retained

    def end(self) -> None:
        """Release the holds that nothing else needs. Their own thread waits for the group, as at the end of a block."""
        kept, self._kept = self._kept, {}
        try:
            for retained in kept:
                retained.keepers.discard(self)
            for retained in kept:
                is_own = retained.thread is threading.current_thread()
                if is_own and not retained.is_needed() and state_of(retained.hold).is_held():
                    set_retention(retained.hold, None)
                    retained.hold.release()
        except CoordError as error:
            _log.warning("lock %s: %s", state_of(retained.hold).shown_name, error)
        finally:
            # In an outage, waiting for each further release would take another timeout.
            for retained in kept:
                retained.keepers.discard(self)
                if not retained.is_needed():
                    _release_in_background(retained.hold)


def _release_in_background(hold: Hold) -> None:
    state = state_of(hold)
    if state.has_ended:
        state.release_if_kept()
    else:
        state.withdraw_or_release()


def await_protection(hold: Hold) -> bool:
    """Return whether `hold` excludes others. A thread waits up to `default_timeout` for an invalid lease to recover."""
    state = state_of(hold)
    if state.has_ended:
        return state.phase is Phase.KEPT
    if not state.is_held() and not state.loop.must_not_wait():
        run(_await_lease(hold, state.caller.default_timeout))
    return state.is_held()


def _await_lease(hold: Hold, seconds: float) -> Steps:
    loop = state_of(hold).loop
    yield from await_lease(loop, hold, loop.clock() + seconds)


def of_hold(hold: Hold) -> Retained | None:
    retained = _RETAINED.get(caller_of(hold)).get(hold.name)
    return retained if retained is not None and retained.hold is hold else None


def of_this_thread(caller: Caller, name: str) -> Retained | None:
    """Return the calling thread's retained hold on a lock, unless that hold has ended."""
    retained = _RETAINED.get(caller).get(name)
    if retained is None or retained.thread is not threading.current_thread() or state_of(retained.hold).has_ended:
        return None
    return retained


def is_idle(hold: Hold) -> bool:
    """Return whether the application has released `hold`, and only keepers still need it."""
    return (retained := of_hold(hold)) is not None and not retained.entries


def is_shared(hold: Hold) -> bool:
    """Return whether the application uses `hold` as a shared lock."""
    return hold.shared or ((retained := of_hold(hold)) is not None and retained.is_shared)


def of_caller(caller: Caller) -> list[Retained]:
    return list(_RETAINED.get(caller).copy().values())
