"""The planner, which is the worker elected to assign items.

Everything here runs on the loop's thread, except `_check_locks`.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from coord._client.lock_request import LockRequest
from coord._consensus.machine import commands
from coord._consensus.names import election_lock, planner_election, shard_locks_prefix
from coord._extensions.recipes.reconciler import RELOAD_SECONDS, Command
from coord._extensions.recipes.shards.ownership import ShardSettings
from coord._extensions.recipes.shards.plan import plan
from coord._features.calls.caller import Caller
from coord._features.elections.campaign import Campaign, Owner, Wording
from coord._features.elections.leadership import Leadership
from coord._features.elections.stuck import StuckWork
from coord._features.elections.term import Cause, Term
from coord._features.locks.hold import requirement
from coord._logs.logs import Log
from coord._records import shard_layout as keys
from coord._records.shard_layout import ITEMS_MAX, Item, Layout, StoredPlan, StoredWorker
from coord._records.work import Work
from coord.errors import CoordError, LeadershipLost

if TYPE_CHECKING:
    from coord._client.loop import Loop
    from coord._client.view import ConfigReader, PrefixCopy

_log = Log("coord.shards")

#: Rebalancing starts once the set of workers has been stable for the first duration, or at the latest the second
#: duration after the first change.
_STABLE_SECONDS, _STABLE_SECONDS_MAX = 3.0, 30.0
#: Seconds between two checks for locks of an earlier plan.
_POLL_SECONDS = 1.0


class Planner(Owner):
    """Writes the assignment of items to workers while it is the elected planner.

    Every worker has a planner, which tracks the workers even while another planner leads. A leader change therefore
    does not restart the wait for a stable set of workers.
    """

    def __init__(self, caller: Caller, loop: Loop, settings: ShardSettings, wake: Callable[[], None]) -> None:
        """Create a planner. Calling `wake` makes the worker call `next_command` again."""
        self._caller = caller
        self._loop = loop
        self._name = planner_election(settings.name)
        stuck = StuckWork(caller, Work("election", self._name), settings.stop_timeout, settings.on_stuck)
        self.campaign = Campaign(self, self._name, stuck, Wording(logging.DEBUG), loop)
        self._shards, self._wake = settings.name, wake
        self._workers: Sequence[StoredWorker] = ()
        self._first_change = self._stable_at = -math.inf
        #: The prefix whose keys are the items, and the copy of those keys.
        self._source: tuple[str, PrefixCopy] | None = None
        #: The keys that `_items` last found in that copy.
        self._source_keys: list[str] | None = None
        #: The term in which a check found all locks free while there was no plan, and whether a check is pending.
        self._free_in: Term | None = None
        self._checking = False
        #: The inputs for which the stored plan was last found to be right.
        self._settled: object = None

    def new_leadership(
        self, loop: Loop, notify: Callable[[LockRequest], None], ended: Callable[[str], None]
    ) -> Leadership:
        resign = partial(self.campaign.request_resignation, Cause.RESIGNATION)
        # No lock-delay, because each write requires the leadership.
        lock = election_lock(self._name)
        return Leadership(self._caller, loop, self._name, notify, ended, resign, name=lock, delay=0)

    def on_elected(self, term: Term) -> None:
        self._wake()

    def track(self, workers: Sequence[StoredWorker]) -> None:
        """Record the current workers."""
        if workers != self._workers:
            now, self._workers = self._loop.clock(), workers
            if now >= self._stable_at:
                self._first_change = now
            self._stable_at = min(now + _STABLE_SECONDS, self._first_change + _STABLE_SECONDS_MAX)
            self._loop.later(self._stable_at - now, partial(self._become_stable, self._stable_at))

    def _become_stable(self, due: float) -> None:
        if due == self._stable_at:
            self._stable_at = -math.inf
            self._wake()

    def next_command(self, store: ConfigReader, stored: StoredPlan | None) -> Command | None:
        """Return the transaction that brings the plan up to date, or None if there is nothing to write now."""
        if stored is not None:
            self._free_in = None
        if self.campaign.leadership() is None or not self._workers:
            self._follow(None)
            return None
        stable = self._stable_at == -math.inf
        layout = self._workers[-1].layout if stored is None else stored.layout
        workers = [worker.id for worker in self._workers if worker.layout == layout]
        if not workers:
            # Deleting the plan first keeps workers of the old layout from starting while its locks are checked.
            return self._write(store, {}, commands.compare_empty(keys.worker_prefix(self._shards, layout)))
        items = self._items(layout)
        if items is None or (stored is None and not (stable and self._locks_are_free())):
            return None
        if (inputs := (stored, items, workers, stable)) == self._settled:
            return None
        previous = {} if stored is None else stored.assigned
        # Beyond the limit, the items that have a worker keep their places.
        chosen = sorted(items, key=lambda item: item not in previous)[:ITEMS_MAX]
        assigned = plan(chosen, workers, previous, rebalance=stable, name=self._shards)
        wanted = StoredPlan(layout, assigned, len(items) - len(chosen))
        if wanted == stored:
            self._settled = inputs
            return None
        if wanted.excess and not (stored and stored.excess):
            _log.error(
                "Shard set %r cannot assign all keys, because %s has %d keys and the limit is %d. Assigned keys keep "
                "their owners, and the other keys stay unassigned. Delete some keys, or hash them into `count` items.",
                *(self._shards, keys.describe(layout), len(items), ITEMS_MAX),
            )
        return self._write(store, keys.encode_plan(self._shards, wanted))

    def _write(self, store: ConfigReader, values: dict[str, bytes], *compares: commands.Command) -> Command | None:
        """Return a transaction that replaces the plan's keys with `values`.

        Chunks that do not fit are left for the next transaction. This is safe because only the locks decide who owns an
        item.
        """
        header, leadership = keys.plan_key(self._shards), self.campaign.leadership()
        try:
            if leadership is None:
                return None
            leads = requirement(leadership)
        except LeadershipLost:
            return None
        # A new planner's copy may lack the last plan of its predecessor.
        record = store.get(header)
        unchanged = commands.compare_revision(header, commands.ABSENT if record is None else record.revision)
        obsolete = [key for key in (header, *store.keys(keys.chunk_prefix(self._shards))) if key not in values]
        operations = [commands.delete_operation(key) for key in obsolete[: commands.OPERATIONS_MAX // 2]]
        room = self._caller.options.max_transaction_bytes // 2
        for key, value in values.items():
            if key == header or (room > 0 and store.value(key) != value):
                operations.append(commands.put_operation(key, value))
                room -= len(key) + len(value)
        return commands.transaction, ((leads, unchanged, *compares), tuple(operations))

    def _items(self, layout: Layout) -> Sequence[Item] | None:
        """Return the items in order, or None until the keys under the prefix have been loaded."""
        self._follow(layout if isinstance(layout, str) else None)
        if isinstance(layout, int):
            return range(layout)
        self._source_keys = self._read_source()
        return self._source_keys

    def _read_source(self) -> list[str] | None:
        if self._source is None or (store := self._source[1].store) is None:
            return None
        return store.keys(self._source[0])

    def _source_changed(self) -> None:
        # The plan does not depend on the keys' values, and a wake-up costs time for every item.
        if self._read_source() != self._source_keys:
            self._wake()

    def _follow(self, prefix: str | None) -> None:
        if self._source is not None and self._source[0] != prefix:
            self._source[1].close()
            self._source = None
        if self._source is None and prefix is not None:
            self._source = prefix, self._caller.view.follow(prefix, self._source_changed, self._source_failed)

    def _source_failed(self, error: CoordError) -> None:
        if self._loop.local.failure is None and self.campaign.is_wanted:
            _log.error(
                "Shard set %r cannot read its items, and will retry in %g s: %s", self._shards, RELOAD_SECONDS, error
            )
            self._loop.later(RELOAD_SECONDS, self._reload)

    def _reload(self) -> None:
        self._follow(None)
        self._wake()

    def _locks_are_free(self) -> bool:
        """Return whether all locks from an earlier plan are free and past their lock-delay.

        Starts a background check if the answer is not known yet.
        """
        if self._free_in is not self.campaign.term and not self._checking:
            self._checking = True
            thread = self._loop.executor(self._name)
            thread.run(partial(self._check_locks, self.campaign.term, thread.close))
        return self._free_in is self.campaign.term

    def _check_locks(self, term: Term | None, close: Callable[[], None]) -> None:
        """Check whether all item locks are free. Runs on a separate thread, because the queries block."""
        loop, view, free = self._loop, self._caller.view, False
        try:
            locks = view.locks(view.lock_names(shard_locks_prefix(self._shards)))
            free = not any(lock.holders or lock.delays_left(False) for _, lock in locks)
        except CoordError as error:
            if loop.local.failure is None and self.campaign.is_wanted:
                _log.warning("Shard set %r cannot check its locks before assigning items: %s", self._shards, error)
        finally:
            loop.later(0.0 if free else _POLL_SECONDS, partial(self._checked, term if free else None))
            close()

    def _checked(self, free_in: Term | None) -> None:
        self._free_in, self._checking = free_in, False
        self._wake()
