"""Explains to callers why an elastic group delays their locks or refuses their TTLs. See `coord.machine.gate`."""

from __future__ import annotations

import math

from coord.machine import replies
from coord.machine.cluster_clock import NANOSECONDS
from coord.system.logs import Log

_log = Log("coord.session")


class GateNotice:
    """Tracks the gate's state, as reported in the replies to this process's lock requests."""

    def __init__(self) -> None:
        #: When the gate is expected to open, by this process's clock.
        self._opens_at = -math.inf

    def record(self, lock: str, reply: replies.Reply, now: float) -> None:
        """Record the reply to a request for `lock`, and log a warning if it is the first to report this wait."""
        was_closed, wait = now < self._opens_at, replies.gate_wait(reply)
        self._opens_at = now + wait / NANOSECONDS if wait else -math.inf
        if wait > NANOSECONDS and not was_closed:
            _log.warning("Lock %r cannot be granted yet. %s", lock, self.text(now))

    def text(self, now: float) -> str:
        """Return why no lock is granted, or "" unless the gate is known to be closed. From any thread."""
        if (seconds := self._opens_at - now) <= 0:
            return ""
        return (
            f"The group is new or was just recovered, and grants no locks for about {math.ceil(seconds)} s more, until "
            "the leases of any earlier group have ended. Wait or retry then."
        )


def ttl_refusal(reply: replies.Reply) -> str:
    """Return the reason and the remedy if `reply` refuses a TTL as too long; otherwise ""."""
    if reply[0] != replies.QUOTA or reply[1] not in (replies.SESSION_TTL, replies.HOLD_TTL):
        return ""
    setting, limit = "session_ttl" if reply[1] == replies.SESSION_TTL else "ttl", reply[2] / NANOSECONDS
    return (
        f"Its {setting} is longer than the members' session_ttl of {limit:g} s, which a group with voters= does not "
        f"allow. Use {setting}={limit:g} or less, or raise session_ttl on the members."
    )
