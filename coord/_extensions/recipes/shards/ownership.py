"""Ownership of a single item. A worker campaigns for an item's lock for as long as the item is assigned to it."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from coord._client.lock_request import NEW, SUBMITTED, LockRequest
from coord._concurrency import strands
from coord._concurrency.strands import Procedure, SharedThread
from coord._concurrency.threads import THREAD_LIMIT_REMEDY
from coord._consensus.names import shard_lock
from coord._features.calls.caller import Caller
from coord._features.elections import endings
from coord._features.elections.campaign import Campaign, Owner, Task, Wording
from coord._features.elections.endings import Verdict
from coord._features.elections.hooks import Hook, HookCall, may_share_thread
from coord._features.elections.leadership import Leadership, may_work
from coord._features.elections.stuck import OnStuck, StuckWork
from coord._features.elections.term import State, Term
from coord._features.elections.work_failures import record_failure
from coord._features.elections.yielding import resumed_at_end
from coord._features.locks.delays import lock_delay
from coord._features.locks.hold_state import request_of, state_of
from coord._features.running.enclosing import working_under
from coord._features.work import NotStarted
from coord._logs.logs import Log
from coord._records.shard_layout import Item, Layout
from coord._records.work import Work
from coord.errors import LeadershipLost

if TYPE_CHECKING:
    from coord._client.loop import Loop
    from coord._concurrency.threads import Dispatcher

_log = Log("coord.shards")

#: The first and the longest delay before a function is called again, in seconds.
_RETRY_SECONDS_MIN, _RETRY_SECONDS_MAX = 1.0, 60.0


class Shard(Leadership):
    """A worker's ownership of one item. It extends `Leadership` with `item`, and its `name` is the item's lock name.

    `stopping` is set when the item moves to another worker, the item's key is deleted, the worker closes, or the lock
    is lost. `release()` also sets `stopping`. If the item is still assigned to this worker after a release, the worker
    requests it again after `session_ttl`.
    """

    _noun = "shard"
    #: A number from 0 to `count - 1`, or a whole key of the config map, including the `prefix`.
    item: Any


@dataclass(frozen=True)
class ShardSettings:
    """The validated arguments of `Coordinator.shards`."""

    name: str
    layout: Layout
    stop_timeout: float
    on_stuck: OnStuck
    lock_delay: float | None


class ItemWorker(Protocol):
    """The part of a `Worker` that `ItemCandidate` uses."""

    settings: ShardSettings
    function: Callable[[Shard], object]
    #: Starts the items' threads, because the loop's thread must not wait for hundreds of them.
    starter: Dispatcher
    #: Waits for the items' tasks, if the function is async.
    shared_thread: SharedThread

    def may_work(self, session: int) -> bool: ...

    def discard(self, item: Item, candidate: ItemCandidate) -> None: ...


class ItemCandidate(Owner):
    """Holds an item's lock, and calls the worker's function repeatedly until the ownership ends."""

    def __init__(self, caller: Caller, loop: Loop, worker: ItemWorker, item: Item) -> None:
        settings = worker.settings
        self._caller = caller
        self._worker = worker
        self._item = item
        #: In virtual time, submits the code after the function's `yield`.
        self._resume: Callable[[], None] | None = None
        self._name = shard_lock(settings.name, item)
        self._work = Work("shard", settings.name)
        self.stuck = StuckWork(caller, self._work, settings.stop_timeout, settings.on_stuck, str(item))
        wording = Wording(logging.DEBUG, "owns", "owns")  # a worker may have hundreds of items
        self.campaign = Campaign(self, self._name, self.stuck, wording, loop)

    def set_assigned(self, is_assigned: bool) -> None:
        """Request the lock, or stop the work and release the lock. Runs on the loop's thread."""
        term = self.campaign.term
        if self.campaign.is_wanted and not is_assigned and term is not None and term.tasks:
            self.stuck.monitor_move(term)
        self.campaign.apply_wanted(is_assigned)

    def is_unanswered(self) -> bool:
        """Return whether the lock request is still waiting for the group to grant or queue it."""
        term = self.campaign.term
        return term is not None and request_of(term.leadership).state in (NEW, SUBMITTED)

    def new_leadership(self, loop: Loop, notify: Callable[[LockRequest], None], ended: Callable[[str], None]) -> Shard:
        delay = lock_delay(self._worker.settings.lock_delay, False, loop)
        shard = Shard(self._caller, loop, self._name, notify, ended, self._release, name=self._name, delay=delay)
        shard.item = self._item
        return shard

    def on_elected(self, term: Term) -> None:
        self._start_call(term, _RETRY_SECONDS_MIN)

    def on_stopping(self, term: Term) -> None:
        if (resume := self._resume) is not None:
            self._resume = None
            resume()

    def on_unwanted(self) -> None:
        self._worker.discard(self._item, self)

    def _release(self) -> None:
        if (term := self.campaign.term) is not None:
            # Without the backoff, a function that always releases would be called without a pause.
            self.campaign.request_new_term(term, has_failed=True)

    def _start_call(self, term: Term, delay: float) -> None:
        """Start a call of the worker's function. The next call follows `delay` seconds after its end."""
        if term.state is not State.LEADING:
            return
        if term.leadership.stopping.is_set():
            self._release()  # the function has set `stopping` itself, so no further call could work in this term
            return
        if not self._worker.may_work(request_of(term.leadership).session):
            term.loop.later(_RETRY_SECONDS_MIN, partial(self.campaign.run_locked, self._start_call, term, delay))
            return
        task = self.campaign.new_task(term)
        worker = self._worker
        if may_share_thread(term, worker.function) and worker.shared_thread.start(task(self._call(term, delay))):
            return
        if worker.starter.start():
            worker.starter.run(partial(self._start_thread, term.loop.executor(self._name), task, term, delay))
        else:
            strands.run(task(self._release_unstarted(term.loop)))

    def _start_thread(self, thread: Dispatcher, task: Task, term: Term, delay: float) -> None:
        if thread.start():
            thread.run(partial(_run_and_close, thread, task(self._call(term, delay))))
        else:
            thread.close()
            strands.run(task(self._release_unstarted(term.loop)))

    def _release_unstarted(self, loop: Loop) -> Procedure[None]:
        """Release an item that got no thread, so that monitoring reports it as unowned."""
        _log.error(
            "%s: cannot start a thread for an item of shard set %r. The item has no owner, and will be retried in "
            "%g s. %s",
            loop.name,
            self._work.name,
            loop.engine.options.session_ttl,
            THREAD_LIMIT_REMEDY,
        )
        yield self._release

    def _call(self, term: Term, delay: float, cleanup: Hook | None = None) -> Procedure[None]:
        """Call the worker's function once, or its `cleanup`, and schedule the next call."""
        loop = term.loop
        shard = term.leadership

        def report(error: BaseException, verdict: Verdict) -> None:
            if verdict is Verdict.FAIL:
                loop.engine.counters.hook_failed()
                _log.failure(error, "%s: the on_assigned function for %r raised an exception.", loop.name, self._name)
            elif verdict is Verdict.REPEAT and not isinstance(error, LeadershipLost):  # the loss is already logged
                _log.warning("%s: the function for %r stopped after the loss with %r", loop.name, self._name, error)

        def suspend(cleanup: Hook) -> None:
            later = loop.executor(self._name)
            task = self.campaign.new_task(term)(self._call(term, delay, cleanup))
            self._resume = partial(later.run, partial(_run_and_close, later, task))

        started = loop.clock()
        function = cleanup or resumed_at_end(self._worker.function, suspend)
        call = HookCall(self._caller, self._work, term, endings.SHARD, lambda: bool(cleanup) or may_work(shard), report)
        try:
            with suppress(NotStarted):
                with working_under(state_of(shard)):
                    error = yield from call.run(function, "on_assigned")
                ran = loop.clock() - started
                delay = _delay_after(ran, delay)
                if error is not None:
                    yield from record_failure(
                        self._caller, loop, self._work, shard, error, ran=ran, retry=delay, item=str(self._item)
                    )
        finally:
            if term.state is State.LEADING and self._resume is None:
                next_delay = min(2 * delay, _RETRY_SECONDS_MAX)
                loop.later(delay, partial(self.campaign.run_locked, self._start_call, term, next_delay))


def _run_and_close(thread: Dispatcher, procedure: Procedure[None]) -> None:
    try:
        strands.run(procedure)
    finally:
        thread.close()


def _delay_after(ran: float, delay: float) -> float:
    """Return the delay after a call that took `ran` seconds. A long call resets the backoff."""
    return _RETRY_SECONDS_MIN if ran >= _RETRY_SECONDS_MAX else delay
