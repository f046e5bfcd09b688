"""A client's login to etcd: one at a time, shared by all threads, with backoff.

Each login costs etcd a bcrypt check, which it completes even if the client has given up. So a login runs on a thread of
its own, which exists only meanwhile, and outlives the callers that wait for it.

What must not live here: requests and the choice of a server (`coord.etcd.gateway`).
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from coord.errors import AuthenticationError, CoordError, Unavailable
from coord.etcd.address import Address
from coord.etcd.retry import backoff
from coord.system.clock import clock
from coord.system.logs import Log
from coord.system.threads import Event, awaited, fresh, is_awaited, start_thread

_log = Log("coord.net")

_FIRST_BACKOFF = 0.1
#: A login continues a series, and its backoff, if it begins within so many seconds of the previous one's end.
_SERIES_SECONDS = 10.0
#: A password file and etcd cannot change at the same moment. Seconds for which they may disagree.
ROTATION_SECONDS = 120.0
#: Seconds until a rejected password is sent again. A different one is sent without this delay.
RESEND_SECONDS = 10.0


class LoginPending(Exception):
    """The login did not succeed this time, but may the next time."""


@dataclass(slots=True)
class _Attempt:
    done: Event = field(default_factory=Event)
    #: Why the client cannot continue, if so.
    error: CoordError | None = None


class Login:
    """For any thread."""

    def __init__(
        self,
        address: Address,
        authenticate: Callable[[str, int], str],
        sleep: Callable[[float], None],
        longest_backoff: float,
    ) -> None:
        """authenticate: given the password and the number of earlier attempts in this series, returns a token or raises
        LoginPending."""
        self._address, self._authenticate = address, authenticate
        self._sleep, self._longest_backoff = sleep, longest_backoff
        #: None: a login is needed. Empty: there is no user, or etcd has authentication disabled.
        self.token: str | None = None if address.user else ""
        #: Why there is no token, for error messages.
        self.problem = "the login is in progress"
        #: Reentrant, because a signal handler may use the client.
        self._lock = threading.RLock()
        self._attempt: _Attempt | None = None
        # The remaining fields belong to the thread that logs in.
        self._series, self._ended_at = 0, -math.inf
        self._has_worked = False
        self._rejected, self._resend_at, self._give_up_at = "", -math.inf, math.inf

    def expire(self, token: str) -> None:
        """Record that etcd rejected `token`. A late rejection of an older token does not affect the current one."""
        with self._lock:
            if self.token == token:
                self.token, self.problem = None, "the login is in progress"

    def await_token(self, deadline: float) -> str | None:
        """Return the token, after logging in if necessary. None: this attempt failed, or is still in flight at
        `deadline`. Raises AuthenticationError and other errors after which the client cannot continue."""
        if self.token is None and (attempt := self._begin()) is not None:
            attempt.done.wait(max(0.0, min(deadline - clock(), threading.TIMEOUT_MAX)))
            if attempt.error is not None:
                raise fresh(attempt.error)
        return self.token

    def _begin(self) -> _Attempt | None:
        """Return the attempt in flight, after starting one if necessary, or None if no login is needed."""
        with self._lock:
            if self.token is not None:
                return None
            if self._attempt is not None and not self._attempt.done.is_set():
                return self._attempt
            attempt = _Attempt()
            has_thread = self._start_thread(attempt)
            self._attempt = attempt
        if not has_thread:
            self._run(attempt)
        return attempt

    def _start_thread(self, attempt: _Attempt) -> bool:
        """Return False if the system has no thread and the caller is a worker, which then logs in itself so that holds
        survive. A user's thread gets Unavailable instead, because a login may outlast its timeout."""

        def run() -> None:
            with awaited():
                self._run(attempt)

        try:
            start_thread(threading.Thread(target=run, name="coord-etcd-login", daemon=True), clock())
        except Unavailable:
            if not is_awaited():
                raise
            return False
        return True

    def _run(self, attempt: _Attempt) -> None:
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
        """Record a rejected password, and return whether to wait for the password file or for etcd to change."""
        now = clock()
        self._give_up_at = min(self._give_up_at, now + ROTATION_SECONDS)
        if self._address.password_file is None or not self._has_worked or now >= self._give_up_at:
            return False
        self._rejected, self._resend_at = rejected, now + backoff(1, RESEND_SECONDS, RESEND_SECONDS)
        _log.warning(
            "etcd rejected the password of user %r. The client stops in %.0f s unless password_file and etcd agree.",
            self._address.user,
            self._give_up_at - now,
        )
        return True
