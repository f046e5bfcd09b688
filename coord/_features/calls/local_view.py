"""Serves reads from a local copy of the replicated state, on the caller's thread.

See `coord._features.calls.member_view` for the operations that need Raft, and `coord._features.calls.remote_view` for a
client's view.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any

from coord._client.view import (
    UNKNOWN,
    ConfigReader,
    HoldName,
    LeaderInfo,
    LockFacts,
    PrefixCopy,
    SessionRow,
    leader_info_of,
    too_stale,
)
from coord._client.watches import Event, Watch
from coord._concurrency.threads import is_awaited
from coord._consensus.machine.commands import HANDED_OVER
from coord._consensus.machine.history import InitialEvents
from coord._consensus.machine.records import PUT, KeyChange, KeyRecord
from coord._durations import time_left
from coord._features.calls import steps
from coord._features.calls.caller import Caller
from coord._features.calls.looks import Look, is_long
from coord._features.running import lost_terms
from coord._logs.logs import Log
from coord._logs.warn_once import WarnOnce
from coord._member import queries
from coord._member.local_copy import FIRST_COPY_SECONDS, LocalCopy
from coord._platform.gil import yield_gil
from coord._reporting.sessions import session_rows
from coord.errors import Compacted, CoordError, Unavailable

if TYPE_CHECKING:
    from coord._client.loop import Loop

_log = Log("coord.config")

#: A watch with more initial keys than `_LARGE_WATCH_KEYS` prepares them on the caller's thread. It makes up to
#: `_PRESENT_TRIES` attempts if snapshots replace the state in the meantime.
_LARGE_WATCH_KEYS, _PRESENT_TRIES = 2000, 3


class LocalView(ABC):
    """Implements the reads of `GroupView` on a `LocalCopy`. A subclass adds the operations that depend on the log."""

    awaits_group = False

    def __init__(self, caller: Caller, loop: Loop) -> None:
        """Create the view. It must not be used before the loop is running."""
        self._caller = caller
        self._loop = loop
        self._clock = loop.clock
        self._empty_warning = WarnOnce()
        #: The local copy, once a read has found the group's data in it.
        self._loaded: ConfigReader | None = None

    @property
    def config(self) -> ConfigReader:
        return self._first_copy(self._caller.deadline(self._loop, None)) if self._loaded is None else self._loaded

    @property
    def is_sole_copy(self) -> bool:
        return False

    @property
    @abstractmethod
    def copy(self) -> LocalCopy:
        """The loop's engine."""

    def config_as_of(
        self, linearizable: bool, timeout: float | None, max_age: float | None, min_revision: int | None
    ) -> ConfigReader:
        deadline = self._caller.deadline(self._loop, timeout)
        if linearizable or max_age is not None or min_revision is not None:
            steps.run(self._catch_up_steps(self._loop.waiter, linearizable, timeout, max_age, min_revision, deadline))
        return self._first_copy(deadline) if self._loaded is None else self._loaded

    def look_in_task(
        self,
        look: Look[Any],
        new_waiter: Callable[[], steps.ResponseWaiter],
        linearizable: bool,
        timeout: float | None,
        max_age: float | None,
        min_revision: int | None,
    ) -> steps.Steps:
        """Apply `look` to the result of `config_as_of`, as steps of a task. The copy must have data."""
        deadline = self._caller.deadline(self._loop, timeout)
        yield from self._catch_up_steps(new_waiter, linearizable, timeout, max_age, min_revision, deadline)
        if self._loaded is None and self.is_ready():
            self._first_copy(deadline)  # which has nothing to wait for
        elif self._loaded is None:
            yield partial(self._first_copy, deadline)
        if is_long(look, store := self.copy.machine.store):
            yield partial(look, store)
        else:
            look(store)

    def _catch_up_steps(
        self,
        new_waiter: Callable[[], steps.ResponseWaiter],
        linearizable: bool,
        timeout: float | None,
        max_age: float | None,
        min_revision: int | None,
        deadline: float,
    ) -> steps.Steps:
        """Wait until the copy meets the arguments of `ConfigMap.get`."""
        if linearizable:
            yield from self._confirm(timeout, new_waiter)
        if min_revision is not None and (machine := self.copy.machine).applied_index < min_revision:
            wait = partial(lost_terms.when, self._loop, lambda: machine.applied_index >= min_revision or None, deadline)
            if not (yield wait):
                raise Unavailable(
                    f"Timed out waiting for revision {min_revision}. The local copy is at revision "
                    f"{machine.applied_index}."
                )
        if max_age is not None and not linearizable and self.age() > max_age:
            self._await_data(deadline)
            yield from self._refresh(max_age, deadline, new_waiter)

    def _confirm(self, timeout: float | None, new_waiter: Callable[[], steps.ResponseWaiter]) -> steps.Steps:
        """Wait until the copy includes every write that was committed before this call."""
        started_at = self._loop.clock()
        yield from steps.confirm_reads(self._caller, self._loop, timeout, new_waiter)
        self.copy.freshness.confirm(started_at)

    def _refresh(self, max_age: float, deadline: float, new_waiter: Callable[[], steps.ResponseWaiter]) -> steps.Steps:
        """Ask the leader to confirm the local copy, or raise TooStale. Waits at most `max_age` seconds."""
        if self.copy.can_send:
            with suppress(Unavailable):
                yield from self._confirm(max(0.0, min(max_age, deadline - self._loop.clock())), new_waiter)
                return
        raise too_stale(self.age(), max_age)

    def copy_in_memory(self, max_age: float | None) -> ConfigReader | None:
        copy = self.copy
        if copy.failure is not None:
            self._loop.check()
        if max_age is None:
            return self._loaded if self.is_sole_copy else None
        # `age` takes longer, and is lower only on an idle member.
        if max_age == inf or self._clock() - copy.freshness.fresh_at <= max_age or self.age() <= max_age:
            return None if copy.machine.move.stage == HANDED_OVER else self._loaded
        return None

    def value_from_memory(self, key: str, max_age: float | None = None) -> bytes | None:
        store = self.copy_in_memory(max_age)
        return UNKNOWN if store is None else store.value(key)

    def has_data(self) -> bool:
        return not self.copy.freshness.is_blank

    def await_data(self, timeout: float | None) -> None:
        self._await_data(self._caller.deadline(self._loop, timeout))

    def is_cached(self, text: str) -> bool:
        return False

    def is_down(self, needs_quorum: bool) -> bool:
        return needs_quorum and not self.copy.can_send

    @property
    def has_moved(self) -> bool:
        return self.copy.machine.move.stage == HANDED_OVER

    def destination(self) -> str:
        return self.copy.machine.move.to

    def is_ready(self) -> bool:
        copy = self.copy
        return copy.can_send and copy.status.age(self._loop.clock()) < inf

    def lacks_majority(self) -> bool:
        return self.copy.status.lacks_majority()

    def _first_copy(self, deadline: float) -> ConfigReader:
        """Return the local copy of the config map for the first read.

        The copy is stale or empty at startup, so this method first waits for the group if it can.
        """
        copy, loop = self.copy, self._loop
        store = copy.machine.store
        self._await_data(deadline)
        if copy.freshness.is_blank:
            return store  # without setting `_loaded`: reads must wait again once the group can be reached
        if copy.freshness.recovered_data and not self.is_ready():
            if loop.must_not_wait():
                return store
            with suppress(CoordError):
                loop.when(lambda: self.is_ready() or None, min(deadline, loop.clock() + FIRST_COPY_SECONDS))
                # Warn only if the copy was never up to date. An outage after a healthy start is logged elsewhere.
                if self.age() == inf:
                    why = "no majority has been reachable" if self.lacks_majority() else "this copy has not caught up"
                    _log.warning("%s: %s since startup, so reads may be stale", loop.name, why)
        self._loaded = store
        return store

    def _await_data(self, deadline: float | None = None) -> None:
        """Block until this member has loaded its initial data from the group.

        Raises Unavailable at `deadline`, which defaults to `default_timeout` from now.
        """
        copy, loop = self.copy, self._loop
        if not copy.freshness.is_blank or is_awaited():
            return
        deadline = self._caller.deadline(loop, None) if deadline is None else deadline
        if copy.status.is_loading(loop.clock()) and not loop.when(
            lambda: not copy.status.is_loading(loop.clock()) or None, deadline
        ):
            raise copy.status.loading_error()
        if copy.freshness.is_blank and self._empty_warning.is_first():
            _log.warning("%s: no majority has been reachable since startup, so this member has no data", loop.name)

    def age(self) -> float:
        return self.copy.status.age(self._loop.clock())

    def group_time(self) -> int:
        return self.copy.group_time()

    def local_member(self) -> str | None:
        return self._caller.name

    def watch(self, watch: Watch, from_revision: int | None, initial: bool) -> None:
        self._await_data()
        store = self.copy.machine.store
        if (
            initial
            and from_revision is None
            and len(store) > _LARGE_WATCH_KEYS
            and len(store.keys(watch.prefix)) > _LARGE_WATCH_KEYS
        ):
            for _ in range(_PRESENT_TRIES):
                present = InitialEvents(store, watch.prefix, yield_gil)
                if self._loop.call(partial(_begin_with, self.copy, watch, present), self._caller.default_timeout):
                    return
        # On the loop's thread, so that nothing can change between the first events and those that follow.
        self._loop.call(lambda: begin_watch(self.copy, watch, from_revision, initial), self._caller.default_timeout)

    def unwatch(self, watch: Watch) -> None:
        self.copy.watches.discard(watch)

    def follow(self, prefix: str, changed: Callable[[], None], ended: Callable[[CoordError], None]) -> PrefixCopy:
        return _LocalFollowing(self._loop, self.copy, prefix, changed, ended)

    def peek(self, keys: Sequence[str], done: Callable[[dict[str, KeyRecord | None]], None]) -> None:
        self._loop.post(lambda: done({key: self.copy.machine.store.get(key) for key in keys}))

    def lock(self, name: str, timeout: float | None = None) -> LockFacts:
        loop, deadline = self._loop, self._caller.shared_deadline(self._loop, timeout)
        self._await_data(deadline)
        facts: LockFacts = loop.call(lambda: queries.lock(self.copy, name), time_left(deadline, loop.clock()))
        return facts

    def leader_info(self, name: str) -> LeaderInfo | None:
        self._await_data()
        find = partial(queries.election_leader, self.copy, name)
        return leader_info_of(self._loop.call(find, self._caller.default_timeout))

    def observe(
        self, name: str, on_change: Callable[[LeaderInfo | None], None], ended: Callable[[CoordError], None]
    ) -> Callable[[], None]:
        copy, loop, is_open = self.copy, self._loop, True

        def notify_observer() -> None:
            if copy.failure is not None:
                ended(copy.failure)
            elif not copy.status.is_loading(loop.clock()):
                on_change(leader_info_of(queries.election_leader(copy, name)))

        def notify_when_loaded() -> None:
            if is_open and copy.failure is None and copy.status.is_loading(loop.clock()):
                loop.later(copy.options.heartbeat, notify_when_loaded)
            elif is_open:
                notify_observer()

        def close() -> None:
            nonlocal is_open
            is_open = False
            copy.requests.unobserve(name, notify_observer)

        copy.requests.observe(name, notify_observer)
        notify_when_loaded()
        return close

    def is_held(self, hold: HoldName, linearizable: bool, timeout: float | None) -> bool:
        copy = self.copy
        if hold.cluster[:16] != f"{copy.identity.fingerprint:016x}":
            return False
        if linearizable:
            self._caller.confirm_reads(timeout)
        else:
            self._await_data(self._caller.deadline(self._loop, timeout))
        if hold.cluster[16:] != f"{copy.identity.group_number:016x}":
            return False
        return queries.is_held(copy, hold.name, hold.session, hold.request, hold.token, hold.shared)

    def pins(self, name: str) -> Sequence[tuple[str, int, bool]]:
        return self.copy.machine.locks.pins(name)

    def saw(self, revision: int) -> None:  # noqa: B027
        """Do nothing. A member replies to a command after applying it, so the local copy already includes it."""

    def lock_names(self, prefix: str) -> list[str]:
        self._await_data()
        machine = self.copy.machine
        names: list[str] = self._loop.call(lambda: machine.locks.names(prefix), self._caller.default_timeout)
        return names

    def locks(self, names: Sequence[str], timeout: float | None = None) -> list[tuple[str, LockFacts]]:
        loop, deadline = self._loop, self._caller.shared_deadline(self._loop, timeout)
        found: list[tuple[str, LockFacts]] = loop.call(
            lambda: [(name, queries.lock(self.copy, name)) for name in names], time_left(deadline, loop.clock())
        )
        return found

    def sessions(self, timeout: float) -> list[SessionRow]:
        loop, deadline = self._loop, self._caller.shared_deadline(self._loop, timeout)
        self._await_data(deadline)
        rows: list[SessionRow] = loop.call(lambda: session_rows(self.copy.machine), time_left(deadline, loop.clock()))
        return rows


class _LocalFollowing:
    def __init__(
        self, loop: Loop, copy: LocalCopy, prefix: str, changed: Callable[[], None], ended: Callable[[CoordError], None]
    ) -> None:
        self._changed = changed
        self._ended = ended
        self._loop = loop
        watches = copy.watches
        self.store = copy.machine.store
        self._watch = Watch(
            prefix,
            conflate=True,
            timeout=None,
            decode=lambda change: Event(change.kind, change.key, None, change.revision),
            notify=self._on_events,
            on_close=watches.discard,
        )
        watches.add(self._watch)

    def includes(self, revision: int) -> bool:
        # A member replies to a write after applying it, so the local copy already includes it.
        return True

    def close(self) -> None:
        self._watch.close()

    def _on_events(self) -> None:
        try:
            while self._watch.take() is not None:
                pass
        except CoordError as error:
            self._ended(error)
        else:
            # Deferred, because the state machine is still applying a command.
            self._loop.post(self._changed)


def _begin_with(copy: LocalCopy, watch: Watch, present: InitialEvents) -> bool:
    """Start a watch like `begin_watch`, using precomputed initial keys. Return False if they must be recomputed."""
    changes = present.settle()
    if changes is None:
        return False
    watch.begin_with(changes)
    copy.watches.add(watch)
    return True


def begin_watch(copy: LocalCopy, watch: Watch, from_revision: int | None, initial: bool) -> None:
    """Queue the initial events, and subscribe `watch` to all later changes."""
    machine, prefix = copy.machine, watch.prefix
    if from_revision is not None:
        watch.begin_at(from_revision)
        changes = machine.changes_since(from_revision - 1)
        if changes is None:
            raise Compacted(
                f"Changes since revision {from_revision} are no longer available, because the history is compacted up "
                f"to revision {machine.compacted}. Read the current state, then watch from its revision.",
                revision=machine.compacted,
            )
        watch.put([change for change in changes if change.key.startswith(prefix)])
    elif initial:
        records = machine.store.range(prefix)[1]
        found = [KeyChange(PUT, key, record, record.revision, False) for key, record in records]
        watch.put(sorted(found, key=lambda change: change.revision), bounded=False)
    copy.watches.add(watch)
