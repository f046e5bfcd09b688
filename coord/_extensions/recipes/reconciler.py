"""The reconciler behind recipes. It keeps a recipe's keys in their desired state, even between calls.

After each change, it checks an up-to-date copy of the keys on the loop's thread and sends the next required command.
Recipes therefore need no threads or polling, and do not depend on a caller's thread.
"""

from __future__ import annotations

import math
import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from coord._client.proposals import Maker
from coord._concurrency.threads import BRIEF_WAIT_SECONDS, copy_error
from coord._consensus.machine import replies
from coord._consensus.wire.frame import may_be_same_group
from coord._durations import time_left
from coord._features.calls.caller import Caller
from coord._features.calls.config_writes import outcome
from coord._features.config.config_map import ConfigMap
from coord._features.locks.during_stop import wait_for_update
from coord._logs.logs import Log
from coord._platform.statements import InterruptSafeCondition
from coord.errors import CoordError, OutcomeUnknown

if TYPE_CHECKING:
    from coord._client.loop import Loop
    from coord._client.view import ConfigReader, PrefixCopy

_log = Log("coord.config")

#: The retry delay in seconds after a rejection, such as an exceeded quota.
_RETRY_SECONDS = 1.0
#: Seconds before a failed watch is opened again.
RELOAD_SECONDS = 10.0
#: A command in the form that `submit` takes.
Command = tuple[Maker, tuple[Any, ...]]


class Reconciler:
    """Reconciles the keys with their desired state on the loop's thread, one command at a time.

    It waits for each reply without a timeout, so a command that a caller abandoned cannot take effect out of order.
    """

    def __init__(self, caller: Caller, prefix: str) -> None:
        self._caller = caller
        self._config = ConfigMap(caller)
        self._prefix = prefix
        #: Guards the desired state, `_refusal` and `_ended`.
        self._condition = InterruptSafeCondition()
        self._reset()

    def _reset(self) -> None:
        """Initialize the state that is valid for only one lifetime of the coordinator."""
        #: The group's latest rejection, and the error that ended the watch on the keys or stopped this coordinator.
        self._refusal: CoordError | None = None
        self._ended: CoordError | None = None
        # Only the loop's thread accesses these.
        self._following: PrefixCopy | None = None
        self._busy = self._backing_off = False
        #: The revision of this reconciler's latest change. The local copy must include it before the next command is
        #: planned.
        self._must_see = 0
        #: The group that `_must_see` and `_written` refer to. A host of an elastic group may move to another one.
        self._cluster_id = ""
        #: The revisions at which the latest commands took effect.
        self._written: deque[int] = deque(maxlen=16)
        #: There is no desired state, so the keys need no watch. Other threads may read this while holding the
        #: condition.
        self._idle = True

    def _plan(self, store: ConfigReader, session: int) -> Command | None:
        """Return the next command, or None if there is nothing to do. Also sets `_idle`.

        Called with the condition held. `session` is this coordinator's current session.
        """
        raise AssertionError("subclasses must implement _plan")

    def _wants_keys(self) -> bool:
        """Return whether the desired state has any keys, so that a failed watch must be opened again."""
        raise AssertionError("subclasses must implement _wants_keys")

    def _wake(self, loop: Loop) -> None:
        """Schedule a reconciliation, because the desired state has changed. This also retries a failed watch."""
        if self._ended is not None:
            with self._condition:
                self._ended = loop.local.failure
        loop.post(partial(self._begin, loop))

    def _wait(self, loop: Loop, condition: Callable[[], bool], deadline: float) -> bool:
        """Wait until `condition` is true, or return False at `deadline`. Raises the error that ended the watch or
        stopped the coordinator."""
        with self._condition:
            left = seconds_left(loop, deadline)
            # A limited wait continues during a stop, so that an open block can still leave a party.
            wait = partial(wait_for_update, self._caller) if deadline == math.inf else loop.wait_for
            wait(self._condition, lambda: condition() or self._ended is not None, left)
            if not condition() and self._ended is not None:
                raise copy_error(self._ended)
            return condition()

    # On the loop's thread.

    def _begin(self, loop: Loop) -> None:
        if self._following is None:
            changed, ended = partial(self._advance, loop), partial(self._end, loop)
            self._following = self._caller.view.follow(self._prefix, changed, ended)
        self._backing_off = False
        self._advance(loop)

    def _end(self, loop: Loop, error: CoordError) -> None:
        """Handle the end of the watch. While the coordinator runs, the cause may be temporary, as with QueueFull."""
        if loop.local.failure is None:
            self._following = None
            if self._wants_keys() or self._written or self._busy:
                self._log_unreadable(loop, error)
                loop.later(RELOAD_SECONDS, partial(self._begin, loop))
        with self._condition:
            self._ended = error
            self._condition.notify_all()

    def _log_unreadable(self, loop: Loop, error: CoordError) -> None:
        _log.warning("%s: cannot read %s, and will retry in %g s: %s", loop.name, self._prefix, RELOAD_SECONDS, error)

    def _advance(self, loop: Loop) -> None:
        replica, following = loop.engine, self._following
        if self._busy or self._backing_off or replica.failure is not None or replica.own.leaving:
            return
        if not may_be_same_group(self._cluster_id, replica.identity.cluster_id):
            self._must_see = 0
            self._written.clear()
        self._cluster_id = replica.identity.cluster_id
        if following is None or following.store is None or not following.includes(self._must_see):
            return
        if not self._condition.acquire(timeout=BRIEF_WAIT_SECONDS):
            # A signal handler may have interrupted the thread that holds the condition, and be waiting for this thread.
            loop.later(5 * BRIEF_WAIT_SECONDS, partial(self._advance, loop))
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
            self._busy = replica.submit(*command, partial(self._on_response, loop))
        except CoordError as error:
            self._refuse(loop, error)
            return
        if not self._busy:
            self._back_off(loop)

    def _on_response(self, loop: Loop, reply: Any) -> None:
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
        # Even after a conflict or an unknown outcome, the current keys determine the next step.
        self._advance(loop)

    def _refuse(self, loop: Loop, error: CoordError) -> None:
        if loop.local.failure is None:
            _log.warning("%s: %s cannot be changed now: %s", loop.name, self._prefix, error)
        with self._condition:
            self._refusal = error
            self._condition.notify_all()
        self._back_off(loop)

    def _back_off(self, loop: Loop) -> None:
        self._backing_off = True
        loop.later(_RETRY_SECONDS, partial(self._begin, loop))


def deadline_of(caller: Caller, loop: Loop, timeout: float | None) -> float:
    """Return the deadline on the loop's clock, or infinity for a timeout of -1."""
    return float("inf") if timeout == -1 else caller.shared_deadline(loop, timeout)


def seconds_left(loop: Loop, deadline: float) -> float | None:
    """Return the seconds until `deadline`, or None if it is infinite."""
    return None if deadline == float("inf") else min(time_left(deadline, loop.clock()), threading.TIMEOUT_MAX)
