"""Ownership of a single item. A worker campaigns for an item's lock for as long as the item is assigned to it."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, Protocol

from coord._client.lock_request import NEW, SUBMITTED
from coord._features.calls.caller import Caller
from coord._features.elections.candidate import RESIGNED, Candidate, check_may_work
from coord._features.elections.leadership import Leadership, is_clean_exit
from coord._features.elections.term import Term
from coord._features.locks.held_work import NotStarted, working_under
from coord._features.locks.hold import request_of
from coord._features.work import WorkCall
from coord._platform.logs import Log
from coord._platform.threads import THREAD_LIMIT_REMEDY
from coord._records.names import shard_lock
from coord._records.shard_layout import Item, Layout
from coord._records.work import Work
from coord.errors import LeadershipLost

if TYPE_CHECKING:
    from coord._client.loop import Loop
    from coord._platform.threads import Dispatcher

_log = Log("coord.shards")

#: The first and the longest delay before a function is called again, in seconds.
_RETRY_SECONDS_MIN, _RETRY_SECONDS_MAX = 1.0, 60.0


class Shard(Leadership):
    """A worker's ownership of one item. It extends `Leadership` with `item`, and its `name` is the item's lock name.

    `stopping` is set when the item moves to another worker, the item's key is deleted, the worker closes, or the lock
    is lost. `release()` also sets `stopping`. If the item is still assigned to this worker after a release, the worker
    requests it again after `session_ttl`.
    """

    _kind = "shard"
    #: A number from 0 to `count - 1`, or a whole key of the config map, including the `prefix`.
    item: Any


@dataclass(frozen=True)
class ShardSettings:
    """The validated arguments of `Coordinator.shards`."""

    name: str
    layout: Layout
    stop_timeout: float
    on_stuck: Literal["log", "abort"] | Callable[[Any], object]
    lock_delay: float | None


class ItemWorker(Protocol):
    """The part of a `Worker` that `ItemCandidate` uses."""

    settings: ShardSettings
    function: Callable[[Shard], object]
    #: Starts the items' threads, because the loop's thread must not wait for hundreds of them.
    starter: Dispatcher

    def may_work(self, session: int) -> bool: ...

    def discard(self, item: Item, candidate: ItemCandidate) -> None: ...


@dataclass
class _CandidateHandle:
    name: str
    priority: int = 0
    failures: int = 0


class WorkerCandidate(Candidate):
    """A candidate that a worker controls from the loop's thread. It is not listed in `ELECTIONS`."""

    _log_level = logging.DEBUG  # a worker may have hundreds
    _answers_transfers = False

    def __init__(
        self, caller: Caller, loop: Loop, name: str, settings: ShardSettings, lock_delay: float | None
    ) -> None:
        stopping: dict[str, Any] = {"stop_timeout": settings.stop_timeout, "on_stuck": settings.on_stuck}
        super().__init__(_CandidateHandle(name), caller, value=b"", lock_delay=lock_delay, ttl=None, **stopping)
        self._loop = loop

    def set_wanted(self, wanted: bool) -> None:
        """Request the lock if `wanted` is true. Otherwise stop the work and release the lock.

        Runs on the loop's thread.
        """
        if wanted != self.wanted:
            self.wanted = wanted
            self._run_locked(self._withdraw, None if wanted else self.term, RESIGNED, "")

    def _unregister(self) -> None:
        """Do nothing, because this candidate is not registered anywhere and owns no threads."""


class ItemCandidate(WorkerCandidate):
    """Holds an item's lock, and calls the worker's function repeatedly until the ownership ends."""

    _start_verb = _end_verb = "owns"
    _noun = "shard"

    def __init__(self, caller: Caller, loop: Loop, worker: ItemWorker, item: Item) -> None:
        settings = worker.settings
        super().__init__(caller, loop, shard_lock(settings.name, item), settings, settings.lock_delay)
        self._worker, self._item = worker, item

    def is_unanswered(self) -> bool:
        """Return whether the lock request is still waiting for the group to grant or queue it."""
        return self.term is not None and request_of(self.term.leadership).state in (NEW, SUBMITTED)

    def _new_leadership(self, *arguments: Any, **keywords: Any) -> Shard:
        shard = Shard(*arguments, name=self.name, **keywords)
        shard.item = self._item
        return shard

    def _unregister(self) -> None:
        self._worker.discard(self._item, self)

    def _release(self) -> None:
        if (term := self.term) is not None:
            term.failed = True  # otherwise a function that always releases would be called without a pause
            self.end_term_soon(self._attached_loop, term)

    def _begin_work(self, term: Term) -> None:
        self._start_call(term, _RETRY_SECONDS_MIN)

    def _start_call(self, term: Term, delay: float) -> None:
        """Call the worker's function on a new thread. After the call ends, wait `delay` seconds before the next
        call."""
        loop = self._attached_loop
        if term.ending:
            return
        if term.leadership.stopping.is_set():
            self._release()  # the function has set `stopping` itself, so no further call could work in this term
            return
        if not self._worker.may_work(request_of(term.leadership).session):
            loop.later(_RETRY_SECONDS_MIN, partial(self._run_locked, self._start_call, term, delay))
            return
        term.tasks += 1
        if self._worker.starter.start():
            self._worker.starter.run(partial(self._start_thread, loop.executor(self.name), term, delay))
        else:
            self._work(term, self._release_unstarted)

    def _start_thread(self, thread: Dispatcher, term: Term, delay: float) -> None:
        if thread.start():
            thread.run(partial(self._work, term, partial(self._call, thread, delay)))
        else:
            thread.close()
            self._work(term, self._release_unstarted)

    def _release_unstarted(self, term: Term) -> None:
        """Release an item that got no thread, so that monitoring reports it as unowned."""
        loop = self._attached_loop
        _log.error(
            "%s: cannot start a thread for an item of shard set %r. The item has no owner, and will be retried in "
            "%g s. %s",
            *(loop.name, self._worker.settings.name, loop.engine.options.session_ttl, THREAD_LIMIT_REMEDY),
        )
        self._release()

    def _call(self, thread: Dispatcher, delay: float, term: Term) -> None:
        """Call the worker's function once, and schedule the next call. Runs on the item's thread."""
        loop, shard = self._attached_loop, term.leadership
        assert isinstance(shard, Shard)

        def report(error: BaseException) -> None:
            if not is_clean_exit(error, shard) and (shard.held() or not isinstance(error, LeadershipLost)):
                loop.engine.counters.hook_failed()
                _log.failure(error, "%s: the on_assigned function for %r raised an exception.", loop.name, self.name)

        started = loop.clock()
        work = Work("shard", self._worker.settings.name)
        call = WorkCall(self._caller, work, partial(check_may_work, shard), report)
        try:
            with suppress(NotStarted), working_under(shard):
                call.run_hook(self._worker.function, "on_assigned", shard)
        except BaseException as error:
            ran = loop.clock() - started
            delay = _delay_after(ran, delay)
            if not is_clean_exit(error, shard):
                self._record_failure(term, error, ran=ran, retry=delay)
        else:
            delay = _delay_after(loop.clock() - started, delay)
        finally:
            if not term.ending:
                next_delay = min(2 * delay, _RETRY_SECONDS_MAX)
                loop.later(delay, partial(self._run_locked, self._start_call, term, next_delay))
            thread.close()

    def set_wanted(self, wanted: bool) -> None:
        loop, term = self._attached_loop, self.term
        if self.wanted and not wanted and term is not None and term.tasks:
            # No caller waits for a move, so only this timer can report a function that blocks it.
            loop.later(self._stop_timeout, partial(loop.dispatcher.run, partial(self._report_slow_stop, term)))
        super().set_wanted(wanted)

    def _report_slow_stop(self, term: Term) -> None:
        if not term.finished and not term.expired:
            what = f"is still running {self._stop_timeout:g} s after it was asked to stop, so the item cannot move"
            self._log_stuck(term, what, self._attached_loop.name)
            self._list_as_stuck(term, "the item was due to move")

    def _recorded_as(self) -> tuple[Work, str]:
        return Work("shard", self._worker.settings.name), str(self._item)


def _delay_after(ran: float, delay: float) -> float:
    """Return the delay after a call that took `ran` seconds. A long call resets the backoff."""
    return _RETRY_SECONDS_MIN if ran >= _RETRY_SECONDS_MAX else delay
