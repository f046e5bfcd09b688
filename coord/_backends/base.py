"""The part of a backend that members and clients share."""

import weakref
from functools import partial

from coord._client.loop import Loop
from coord._client.view import GroupView
from coord._features.calls.caller import Caller
from coord._features.hung_callbacks import check_callbacks
from coord._features.stopping import exits
from coord._features.stopping.procedure import Stoppable
from coord._features.usage import election_mistakes as mistakes
from coord._platform import forks
from coord._process import exit_threads


class BaseBackend(Stoppable):
    """Connects a backend's lifetimes to the coordinator's lifecycle and to the exit."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        caller.lifecycle.backend = self

    def start(self, timeout: float) -> None:
        self._caller.lifecycle.start(timeout)

    def _install(self, loop: Loop, view: GroupView) -> None:
        """Make a new lifetime known to the handles, to the fork hooks and to the exit."""
        self._caller.view = view
        self._caller.loop = loop
        forks.register(self._caller)
        exits.register(self)
        loop.periodic_tasks.append(exit_threads.precede_process_pools)
        loop.periodic_tasks.append(partial(mistakes.check_elected_hooks, weakref.ref(self._caller)))
        loop.periodic_tasks.append(partial(check_callbacks, loop, weakref.ref(self._caller)))
