"""Decides when a running process sends a password again that the server has refused.

Poolers block an address that keeps failing to log in: Supabase's does so after 10 failures in 150 s. The delays
therefore grow quickly. The server may accept the password at any time during a rotation, however, so there is also an
attempt shortly before each moment at which the process would lose something.

With the default options, a process that has locks or ephemeral keys retries at least every 7.5 s, for up to 55 s. Each
login tries every IP address of the server, so one attempt may count as several failures. The password file is checked
four times a second, and a new password is sent without a delay.
"""

import math

from coord._backends.postgres.applier import Process
from coord._consensus.machine.cluster_clock import NANOSECONDS

#: The seconds after each consecutive refusal. The last delay repeats.
_DELAYS = 0.5, 2.0, 8.0, 30.0
#: The seconds that a slow and a fast login need to renew the lease.
_SLOW_LOGIN, _FAST_LOGIN = 1.25, 0.5
#: The longest delay of a holder, as a fraction of its lease. The first process that logs in again gives the others one
#: `session_ttl` to return.
_HOLDER_DELAY = 0.75


class PasswordBackoff:
    def __init__(self, process: Process) -> None:
        self._process = process
        self._refusals = 0
        #: The refused password must not be sent before this time.
        self.due = -math.inf

    def reset(self) -> None:
        """Record that a login has succeeded, or that the password has changed."""
        self._refusals = 0
        self.due = -math.inf

    def record_refusal(self) -> None:
        now = self._process.now
        delay = _DELAYS[min(self._refusals, len(_DELAYS) - 1)]
        self._refusals += 1
        self.due = min(time for time in (now + delay, *self._last_chances(now)) if time > now)

    def _last_chances(self, now: float) -> list[float]:
        """Return the latest times for logins that keep the session, its locks and its ephemeral keys."""
        process = self._process
        options = process.options
        expires_at = process.lease.valid_until
        holds = process.requests.in_use()
        has_keys = process.own.is_open and process.own.has_keys
        if process.lease.ended or not (holds or has_keys):
            return [expires_at - _SLOW_LOGIN]
        # `coord._client.stop_timer` stops the work under a lock after half of its lock-delay.
        overdue = [expires_at + hold.delay / NANOSECONDS / 2 for hold in holds]
        losses = expires_at, *overdue, expires_at + options.session_grace
        return [expires_at - _SLOW_LOGIN, *(time - _FAST_LOGIN for time in losses), now + _HOLDER_DELAY * options.lease]
