"""Counts the uses of a hold, for re-entrant locks and for locks that outlive the block that acquired them.

A `Retained` hold is released when it has no `Entry` and no `Keeper`. The owner of a re-entrant lock can add entries at
any time, and the thread of a kept hold can enter it when it is idle. This module does not know what a keeper stands
for.

No mutex is used, because a finalizer may end a keeper on any thread. Each side updates its own field before it reads
the other's, and a second release does nothing.
"""

import os
import threading
from collections.abc import Callable, Generator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Protocol
from weakref import WeakKeyDictionary

from coord._client.remote.engine import Remote
from coord._features.calls.caller import Caller, CallerVar, caller_of
from coord._features.calls.steps import Steps, run
from coord._features.locks.hold import Hold, await_lease
from coord._features.locks.hold_state import Phase, request_of, state_of
from coord._features.locks.left_calls import LeftCalls, release_late
from coord._features.usage.streams import current_response
from coord._logs.logs import Log
from coord._platform.owners import current_owner, is_on_event_loop
from coord.errors import CoordError, LockLost, OutcomeUnknown, QuotaExceeded

_log = Log("coord.locks")

#: The TTL in seconds that stands for none, because the group cannot remove a TTL from a hold.
_ENDLESS_TTL = 9e8

#: The name of a lock, a process, a thread and the ASGI request that it serves. A forked child is not its parent, under
#: gevent a greenlet can find the task of another greenlet running, and a pool's thread alternates between requests.
type _Place = tuple[str, int, int, int]


class KeeperSource(Protocol):
    """The transactions of the calling thread or task, as far as they keep locks."""

    def keepers(self) -> list[Keeper] | None:
        """Return a keeper for each open transaction, which ends with it. Return None if a lock cannot be kept."""

    def warn_of_release(self, label: str) -> None:
        """Warn if the caller is inside a transaction, because it releases the lock with this metric label."""


@dataclass(slots=True, eq=False, repr=False)
class Entry:
    """One use of a hold, by a block or by a call of `acquire`. It ends only once, so it cannot end another use."""

    retained: Retained
    #: Whether the application asked for a shared lock. A kept hold stays exclusive.
    is_shared: bool
    #: The transactions that keep the hold if the entry ends inside them.
    transactions: KeeperSource | None
    #: Frees the entry's handle if the hold outlives the entry.
    on_outlived: Callable[[Hold], None]
    #: Whether a block has taken the entry over, and will end it.
    in_block: bool = False

    @property
    def hold(self) -> Hold:
        return self.retained.hold

    @property
    def is_open(self) -> bool:
        return self in self.retained.entries

    def at_exit(self) -> Entry:
        """Return the entry that this one's block ends. After `release()` and `acquire()`, that is the new entry."""
        current = None if self.is_open else self.retained.owners_current()
        return (current and current.acquired()) or self

    def leave(self, may_keep: bool) -> bool:
        """End the entry, and return whether the hold is still needed. If it is not, the caller must release it.

        may_keep: false if the hold is lost, so that only other entries can still need it.
        """
        retained = self.retained
        if not self.is_open:
            return retained.is_needed()  # it was already released inside its block
        keepers: list[Keeper] | None = []
        if may_keep and self.transactions is not None:
            keepers = self.transactions.keepers() if _can_be_kept(self.hold) else None
        if may_keep and (not (keepers or retained.thread) or _await_protection(self.hold)):
            for keeper in keepers or ():
                keeper.keep(retained)
        elif len(retained.entries) == 1:
            retained.keepers.clear()  # the ordinary release reports the loss
        if self._end():
            return True
        if keepers is None and self.transactions is not None:
            self.transactions.warn_of_release(request_of(self.hold).metric_label)
        return False

    def abandon(self) -> None:
        """End the entry, and release the hold in the background unless it is still needed. Idempotent."""
        if not self._end():
            state_of(self.hold).withdraw_or_release()

    def _end(self) -> bool:
        retained = self.retained
        was_open = retained.entries.pop(self, False)
        if not retained.entries:
            retained.disown()
            if was_open and retained.left is not None and release_late(self.hold, retained.left):
                return True
        if (is_needed := retained.is_needed()) and was_open:
            self.on_outlived(self.hold)
        return is_needed


class Retained:
    """The uses of a hold that may have more than one."""

    #: The thread whose transaction has kept the hold.
    thread: threading.Thread | None = None
    #: The executor calls that inner blocks have left running. They keep the lock after the last entry.
    left: LeftCalls | None = None
    #: The item of `_OWNED` that lists, or has listed, the hold.
    _owned: tuple[dict[_Place, Retained], _Place] | None = None
    #: Keeps a later request from reusing the id in that item.
    _request: object = None

    def __init__(self, hold: Hold) -> None:
        self.hold = hold
        #: The open entries, oldest first.
        self.entries: dict[Entry, bool] = {}
        self.keepers: set[Keeper] = set()
        state_of(hold).uses = self

    @property
    def is_owned(self) -> bool:
        return self.owners_current() is self

    def owners_current(self) -> Retained | None:
        """Return the hold that this hold's owner now has on the lock, which may be a later one."""
        return None if self._owned is None else self._owned[0].get(self._owned[1])

    def own(self) -> None:
        """Let the running task, greenlet or thread enter the hold again until its last entry has ended."""
        owned, place = _OWNED.get(caller_of(self.hold)).setdefault(current_owner(), {}), _place(self.hold.name)
        self._owned, self._request = (owned, place), _request()
        owned[place] = self

    def disown(self) -> None:
        if self._owned is not None and self.is_owned:
            self._owned[0].pop(self._owned[1], None)

    def acquired(self) -> Entry | None:
        """Return the latest entry that comes from `acquire`."""
        return next((entry for entry in reversed(list(self.entries)) if not entry.in_block), None)

    def next_to_end(self) -> Entry | None:
        """Return the entry that a release ends: the latest one from `acquire`, or else that of the innermost block."""
        return self.acquired() or next(reversed(list(self.entries)), None)

    def admits(self, shared: bool) -> bool:
        """Return whether a request of the keeping thread may enter the hold. Only shared entries can overlap."""
        if self.entries:
            return shared and all(entry.is_shared for entry in list(self.entries))
        return shared or not self.hold.shared  # an entry may have downgraded the hold

    def revive(self, ttl: float | None, seconds: float) -> Generator[Any, Any, bool]:
        """Yield the steps that restart the TTL of a kept hold. Return False if the hold is not valid in `seconds`."""
        hold, state = self.hold, state_of(self.hold)
        if not state.is_held():
            yield from _await_lease(hold, seconds)
        own_lease = request_of(hold).own_lease
        if state.is_held() and (ttl is not None or own_lease is not None):
            # The longer TTL applies, because the hold protects the work of the earlier entries too.
            longest = _ENDLESS_TTL if ttl is None or own_lease is None else max(ttl, own_lease.ttl)
            with suppress(LockLost, OutcomeUnknown):
                hold.renew(min(longest, _ENDLESS_TTL))
        return state.is_held()

    def keep_for(self, left: LeftCalls) -> None:
        """Keep the hold until the executor calls of an inner block, which has ended, have returned."""
        self.left = self.left or LeftCalls(state_of(self.hold))
        self.left.take_over(left)

    def drop(self, keeper: Keeper) -> None:
        """Remove a keeper, and release the hold in the background unless it is still needed."""
        self.keepers.discard(keeper)
        if self.is_needed():
            return
        if (state := state_of(self.hold)).has_ended:
            state.release_if_kept()
        else:
            state.withdraw_or_release()

    def is_needed(self) -> bool:
        """Return whether the hold has an entry or a keeper. If not, forget the hold."""
        if self.keepers or self.entries:
            return True
        if self.thread is not None and (kept := _KEPT.get(caller_of(self.hold))).get(self.hold.name) is self:
            kept.pop(self.hold.name, None)
        return False


#: The kept holds by the name of their lock. They are exclusive, so a newer hold replaces only one that has ended.
_KEPT: CallerVar[dict[str, Retained]] = CallerVar(dict, per_lifetime=True)
#: The re-entrant holds of each owner. A lost hold stays here, even after a restart, until its entries have ended.
_OWNED: CallerVar[WeakKeyDictionary[object, dict[_Place, Retained]]] = CallerVar(WeakKeyDictionary, per_lifetime=False)


class Keeper:
    """A reason to keep holds after their last entry has ended."""

    def __init__(self) -> None:
        self._kept: dict[Retained, None] = {}

    def keep(self, retained: Retained) -> None:
        """Keep an exclusive hold until `end`. It belongs to the calling thread from now on."""
        retained.thread = threading.current_thread()
        self._kept[retained] = None
        retained.keepers.add(self)
        _KEPT.get(caller_of(retained.hold))[retained.hold.name] = retained

    def end(self) -> None:
        """Release the holds that nothing else needs. Their own thread waits for the group, as at the end of a block."""
        kept, self._kept = self._kept, {}
        try:
            for retained in kept:
                retained.keepers.discard(self)
            for retained in kept:
                is_own = retained.thread is threading.current_thread()
                if is_own and not retained.is_needed() and state_of(retained.hold).is_held():
                    retained.hold.release()
        except CoordError as error:
            _log.warning("lock %s: %s", state_of(retained.hold).shown_name, error)
        finally:
            # In an outage, waiting for each further release would take another timeout.
            for retained in kept:
                retained.drop(self)


def check_room(hold: Hold, transactions: KeeperSource) -> None:
    """Raise QuotaExceeded if the caller's transaction would keep `hold`, and already keeps as many locks as it may.

    This check belongs before a block. At its end, the only alternative to keeping the lock would risk a lost update.
    """
    caller, engine = caller_of(hold), state_of(hold).loop.engine
    of_member = engine.connection.settings if isinstance(engine, Remote) else {}
    # The other half is left for the requests, jobs and elections of the rest of the group.
    limit = max(1, of_member.get("max_lock_requests", caller.options.max_lock_requests) // 2)
    # The count of all transactions comes first, because it is much cheaper to get.
    if len(_KEPT.get(caller)) < limit or not _can_be_kept(hold):
        return
    if (count := max((len(keeper._kept) for keeper in transactions.keepers() or ()), default=0)) >= limit:
        raise QuotaExceeded(
            f"Cannot acquire lock {hold.name!r}, because this database transaction keeps too many locks. It keeps "
            f"{count:,} until it ends, and its limit is half of max_lock_requests, which the whole group shares. "
            "Commit in smaller batches, or use one lock for many rows. If the locks protect no rows, pass "
            "until_commit=False to lock() or locked()."
        )


def _can_be_kept(hold: Hold) -> bool:
    return request_of(hold).permits == 1 and not hold.shared


def _await_protection(hold: Hold) -> bool:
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


def _place(name: str) -> _Place:
    return name, os.getpid(), threading.get_ident(), id(_request())


def _request() -> object:
    """Return the identity of the ASGI request that this thread serves. A task is one owner in all of its requests."""
    request = current_response.get()
    return None if request is None or is_on_event_loop() else request


def of_owner(caller: Caller, name: str) -> Retained | None:
    """Return the re-entrant hold of the running task, greenlet or thread on a lock, even if that hold is lost."""
    owned = _OWNED.get(caller).get(current_owner())
    return owned.get(_place(name)) if owned else None


def of_this_thread(caller: Caller, name: str) -> Retained | None:
    """Return the calling thread's kept hold on a lock, unless that hold has ended."""
    retained = _KEPT.get(caller).get(name)
    if retained is None or retained.thread is not threading.current_thread() or state_of(retained.hold).has_ended:
        return None
    return retained


def kept_holds(caller: Caller) -> list[tuple[Hold, threading.Thread]]:
    """Return the holds that a transaction has kept, with their threads."""
    return [(each.hold, each.thread) for each in _KEPT.get(caller).copy().values() if each.thread is not None]
