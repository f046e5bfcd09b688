"""The shard worker, which registers itself, follows the plan, and requests the locks of its items."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from coord._concurrency.strands import SharedThread
from coord._consensus.machine import commands
from coord._extensions.recipes.reconciler import RELOAD_SECONDS, Command, Reconciler
from coord._extensions.recipes.shards.ownership import ItemCandidate, Shard, ShardSettings
from coord._extensions.recipes.shards.planner import Planner
from coord._features.calls.caller import Caller, CallerVar
from coord._features.elections.campaign import Campaign
from coord._features.elections.term import Cause
from coord._features.usage.arguments import FOREVER
from coord._logs.logs import Log
from coord._records import shard_layout as keys
from coord._records.shard_layout import Item, StoredPlan
from coord._records.work import Work
from coord.errors import CoordError

if TYPE_CHECKING:
    from coord._client.loop import Loop
    from coord._client.view import ConfigReader

_log = Log("coord.shards")

#: On etcd: the limit on unanswered lock requests, and the seconds between two checks for room.
_UNANSWERED_MAX, _BATCH_SECONDS = 16, 0.05


#: The workers that have not finished closing.
WORKERS: CallerVar[list[Worker]] = CallerVar(list, per_lifetime=True)


class Worker(Reconciler):
    """This process's worker in one shard set. Each lifetime of the coordinator creates a new worker.

    The worker stays in `WORKERS` until it has closed and holds no locks. Its private methods run on the
    loop's thread.
    """

    def __init__(self, caller: Caller, loop: Loop, settings: ShardSettings, fn: Callable[[Shard], object]) -> None:
        super().__init__(caller, keys.key_prefix(settings.name))
        self.settings, self.function = settings, fn
        self.starter = loop.executor(f"shards {settings.name}")
        self.shared_thread = SharedThread(f"shards {settings.name}")
        self._loop, self._id = loop, caller.owner
        self._key = keys.worker_prefix(settings.name, settings.layout) + self._id
        self._value = keys.encode_worker(settings.layout)
        self._replan = partial(self._advance_soon, loop)
        self._planner = Planner(caller, loop, settings, self._replan)
        self._closure = loop.local.requests.closure
        self._candidates: dict[Item, ItemCandidate] = {}
        #: The plan, and the revisions of the keys that it was read from.
        self._stored: StoredPlan | None = None
        self._revisions: list[int] = []
        #: The session in which this worker was last seen registered under a plan with its layout.
        self._admitted: int | None = None
        #: The keys have been read, and list no other worker.
        self._is_unserved = False
        self._closed = self._batch_pending = False
        #: The latest `Campaign.term_ended_at` of the discarded candidates.
        self._term_ended_at = -FOREVER
        self._workers = WORKERS.get(caller)
        self._workers.append(self)
        loop.post(partial(caller.serving.add, self, loop))
        loop.post(partial(self._closure.watchers.append, self._replan))
        self._wake(loop)

    def serving_changed(self) -> None:
        self._advance(self._loop)

    def unserved(self) -> list[Work]:
        return [Work("shard", self.settings.name)] if self._is_unserved and not self._closed else []

    def may_work(self, session: int) -> bool:
        """Return whether a lock that was granted in `session` may be used.

        After a process pause, lock requests are resent in a new session, and the layout may have changed by then. The
        layout cannot change while this worker is registered.
        """
        return session == self._admitted and not self._closed

    def discard(self, item: Item, candidate: ItemCandidate) -> None:
        """Remove a candidate that neither holds nor wants its lock. Runs on the loop's thread."""
        if self._candidates.get(item) is candidate:
            self._term_ended_at = max(self._term_ended_at, candidate.campaign.term_ended_at)
            del self._candidates[item]
            self._finish_if_done()

    @property
    def term_ended_at(self) -> float:
        """The `next_moment` at which this worker last stopped owning an item."""
        return max([*(one.campaign.term_ended_at for one in self._candidates.copy().values()), self._term_ended_at])

    def begin_close(self) -> None:
        """Deregister the worker, and signal all item functions to stop. Idempotent, and does not block."""
        self._closed = True
        # First, so that the next owners are already waiting when the locks are released.
        self._wake(self._loop)
        for campaign in self._campaigns():
            campaign.request_resignation(Cause.CLOSE)

    def wait_stopped(self, deadline: float) -> bool:
        """Wait for the item functions to stop after `begin_close`.

        Returns False at `deadline`, or if the caller is one of those functions.
        """
        stopped = True
        for candidate in self._candidates.copy().values():
            stopped &= candidate.stuck.await_tasks(candidate.campaign.term, deadline - self._loop.clock())
        return stopped

    def close(self) -> bool:
        """Implement `Shards.close`."""
        loop, deadline = self._loop, self._loop.clock() + self.settings.stop_timeout
        self.begin_close()
        if not self.wait_stopped(deadline):
            return False
        with suppress(CoordError):  # the coordinator has stopped, so the locks end with its session
            return bool(loop.when(lambda: self not in self._workers or None, deadline))
        return True

    def forget_parent(self) -> None:
        """In a forked child, drop the parent's items."""
        self._closed = True
        for campaign in self._campaigns():
            campaign.forget_parent()

    def _campaigns(self) -> list[Campaign]:
        return [self._planner.campaign, *(each.campaign for each in self._candidates.copy().values())]

    def _advance_soon(self, loop: Loop) -> None:
        loop.post(partial(self._advance, loop))

    def _plan(self, store: ConfigReader, session: int) -> Command | None:
        name, rows = self.settings.name, store.range(self._prefix)[1]
        revisions = [record.revision for _, record in rows if not record.session]
        if revisions != self._revisions:
            self._revisions = revisions
            self._set_plan(keys.read_plan(name, rows))
        workers = keys.read_workers(name, rows)
        self._planner.track(workers)
        self._is_unserved = len(workers) <= (store.get(self._key) is not None)
        active = self._caller.serving.active and not self._closed
        # A record of an older session does not count: it is about to be deleted.
        registered = (record := store.get(self._key)) is not None and record.session == session
        # `coord move` waits for all locks. The worker stays registered, so that it gets its items back after an undo.
        may_own = active and not self._closure.is_closed
        self._assign(session if may_own and registered else None)
        self._planner.campaign.apply_wanted(may_own)
        command = self._planner.next_command(store, self._stored)
        replaced = self._closed and any(other._key == self._key and not other._closed for other in self._workers)
        self._idle = self._closed and (replaced or not registered)
        if active != registered and not replaced:
            return (commands.put, (self._key, self._value, True)) if active else (commands.delete, (self._key,))
        self._finish_if_done()
        return command

    def _set_plan(self, stored: StoredPlan | None) -> None:
        before, self._stored, own = self._stored, stored, self.settings.layout
        if stored is not None and stored.layout != own and (before is None or before.layout != stored.layout):
            _log.warning(
                "%s owns no items of shard set %r yet, because it uses %s while the current plan uses %s. It will get "
                "items once all workers with the other layout have left and their locks are free.",
                *(self._loop.name, self.settings.name, keys.describe(own), keys.describe(stored.layout)),
            )

    def _assign(self, session: int | None) -> None:
        """Request the locks of the items assigned to this worker, and give up all other locks.

        `session` is None if the worker is not registered, or the group is closed.
        """
        stored, items = self._stored, {}
        self._admitted = None
        if session is not None and stored is not None and stored.layout == self.settings.layout:
            self._admitted = session
            items = {item: None for item, worker in stored.assigned.items() if worker == self._id}
        new = [item for item in items if item not in self._candidates]
        for item in self._next_batch(new):
            self._candidates[item] = ItemCandidate(self._caller, self._loop, self, item)
        for item, candidate in list(self._candidates.items()):
            candidate.set_assigned(item in items)

    def _next_batch(self, new: list[Item]) -> list[Item]:
        """Return the items to request now. On etcd, requests are batched so that they do not delay other writes."""
        if not new or not self._caller.writes_serially:
            return new
        room = max(0, _UNANSWERED_MAX - sum(candidate.is_unanswered() for candidate in self._candidates.values()))
        if len(new) > room and not self._batch_pending:
            self._batch_pending = True
            self._loop.later(_BATCH_SECONDS, self._request_more)
        return new[:room]

    def _request_more(self) -> None:
        self._batch_pending = False
        self._advance(self._loop)

    def _finish_if_done(self) -> None:
        if self._closed and self._idle and not self._candidates and self in self._workers:
            self._workers.remove(self)
            self._caller.serving.discard(self)
            self._closure.watchers.remove(self._replan)
            self.starter.close()

    def _begin(self, loop: Loop) -> None:
        # After a restart, `Caller.view` belongs to another loop.
        if loop.running and self in self._workers:
            super()._begin(loop)

    def _wants_keys(self) -> bool:
        return not self._closed

    def _log_unreadable(self, loop: Loop, error: CoordError) -> None:
        name = self.settings.name
        _log.error("Shard set %r cannot read its plan, and will retry in %g s: %s", name, RELOAD_SECONDS, error)
