"""Logs a client in to etcd. All threads share one login attempt at a time, and retries use backoff.

Each login costs etcd a bcrypt check, which etcd completes even if the client has given up. A login therefore runs on a
temporary thread, and continues even if the callers that are waiting for it time out.
"""

import math
import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from coord._backends.etcd.address import EtcdAddress
from coord._backends.etcd.retry import backoff
from coord._concurrency.threads import ReentrantEvent, awaited, copy_error, is_awaited, start_thread
from coord._logs.logs import Log
from coord._platform.clock import clock
from coord._platform.own_threads import new_thread
from coord.errors import AuthenticationError, CoordError, Unavailable

_log = Log("coord.net")

_FIRST_BACKOFF = 0.1
#: A login that starts within this many seconds of the previous one continues the same backoff series.
_SERIES_SECONDS = 10.0
#: Seconds for which the password file and etcd may disagree during a rotation, since they cannot change atomically.
ROTATION_SECONDS = 120.0
#: Seconds until a rejected password is sent again. A different one is sent without this delay.
RESEND_SECONDS = 10.0


class LoginPending(Exception):
    """The login failed, but a retry may succeed."""


@dataclass(slots=True)
class _LoginAttempt:
    done: ReentrantEvent = field(default_factory=ReentrantEvent)
    #: The fatal error, if there was one.
    error: CoordError | None = None


class Login:
    """Stores a client's auth token, and logs in when a new token is needed. Thread-safe."""

    def __init__(
        self,
        address: EtcdAddress,
        authenticate: Callable[[str, int], str],
        sleep: Callable[[float], None],
        longest_backoff: float,
    ) -> None:
        """Create the login state.

        `authenticate` makes one login attempt. It takes the password and the number of attempts so far in the current
        series of retries. It returns a token or raises LoginPending.
        """
        self._address, self._authenticate = address, authenticate
        self._sleep, self._longest_backoff = sleep, longest_backoff
        #: None if a login is needed. Empty if there is no user, or if etcd has authentication disabled.
        self.token: str | None = None if address.user else ""
        #: Why there is no token, for error messages.
        self.problem = "the login is in progress"
        #: Reentrant, because a signal handler may use the client.
        self._lock = threading.RLock()
        self._attempt: _LoginAttempt | None = None
        # The remaining fields belong to the thread that logs in.
        self._series, self._ended_at = 0, -math.inf
        self._has_worked = False
        self._rejected, self._resend_at, self._give_up_at = "", -math.inf, math.inf

    def expire(self, token: str) -> None:
        """Record that etcd rejected `token`. A late rejection of an older token does not affect the current token."""
        with self._lock:
            if self.token == token:
                self.token, self.problem = None, "the login is in progress"

    def await_token(self, deadline: float) -> str | None:
        """Return the token, logging in first if necessary. Return None if the attempt failed or is still in flight at
        `deadline`. Raises AuthenticationError and other fatal errors."""
        if self.token is None and (attempt := self._begin()) is not None:
            attempt.done.wait(max(0.0, min(deadline - clock(), threading.TIMEOUT_MAX)))
            if attempt.error is not None:
                raise copy_error(attempt.error)
        return self.token

    def _begin(self) -> _LoginAttempt | None:
        """Return the login attempt that is in flight, starting a new attempt if necessary. Return None if no login is
        needed."""
        with self._lock:
            if self.token is not None:
                return None
            if self._attempt is not None and not self._attempt.done.is_set():
                return self._attempt
            attempt = _LoginAttempt()
            has_thread = self._start_thread(attempt)
            self._attempt = attempt
        if not has_thread:
            self._run(attempt)
        return attempt

    def _start_thread(self, attempt: _LoginAttempt) -> bool:
        """Start the login thread, and return whether it started.

        If no thread is available, a worker gets False and logs in inline, so that its locks survive. An application
        thread gets Unavailable instead, because a login may take longer than its timeout.
        """

        def run() -> None:
            with awaited():
                self._run(attempt)

        try:
            start_thread(new_thread(run, name="coord-etcd-login"), clock())
        except Unavailable:
            if not is_awaited():
                raise
            return False
        return True

    def _run(self, attempt: _LoginAttempt) -> None:
        token = None
        try:
            token = self._log_in()
        except LoginPending as error:
            self.problem = str(error)
        except CoordError as error:
            attempt.error = error
        finally:
            with self._lock:
                self.token = token
                attempt.done.set()

    def _log_in(self) -> str:
        password = self._address.password
        if password == self._rejected and clock() < self._resend_at:
            raise LoginPending(self.problem)
        if clock() - self._ended_at > _SERIES_SECONDS:
            self._series = 0
        self._sleep(self._ended_at + backoff(self._series, _FIRST_BACKOFF, self._longest_backoff) - clock())
        try:
            token = self._authenticate(password, self._series)
        except AuthenticationError as error:
            if not self._may_be_rotating(password):
                raise
            raise LoginPending(str(error)) from error
        finally:
            self._series, self._ended_at = self._series + 1, clock()
        self._has_worked, self._rejected, self._give_up_at = True, "", math.inf
        return token

    def _may_be_rotating(self, rejected: str) -> bool:
        """Record a rejected password, and return whether a password rotation may be in progress.

        The client keeps retrying while this returns True.
        """
        now = clock()
        self._give_up_at = min(self._give_up_at, now + ROTATION_SECONDS)
        if self._address.password_file is None or not self._has_worked or now >= self._give_up_at:
            return False
        self._rejected, self._resend_at = rejected, now + backoff(1, RESEND_SECONDS, RESEND_SECONDS)
        _log.warning(
            "etcd rejected the password of user %r. The client will stop in %.0f s unless etcd accepts the password "
            "in password_file by then.",
            self._address.user,
            self._give_up_at - now,
        )
        return True
