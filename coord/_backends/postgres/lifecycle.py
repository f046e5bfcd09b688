"""The life cycle of the connection: when to dial, when a request may be sent, and when to give up on one."""

import enum
import math
import random
from collections.abc import Callable
from functools import partial

from coord._backends.postgres.applier import Process
from coord._backends.postgres.link import Fetch, Fetched, Link, Page, Read, is_wrong_password, stall_seconds
from coord._backends.postgres.password_backoff import PasswordBackoff
from coord._member.snapshots import Background

#: The range of seconds between attempts to connect, and between reads of a log that is unusable.
_RETRY_SECONDS = 0.25, 0.75
#: Once failures have lasted this long, the range grows in proportion to their duration. Until then, a lease may still
#: be valid, and a prompt renewal keeps its locks. Without the backoff, logins would overload a struggling server.
_PROMPT_SECONDS = 10.0
_BACKOFF_FACTOR_MAX = 6.0
#: Seconds between two checks of the password file, while its password is refused.
_PASSWORD_CHECK_SECONDS = 0.25


class Phase(enum.Enum):
    CLOSED = enum.auto()
    DIALING = enum.auto()
    IDLE = enum.auto()
    #: A request is in flight.
    BUSY = enum.auto()


class Lifecycle:
    def __init__(self, link: Link, process: Process, background: Background, rng: random.Random) -> None:
        self._link = link
        self._background = background
        self._rng = rng
        self._stall_seconds = stall_seconds(process.options.session_ttl)
        self._password_backoff = PasswordBackoff(process)
        self.phase = Phase.CLOSED
        self._retry_at = process.now
        self._failing_since = math.inf
        self._progress = 0
        self._stalls_at = math.inf

    def may_dial(self, now: float) -> bool:
        return self.phase is Phase.CLOSED and now >= self._retry_at

    def may_send(self, now: float) -> bool:
        return self.phase is Phase.IDLE and now >= self._retry_at

    def deadline(self, now: float) -> float:
        """Return when the request in flight stalls, or when the retry delay ends."""
        if self.phase is Phase.BUSY:
            return self._stalls_at
        return self._retry_at if self._retry_at > now else math.inf

    def dial(self, may_install: bool, done: Callable[[], None], now: float) -> None:
        """Connect in the background. `done` runs on the loop thread, and must call `detect_loss`.

        If it is too early to send a refused password again, only check whether the password has changed.
        """
        link = self._link
        backoff = self._password_backoff
        was_refused = is_wrong_password(link.refusal)

        def work() -> Callable[[], None]:
            is_new = was_refused and link.has_new_password()
            return partial(dialed, link.dial(may_install), is_new) if is_new or now >= backoff.due else postponed

        def postponed() -> None:
            self.phase = Phase.CLOSED
            self._delay_password_check(now)

        def dialed(finish: Callable[[], None], is_new: bool) -> None:
            finish()
            if is_new or link.is_open:
                backoff.reset()
            if is_wrong_password(link.refusal):
                backoff.record_refusal()
            self.phase = Phase.IDLE
            done()

        self.phase = Phase.DIALING
        self._background(work)

    def _delay_password_check(self, now: float) -> None:
        self._retry_at = min(now + _PASSWORD_CHECK_SECONDS, self._password_backoff.due)

    def send(self, request: Read | Fetch, now: float) -> None:
        self.phase = Phase.BUSY
        self._stalls_at = now + self._stall_seconds
        self._link.send(request)

    def take(self, now: float) -> Page | Fetched | None:
        """Return the response once it is complete. Close the connection if the request has stalled."""
        link = self._link
        if link.progress != self._progress:
            self._progress = link.progress
            self._stalls_at = now + self._stall_seconds
        if self.phase is not Phase.BUSY:
            return None
        response = link.take()
        if response is not None:
            self.phase = Phase.IDLE
        elif now >= self._stalls_at:
            link.drop("the server did not respond")
        return response

    def detect_loss(self, now: float) -> bool:
        """Return True, and start the retry delay, once for each connection that was lost or could not be opened."""
        if self._link.is_open or self.phase in (Phase.CLOSED, Phase.DIALING):
            return False
        self.phase = Phase.CLOSED
        if is_wrong_password(self._link.refusal):
            self._delay_password_check(now)
        else:
            self.delay_retry(now)
        return True

    def delay_retry(self, now: float) -> None:
        self._failing_since = min(self._failing_since, now)
        factor = min(max(1.0, (now - self._failing_since) / _PROMPT_SECONDS), _BACKOFF_FACTOR_MAX)
        self._retry_at = now + factor * self._rng.uniform(*_RETRY_SECONDS)

    def end_backoff(self) -> None:
        """Record that the group is usable. A login does not show that, because a full disk fails only the writes."""
        self._failing_since = math.inf
