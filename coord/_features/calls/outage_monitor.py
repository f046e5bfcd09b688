"""Decides when a running coordinator has an outage that its user should know about."""

import math
import weakref
from functools import partial

from coord._client.loop import Loop
from coord._client.outage import kind_of
from coord._client.view import GroupView
from coord._consensus.machine.records import KeyRecord
from coord._consensus.machine.sessions import ending_key
from coord._logs.logs import Log

_log = Log("coord.session")

#: Seconds for which the group may be unavailable without a warning. An election or a takeover is shorter.
OUTAGE_SECONDS = 4.0
#: Replaces `OUTAGE_SECONDS` before the first session, while the other members may still be starting.
_STARTUP_SECONDS = 30.0
#: Seconds between two checks of a cause that has not changed. Finding the cause may read files and inspect a process.
_RECHECK_SECONDS = 4.0


class OutageMonitor:
    """A periodic task of the loop."""

    def __init__(self, loop: Loop, view: GroupView) -> None:
        self._loop = loop
        self._view = weakref.ref(view)  # the loop must not keep a dropped coordinator alive
        self._tolerated = _STARTUP_SECONDS
        self._cause = ""
        #: The last session that an operator has ended. The group ignores its renewals, which looks like an outage.
        self._ended_session: int | None = None
        self._is_peeking = False
        #: When a check first failed. An outage starts then, so that a pause of this process does not look like one.
        self._since = math.inf
        self._recheck_at = -math.inf

    def __call__(self) -> None:
        loop = self._loop
        own = loop.local.own
        now = loop.clock()
        if (view := self._view()) is None or own.leaving or own.refusal is not None:
            return
        if own.is_valid and view.is_ready():
            if now >= own.beat_by and own.outage.has_started:
                return  # `session.beat()` is still overdue, so the new session will not be renewed either
            self._tolerated = OUTAGE_SECONDS
            self._since = math.inf
            own.outage.end(loop.name)
            return
        if own.lease.session == self._ended_session and view.is_ready():
            self._since = math.inf
            return
        if own.is_open and view.is_ready() and not self._is_peeking:
            self._is_peeking = True
            view.peek([ending_key(own.lease.session)], partial(self._on_ending_key, own.lease.session))
        self._since = min(self._since, now)
        if now - self._since < self._tolerated or (own.outage.has_started and now < self._recheck_at):
            return
        missed_beat = "the application has missed session.beat(), or its health check fails"
        cause = missed_beat if now >= own.beat_by else view.why_no_answer()
        # The cause changes briefly during a recovery, so a further cause is logged only if two checks in a row find it.
        is_stable = kind_of(cause) == kind_of(self._cause)
        self._cause, self._recheck_at = cause, (now + _RECHECK_SECONDS if is_stable else now)
        if is_stable or not own.outage.has_started:
            own.outage.report(loop.name, cause)

    def _on_ending_key(self, session: int, records: dict[str, KeyRecord | None]) -> None:
        self._is_peeking = False
        if any(records.values()):
            self._ended_session = session
            _log.warning(
                "%s: an operator has ended its session. It loses its locks and leaderships, and then opens a new one.",
                self._loop.name,
            )
