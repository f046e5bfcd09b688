"""The threads that start a waiting coordinator: attempts that a call waits for, or retries in the background."""

import math
import os
import threading
from collections.abc import Callable
from typing import Protocol

from coord._client.outage import Outage
from coord._concurrency.threads import Bell, start_thread, wait_for
from coord._logs.logs import Log
from coord._platform.clock import clock
from coord._platform.own_threads import new_thread
from coord._process import server, uwsgi
from coord.errors import (
    ConfigurationError,
    CoordError,
    ErrorKind,
    PermanentError,
    RetryableError,
    Unavailable,
    kind_of,
    not_ready,
)

_log = Log("coord.host")

#: The first and the longest pause between two attempts to start in the background, in seconds.
_RETRY_MIN = 1.0
_RETRY_MAX = 30.0
#: Seconds for which a read-only server counts as an outage. During a failover, an address may lead to a standby.
_READ_ONLY_SECONDS = 60.0
#: Seconds between two checks whether a call still wants the start.
_POLL_SECONDS = 0.1


class _Lifecycle(Protocol):
    @property
    def name(self) -> str: ...
    @property
    def start_pending(self) -> bool: ...
    @property
    def is_stopped(self) -> bool: ...
    def attempt_start(self) -> None: ...
    def has_logged(self, error: Exception) -> bool: ...


class _Attempt:
    """One attempt to start on first use. All calls that arrive meanwhile wait for it."""

    thread: threading.Thread

    def __init__(self) -> None:
        self.has_ended = False
        self.ended = Bell()
        self.error: Exception | None = None
        #: The latest deadline of those calls. An error after that time would go unnoticed, so it is logged.
        self.awaited_until = 0.0

    def check(self) -> None:
        """Raise the error of an attempt that has ended, if it has failed."""
        self.thread.join()
        if self.error is not None:
            raise self.error


class StartThreads:
    def __init__(self, lifecycle: _Lifecycle, stop_ended: Bell) -> None:
        self._lifecycle = lifecycle
        self._stop_ended = stop_ended
        self._pid = os.getpid()
        #: The attempt in progress, if any. A dict, so that `setdefault` picks one atomically.
        self._attempts: dict[None, _Attempt] = {}
        self.is_retrying = False
        #: The failures that have been logged since the last successful start.
        self.outage = Outage()

    def attempt(self, seconds: float, start_timeout: float) -> bool:
        """Wait up to `seconds` for an attempt. It has its own thread, so that a short timeout does not abort it."""
        deadline = clock() + seconds
        attempt = self._shared_attempt(deadline, start_timeout)
        if not wait_for(attempt.ended, lambda: attempt.has_ended, deadline - clock()):
            return False
        attempt.check()
        return True

    def attempt_repeatedly(self, seconds: float, start_timeout: float) -> bool:
        """Like `attempt`, but retry during an outage. After `seconds`, raise Unavailable if an attempt has failed."""
        lifecycle = self._lifecycle
        deadline = clock() + seconds
        failure: Unavailable | None = None
        while lifecycle.start_pending and clock() < deadline:
            try:
                if self.attempt(deadline - clock(), start_timeout):
                    return True
            except Unavailable as error:
                self._accept_outage(error)
                failure = error
                _poll(self._stop_ended, lambda: not lifecycle.start_pending, min(_RETRY_MIN, deadline - clock()))
        if lifecycle.start_pending and failure is not None:
            raise not_ready(
                f"The call had no effect, because {lifecycle.name!r} could not start within {seconds:g} s. "
                f"The last failed attempt reported: {failure}",
                leader=failure.leader,
            ) from failure
        return not lifecycle.start_pending

    def outlast_outage(self, is_wanted: Callable[[], bool], start_timeout: float) -> None:
        """Implement `Lifecycle.outlast_outage`."""
        lifecycle = self._lifecycle

        def is_abandoned() -> bool:
            return lifecycle.is_stopped or not is_wanted()

        def await_attempt() -> None:
            attempt = self._shared_attempt(math.inf, start_timeout)
            # An aborted attempt is awaited too, because its thread completes the stop.
            _poll(attempt.ended, lambda: attempt.has_ended or not is_wanted(), math.inf)
            if attempt.has_ended:
                attempt.check()

        read_only_since = math.inf
        while lifecycle.start_pending and not is_abandoned():
            try:
                await_attempt()
            except Unavailable as error:
                self._accept_outage(error)
                read_only_since = math.inf
                _poll(self._stop_ended, is_abandoned, _RETRY_MIN)
            except ConfigurationError as error:
                read_only_since = min(read_only_since, clock())
                if kind_of(error) != ErrorKind.READ_ONLY or clock() - read_only_since >= _READ_ONLY_SECONDS:
                    raise
                self.outage.report(lifecycle.name, str(error))
                _poll(self._stop_ended, is_abandoned, _RETRY_MIN)

    def _accept_outage(self, error: Unavailable) -> None:
        """Log the error of an attempt that a call is about to repeat. Raise the error if a retry cannot help."""
        lifecycle = self._lifecycle
        if lifecycle.is_stopped or isinstance(error, PermanentError):
            raise error
        if not lifecycle.has_logged(error):
            self.outage.report(lifecycle.name, str(error))

    def _shared_attempt(self, deadline: float, start_timeout: float) -> _Attempt:
        """Return the attempt in progress, or a new one, for a call that waits until `deadline`."""
        uwsgi.check_threads()
        server.guard_boot()  # the call may time out before the attempt's thread has run
        name = f"coord-start-{self._lifecycle.name}"
        new = _Attempt()
        new.thread = new_thread(self._run, args=(new,), name=name)
        try:
            if (attempt := self._attempts.setdefault(None, new)) is new:
                start_thread(new.thread, min(deadline, clock() + start_timeout))
        except BaseException:
            if self._attempts.get(None) is new:
                self._attempts.pop(None, None)
            raise
        attempt.awaited_until = max(attempt.awaited_until, deadline)
        return attempt

    def _run(self, attempt: _Attempt) -> None:
        try:
            self._lifecycle.attempt_start()
        except Exception as error:
            attempt.error = error
            if clock() > attempt.awaited_until > 0 and os.getpid() == self._pid:
                self._report(error, "and will try again at its next use")
        finally:
            if self._attempts.get(None) is attempt:
                self._attempts.pop(None, None)
            attempt.has_ended = True
            attempt.ended.ring()

    def keep_trying(self) -> None:
        if self._lifecycle.start_pending and not self.is_retrying:
            self.is_retrying = True
            new_thread(self._retry, name=f"coord-attach-{self._lifecycle.name}").start()

    def _retry(self) -> None:
        lifecycle = self._lifecycle
        pause = _RETRY_MIN
        while lifecycle.start_pending and not lifecycle.is_stopped:
            try:
                lifecycle.attempt_start()
            except Exception as error:
                self._report(error, "and keeps retrying")
                self._stop_ended.wait_for(lambda: lifecycle.is_stopped, pause)
                pause = min(2 * pause, _RETRY_MAX)
        self.is_retrying = False
        if not lifecycle.is_stopped:
            self.keep_trying()  # a call of `keep_trying` since the loop's last check has started no thread

    def _report(self, error: Exception, next_step: str) -> None:
        """Log the failure of a start that no call is waiting for."""
        is_retryable = isinstance(error, RetryableError | TimeoutError | ConnectionError)
        is_outage = is_retryable and not isinstance(error, PermanentError)
        if is_outage and self._lifecycle.has_logged(error):
            return
        if self._lifecycle.is_stopped or not self.outage.is_new(str(error) or repr(error)):
            return
        if is_outage:
            _log.warning("%s: cannot start, %s: %s", self._lifecycle.name, next_step, error)
        else:
            # coord's own errors include the remedy. For any other error, the traceback is the only clue.
            log = _log.error if isinstance(error, CoordError) else _log.exception
            log("%s: cannot start, and runs no background work until this is fixed: %s", self._lifecycle.name, error)


def _poll(bell: Bell, predicate: Callable[[], bool], seconds: float) -> None:
    """Wait up to `seconds` for a `predicate` that can also become true without a ring of `bell`."""
    deadline = clock() + seconds
    while not predicate() and clock() < deadline:
        wait_for(bell, predicate, min(_POLL_SECONDS, deadline - clock()))
