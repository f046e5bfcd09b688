"""Serves reads from this process's copy of the state."""

import weakref
from collections.abc import Sequence
from functools import cached_property
from typing import NamedTuple

from coord._backends.postgres.engine import PostgresEngine
from coord._client.loop import Loop
from coord._client.view import HoldName, LockFacts, SessionRow, timeout_error
from coord._client.watches import Watch
from coord._consensus.machine.config_store import ConfigStore
from coord._consensus.machine.records import changes_of
from coord._durations import time_left
from coord._features.calls import steps
from coord._features.calls.caller import Caller
from coord._features.calls.local_view import LocalView
from coord._member import queries
from coord.errors import Compacted, CoordError, IdentityError


class _Position(NamedTuple):
    """The parent's copy at a fork. The watches have received all its changes, as forks wait for the loop iteration."""

    group_number: int
    token_base: int
    store: ConfigStore


class PostgresView(LocalView):
    """Implements `GroupView`. An uncontended lock sends no notification, so reads of locks first catch up."""

    def __init__(self, caller: Caller, loop: Loop) -> None:
        super().__init__(caller, loop)
        #: The watches that the loop has yet to resume. This process may fork before it does.
        self._resuming: weakref.WeakKeyDictionary[Watch, _Position] = weakref.WeakKeyDictionary()

    @cached_property
    def copy(self) -> PostgresEngine:
        engine = self._loop.engine
        assert isinstance(engine, PostgresEngine)
        return engine

    def local_member(self) -> None:
        """Return None, because a group in PostgreSQL has no members."""

    def leader(self) -> str | None:
        return "postgresql" if self.copy.can_send else None

    def detach(self, watch: Watch) -> _Position:
        """Detach `watch` from the parent's copy in a forked child, and return its position."""
        copy = self.copy
        copy.watches.discard(watch)
        current = _Position(copy.identity.group_number, copy.machine.token_base, copy.machine.store)
        return self._resuming.pop(watch, current)

    def resume(self, watch: Watch, position: _Position) -> None:
        """Resume `watch` from the result of `detach`. Does not block."""
        self._resuming[watch] = position
        self._loop.post(lambda: self._resume(watch, self._resuming.pop(watch)))

    def _resume(self, watch: Watch, position: _Position) -> None:
        copy, machine, before = self.copy, self.copy.machine, position.store.revision
        if position.group_number != copy.identity.group_number or machine.applied_index < before:
            watch.end(IdentityError("The group has been recreated since this process forked. Open a new watch."))
            return
        # A new epoch may have lost changes that the watch has received.
        changes = machine.changes_since(before) if position.token_base == machine.token_base else None
        if changes is None:
            differences = position.store.differences(machine.store)
            if watch.would_miss(before) and (differences or machine.store.revision != before):
                message = (
                    f"Some changes since revision {before + 1}, at which this process forked, are no longer available. "
                    "Read the current state, then watch from its revision."
                )
                watch.end(Compacted(message, revision=machine.applied_index))
                return
            changes = [change for revision, writes in differences for change in changes_of(revision, writes, True)]
        watch.put([change for change in changes if change.key.startswith(watch.prefix)])
        copy.watches.add(watch)

    def lock(self, name: str, timeout: float | None = None) -> LockFacts:
        facts: LockFacts = self._loop.inspect(lambda: queries.lock(self.copy, name), self._catch_up(timeout))
        return facts

    def lock_names(self, prefix: str) -> list[str]:
        self._catch_up(None)
        return super().lock_names(prefix)

    def locks(self, names: Sequence[str], timeout: float | None = None) -> list[tuple[str, LockFacts]]:
        return super().locks(names, self._catch_up(timeout))

    def sessions(self, timeout: float) -> list[SessionRow]:
        return super().sessions(self._catch_up(timeout))

    def is_held(self, hold: HoldName, linearizable: bool, timeout: float | None) -> bool:
        return super().is_held(hold, True, timeout)

    def _catch_up(self, timeout: float | None) -> float:
        """Wait until the copy is up to date, and return the remaining timeout."""
        deadline = self._caller.shared_deadline(self._loop, timeout)
        steps.run(self._confirm(timeout, self._loop.waiter))
        return time_left(deadline, self._loop.clock())

    def no_answer(self, unsent: bool, seconds: float) -> CoordError:
        return timeout_error(unsent, seconds, self.why_no_answer(), None)

    def why_no_answer(self) -> str:
        return self.copy.problem or "PostgreSQL has not responded"
