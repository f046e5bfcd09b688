"""The part of a backend that members and clients share."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial

from coord._client.loop import Loop
from coord._client.view import GroupView
from coord._features import finishing
from coord._features.calls.caller import Caller
from coord._features.hung_callbacks import check_callbacks
from coord._features.locks import closing
from coord._features.usage import election_mistakes as mistakes
from coord._platform import forks
from coord._process import shutdown, stop_limits
from coord._process.coordinators.lifecycle import Lifetimes
from coord.errors import CoordError


class BaseBackend(Lifetimes):
    """Connects a backend's lifetimes to the coordinator's lifecycle, and implements `shutdown.Stoppable`."""

    stop_seconds = stop_limits.CLOSE_SECONDS

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        caller.lifecycle.backend = self

    def start(self, timeout: float) -> None:
        self._caller.lifecycle.start(timeout)

    def stop(self, timeout: float | None = None) -> None:
        self._caller.lifecycle.stop(timeout)

    def _install(self, loop: Loop, view: GroupView) -> None:
        """Make a new lifetime known to the handles, to the fork hooks and to the exit."""
        self._caller.view = view
        self._caller.loop = loop
        forks.register(self._caller)
        shutdown.register(self)
        loop.periodic_tasks.append(shutdown.precede_process_pools)
        loop.periodic_tasks.append(partial(mistakes.check_elected_hooks, weakref.ref(self._caller)))
        loop.periodic_tasks.append(partial(check_callbacks, loop, weakref.ref(self._caller)))

    def draining(self) -> AbstractContextManager[Callable[[float], None]]:
        # During a start there is no work yet. If it fails, the candidates keep waiting for the next attempt.
        return finishing.draining(self._caller) if self._caller.has_started else nullcontext(lambda timeout: None)

    def begin_finishing(self) -> None:
        if self._caller.has_started:
            finishing.begin_finishing(self._caller)

    def finish(self, timeout: float) -> None:
        if self._caller.has_started:
            finishing.finish(self._caller, timeout)

    def signal_blocks(self) -> None:
        if self._caller.has_started:
            closing.signal_blocks(self._caller)

    def end_blocks(self, timeout: float) -> None:
        if self._caller.has_started:
            closing.end_blocks(self._caller, self._caller.running_loop().clock() + timeout)

    def keep_held_locks(self, timeout: float) -> None:
        if self._caller.has_started and (loop := self._caller.running_loop()).running:
            with suppress(CoordError):  # the loop has ended meanwhile
                if not loop.when(lambda: not loop.local.requests.held or None, loop.clock() + timeout):
                    loop.stop_state.has_work_timed_out = True
