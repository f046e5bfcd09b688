"""The application's reads of the config map, of counters and of parties. They are current unless they pass `max_age`.

coord's own reads use `Caller.config_as_of` instead, and choose their consistency for each read.
"""

import math
import os
from collections.abc import Callable, Iterator
from datetime import timedelta
from operator import methodcaller
from typing import Any

from coord._client.loop import Loop
from coord._client.moved import moved
from coord._client.view import UNKNOWN, ConfigReader, GroupView
from coord._durations import in_seconds, remainder, time_left
from coord._features.calls.caller import Caller
from coord._features.calls.config_writes import check_max_age
from coord._features.calls.remote_view import RemoteView
from coord._features.locks import blocks
from coord._features.running.enclosing import is_inside_block, is_inside_work
from coord._lifecycle.lifecycle import State
from coord.errors import ErrorKind, PermanentError, TooStale, Unavailable, kind_of

type _Seconds = float | timedelta | None

_RUNNING = State.RUNNING
#: Seconds between two checks of whether an outage has become known, while the group is down.
_CHECK_SECONDS = 1.0
#: The least time for a further attempt while the group seems to be up.
_SLOW_SECONDS = 9.0


def value(caller: Caller, key: str, max_age: Any = None) -> bytes | None:
    """Return the encoded value of `key`. This is `read` without its overhead, for a value from memory."""
    if max_age is not None and type(max_age) is not float and type(max_age) is not int:
        max_age = _plain_age(max_age)
    lifecycle = caller.lifecycle
    if lifecycle.state is _RUNNING and (not lifecycle.is_restartable or caller.pid == os.getpid()):
        view = caller.view
        if type(view) is RemoteView:
            if (encoded := view.value_from_memory(key, max_age)) is not UNKNOWN:
                return encoded
        elif (store := view.copy_in_memory(max_age)) is not None:
            return store.value(key)
    found: bytes | None = read(caller, methodcaller("value", key), key, max_age=max_age)
    return found


def _plain_age(max_age: float | timedelta) -> float:
    """Return `max_age` as a float. A float needs no check, because no copy meets NaN, which is then rejected."""
    check_max_age(seconds := in_seconds(max_age, "max_age"))
    return float(seconds)


def read[T](
    caller: Caller,
    look: Callable[[ConfigReader], T],
    subject: str | None,
    linearizable: bool = False,
    timeout: _Seconds = None,
    max_age: Any = None,
    min_revision: int | None = None,
) -> T:
    """Return the result of `look` for a reader that meets the arguments of `ConfigMap.get`.

    look: may be called more than once.
    subject: the key or prefix that `look` reads, or None if a client's cache must not answer.
    """
    # Most reads of a local copy need none of the rules for an outage, which would take as long as the read.
    lifecycle = caller.lifecycle
    is_running = lifecycle.state is _RUNNING and (not lifecycle.is_restartable or caller.pid == os.getpid())
    if is_running and not linearizable and timeout is None and min_revision is None:
        if max_age is not None and type(max_age) is not float and type(max_age) is not int:
            max_age = _plain_age(max_age)
        view = caller.view
        if (store := view.copy_in_memory(max_age)) is not None:
            return look(store)
        is_sole = view.is_sole_copy
        is_recent = max_age is None or max_age == math.inf or view.age() <= max_age
        if is_recent and (is_sole or _may_use_copy(caller, subject, max_age)) and not view.is_down(False):
            try:
                found = look(view.config)
                if view.is_sole_copy if is_sole else not view.has_moved:  # another member may have answered
                    return found
            except Unavailable:
                if not caller.serving.calls_outlast_outage():
                    _record_failure(caller)
                    raise
    attempts = Attempts(caller, subject, linearizable, timeout, max_age, min_revision)
    while True:
        try:
            return _attempt(caller, look, subject, **attempts.arguments)
        except (Unavailable, TooStale) as error:
            attempts.continue_after(error)


def _attempt[T](
    caller: Caller,
    look: Callable[[ConfigReader], T],
    subject: str | None,
    linearizable: bool,
    timeout: _Seconds,
    max_age: _Seconds,
    min_revision: int | None,
) -> T:
    if caller.is_deferred:
        if timeout == math.inf:
            caller.lifecycle.outlast_outage(caller.serving.calls_outlast_outage)
        timeout = caller.await_start(timeout)
    loop = caller.running_loop()
    view = caller.view
    if not linearizable and not view.has_data():
        deadline = caller.shared_deadline(loop, timeout)
        view.await_data(in_seconds(timeout))
        timeout = time_left(deadline, loop.clock())
    for asks_group in consistencies(caller, loop, subject, linearizable, max_age):
        found = look(caller.config_as_of(asks_group, timeout, max_age, min_revision))
    check_moved(view)
    return found


def consistencies(
    caller: Caller, loop: Loop, subject: str | None, linearizable: bool, max_age: _Seconds
) -> Iterator[bool]:
    """Yield `linearizable` for each reader that an attempt must use. The result of the last reader counts."""
    if not linearizable and _may_use_copy(caller, subject, max_age):
        yield False
        return
    if is_sole := not linearizable and caller.view.is_sole_copy:
        yield False
    if not is_sole or not caller.view.is_sole_copy:  # another member may have answered
        yield True
    loop.local.own.outage.has_failed_read = False


def check_moved(view: GroupView) -> None:
    """Raise Moved after a completed move. Blocks only if `view.has_moved`."""
    if view.has_moved and (to := view.destination()):
        raise moved(to)


def _may_use_copy(caller: Caller, subject: str | None, max_age: _Seconds) -> bool:
    view = caller.view
    return (max_age is not None or (subject is not None and view.is_cached(subject))) and view.has_data()


class Attempts:
    """Divides a read without a timeout into attempts, so that it can end when an outage becomes known.

    Threads and tasks use the same rules. The constructor raises Unavailable if an outage is already known.
    """

    def __init__(
        self,
        caller: Caller,
        subject: str | None,
        linearizable: bool,
        timeout: _Seconds,
        max_age: _Seconds,
        min_revision: int | None,
    ) -> None:
        self._caller = caller
        self._subject = subject
        self._has_timeout = timeout is not None
        self._deadline = -math.inf
        #: The next attempt has only a part of the read's time.
        self._is_limited = False
        if timeout is None and caller.is_deferred and caller.serving.calls_outlast_outage():
            timeout = math.inf
            max_age = max_age if max_age == math.inf else None
        #: The keyword arguments of the next attempt, as for `ConfigMap.get`. They always have a timeout, so that a
        #: pool thread that makes the attempt for a task does not divide it again.
        self.arguments: dict[str, Any] = {
            "linearizable": linearizable,
            "timeout": caller.default_timeout if timeout is None else timeout,
            "max_age": max_age,
            "min_revision": min_revision,
        }
        if timeout is None and not linearizable and min_revision is None and not is_inside_work():
            self._check_outage()
            self._deadline = caller.clock() + caller.default_timeout
            # A Raft member detects the loss of its leader within this time. A finite `max_age` limits its own wait.
            if max_age is None:
                self._limit(caller.options.election_timeout[1])

    def continue_after(self, error: Unavailable | TooStale) -> None:
        """Prepare the next attempt after one has raised `error`, or raise an error if the read has failed."""
        caller = self._caller
        if self._has_timeout or self.arguments["timeout"] == math.inf or isinstance(error, PermanentError):
            raise error
        if caller.serving.calls_outlast_outage():
            self.arguments.update(timeout=math.inf, max_age=None)
            return
        is_no_answer = kind_of(error) == ErrorKind.NO_ANSWER
        if not self._is_limited or not (is_no_answer or kind_of(error) == ErrorKind.NOT_READY):
            # Either more time would not help, or the attempt has had all the time.
            if is_no_answer:
                _record_failure(caller)
            raise error
        loop = caller.loop_with_engine
        is_down = loop is not None and caller.view.is_down(True)
        if caller.clock() < self._deadline:
            self._check_outage()
            if _waits_like_write(caller):
                self._limit(math.inf)
            else:
                # If the group seems to be up, the read may just be slow, as for a large range, and needs more time.
                self._limit(_CHECK_SECONDS if is_down else max(3 * self.arguments["timeout"], _SLOW_SECONDS))
            self.arguments["timeout"] = remainder(self.arguments["timeout"], caller.default_timeout)
            return
        _record_failure(caller)
        if not caller.has_started or not is_no_answer:
            raise error
        raise caller.no_answer(True, None) from None  # which reports the time of all attempts

    def _limit(self, seconds: float) -> None:
        self.arguments["timeout"] = max(0.001, min(seconds, self._deadline - self._caller.clock()))
        self._is_limited = True

    def _check_outage(self) -> None:
        """Raise Unavailable if the group is known to be unavailable, unless the caller is of a kind that waits."""
        caller = self._caller
        if (loop := caller.loop_with_engine) is None or not loop.running:
            return
        if not loop.local.own.outage.is_known and not (caller.has_failed_start and caller.lifecycle.start_pending):
            return
        view, subject = caller.view, self._subject
        if subject is not None and view.is_cached(subject) and view.has_data():
            return
        needs_quorum = not _may_use_copy(caller, subject, self.arguments["max_age"])
        if view.is_down(needs_quorum) and not _waits_like_write(caller):
            if isinstance(error := caller.no_answer(True, None), PermanentError):
                raise error from None
            remedy = "pass max_age= to accept an older value" if needs_quorum and view.has_data() else "retry later"
            raise Unavailable(
                f"Nothing was read, because the group is unavailable: {view.why_no_answer().rstrip('.')}. Pass a "
                f"timeout to wait for the group, or {remedy}.",
                leader=view.leader(),
            ) from None


def _record_failure(caller: Caller) -> None:
    """Record that a read has used up its time. The outage is then known, if the group is still not ready."""
    if caller.lifecycle.start_pending:
        caller.has_failed_start = True
    elif (loop := caller.loop_with_engine) is not None:
        loop.local.own.outage.has_failed_read = caller.view.is_down(True) or not caller.view.is_ready()


def _waits_like_write(caller: Caller) -> bool:
    """Return whether an early error would end a block that can outlast a short outage, or would halt a server."""
    return (
        is_inside_block()
        or any(block.scope.is_current() for block in blocks.of_caller(caller))
        or caller.serving.calls_outlast_outage()
    )
