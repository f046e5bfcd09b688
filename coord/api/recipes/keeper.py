"""The keeper of a recipe: it keeps the recipe's keys as they are wanted, for longer than a call.

After each change it looks at an up-to-date copy of the keys, on the loop's thread, and sends the next command that is
needed. So no recipe has a thread of its own, polls, or depends on a caller's thread.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from coord.api.caller import Caller
from coord.api.config_map import ConfigMap
from coord.api.config_writes import outcome
from coord.engine.proposals import Maker
from coord.errors import CoordError, OutcomeUnknown
from coord.machine import replies
from coord.system.logs import Log
from coord.system.threads import BRIEFLY, fresh

if TYPE_CHECKING:
    from coord.engine.loop import Loop
    from coord.engine.view import Following, Reader

_log = Log("coord.config")

#: Seconds that a keeper waits after a refusal, such as a full quota, before it tries again.
_REST_SECONDS = 1.0
#: A command, as `submit` takes it.
Command = tuple[Maker, tuple[Any, ...]]


class Keeper:
    """Compares the keys with what is wanted, on the loop's thread, and sends one command after the other. It waits for
    each reply, however long that takes, so no command that a caller gave up can take effect late."""

    def __init__(self, caller: Caller, prefix: str) -> None:
        self._caller = caller
        self._config = ConfigMap(caller)
        self._prefix = prefix
        #: Guards what is wanted, `_refusal` and `_ended`.
        self._condition = threading.Condition()
        self._reset()

    def _reset(self) -> None:
        """Set the state that belongs to one run of the coordinator."""
        #: Why the group refused what is wanted, and why this coordinator has stopped.
        self._refusal: CoordError | None = None
        self._ended: CoordError | None = None
        # The loop's thread alone touches these.
        self._following: Following | None = None
        self._busy = self._resting = False
        #: The revision of its own newest change, which its copy must include before it plans another.
        self._must_see = 0
        #: The group that `_must_see` and `_written` refer to. A host of an elastic group may move to another one.
        self._cluster_id = ""
        #: The revisions at which its last commands took effect.
        self._written: deque[int] = deque(maxlen=16)
        #: Nothing is wanted, so it need not follow the keys. Other threads may read it while they hold the condition.
        self._idle = True

    def _plan(self, store: Reader, session: int) -> Command | None:
        """The next command; None if there is nothing to do now. Called with the condition held; sets `_idle`.
        `session`: the present session of this coordinator."""
        raise AssertionError("a keeper says what")

    def _wake(self, loop: Loop) -> None:
        """Look again, because something else is wanted."""
        loop.post(partial(self._begin, loop))

    def _wait(self, loop: Loop, condition: Callable[[], bool], deadline: float) -> bool:
        """Wait until `condition` is true; False if it is not by `deadline`. Raises the error that stopped the
        coordinator."""
        with self._condition:
            left = seconds_left(loop, deadline)
            loop.wait_for(self._condition, lambda: condition() or self._ended is not None, left)
            if not condition() and self._ended is not None:
                raise fresh(self._ended)
            return condition()

    # On the loop's thread.

    def _begin(self, loop: Loop) -> None:
        if self._following is None:
            self._following = self._caller.view.follow(self._prefix, partial(self._advance, loop), self._end)
        self._resting = False
        self._advance(loop)

    def _end(self, error: CoordError) -> None:
        with self._condition:
            self._ended = error
            self._condition.notify_all()

    def _advance(self, loop: Loop) -> None:
        replica, following = loop.engine, self._following
        if self._busy or self._resting or replica.failure is not None or replica.own.leaving:
            return
        if self._cluster_id != replica.identity.cluster_id:
            self._cluster_id, self._must_see = replica.identity.cluster_id, 0
            self._written.clear()
        if following is None or following.store is None or not following.includes(self._must_see):
            return
        if not self._condition.acquire(timeout=BRIEFLY):
            # A signal handler may have interrupted the thread that has it, and wait for this thread.
            loop.later(5 * BRIEFLY, partial(self._advance, loop))
            return
        try:
            command = self._plan(following.store, replica.numbering.session)
            self._condition.notify_all()
        finally:
            self._condition.release()
        if command is None:
            if self._idle:
                following.close()
                self._following = None
            return
        try:
            self._busy = replica.submit(*command, partial(self._answered, loop))
        except CoordError as error:
            self._refuse(loop, error)
            return
        if not self._busy:
            self._rest(loop)

    def _answered(self, loop: Loop, reply: Any) -> None:
        self._busy = False
        try:
            if isinstance(reply, CoordError):
                raise reply
            if reply[0] != replies.CONFLICT:
                _, revision, changed = outcome(reply, self._caller.view.config)
                self._written.append(revision)
                if changed:
                    self._must_see = revision
        except CoordError as error:
            if not isinstance(error, OutcomeUnknown):
                self._refuse(loop, error)
                return
        # Also after a conflict or an unknown outcome: the keys as they are now tell what to do next.
        self._advance(loop)

    def _refuse(self, loop: Loop, error: CoordError) -> None:
        if loop.engine.failure is None:
            _log.warning("%s: %s cannot be changed now: %s", loop.name, self._prefix, error)
        with self._condition:
            self._refusal = error
            self._condition.notify_all()
        self._rest(loop)

    def _rest(self, loop: Loop) -> None:
        self._resting = True
        loop.later(_REST_SECONDS, partial(self._begin, loop))


def deadline_of(caller: Caller, loop: Loop, timeout: float | None) -> float:
    """The deadline by the loop's clock; infinite for -1."""
    return float("inf") if timeout == -1 else caller.deadline(loop, timeout)


def seconds_left(loop: Loop, deadline: float) -> float | None:
    """The seconds until `deadline`; None, for no limit, if it is infinite."""
    return None if deadline == float("inf") else min(max(0.0, deadline - loop.clock()), threading.TIMEOUT_MAX)
