"""Manages this process's session: opens it through the log, renews it, and opens a new session when it ends.

A renewal is a periodic round trip to the leader, and writes nothing to the log. The leader acknowledges a renewal only
after a quorum has confirmed its leadership. All code in this module runs on the loop thread.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import TYPE_CHECKING

from coord._client.gate_notice import ttl_refusal
from coord._client.lease import EXPIRED, JEOPARDY, LAPSED, SUSPENDED, VALID, Lease
from coord._client.outage import Outage
from coord._client.stop_timer import StopTimer
from coord._consensus.machine import commands, fields, replies, sessions
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.raft.batch import encode_entry
from coord._consensus.wire.owner_names import shown
from coord._logs.logs import Log
from coord._settings.option_advice import how_to_raise
from coord.errors import ClosedError, CoordError, OutcomeUnknown, QuotaExceeded

if TYPE_CHECKING:
    from coord._client.context import Context
    from coord._client.proposals import Proposal

#: The maximum number of unanswered renewals to track.
_SENT_MAX = 32
#: The longest delay, in seconds, before a session that was refused is requested again. Callers wait for that attempt.
_RETRY_SECONDS = 1.0

_LOST = (
    "The session ended before this process received the result of the write; "
    "check whether the write took effect before retrying"
)
_UNCONFIRMED_CLOSE = (
    "%s: stopped before the group confirmed the release of its locks. Other processes may have to wait for its session "
    "to expire (%g s), and for the lock-delay. This is expected if the whole group is stopping. Otherwise, check that "
    "the group is reachable. On an overloaded machine, call stop(timeout=30) before the exit."
)
#: Maps a session event to the reason why the lease ended.
_REASONS = {
    sessions.EXPIRED: "expired",
    sessions.SUPERSEDED: "superseded",
    sessions.CLOSED: "closed",
    sessions.ENDED: "expired",
}
#: Log text for an ageing lease. If this process was paused, the group is not the cause.
_UNANSWERED = "no renewal was acknowledged for %.1f s"
_WAS_PAUSED = "this process was paused, and no renewal was acknowledged for %.1f s"
_WAS_WITHHELD = "the health check failed or session.beat() was missed, so the session was not renewed for %.1f s"
#: For log messages: what a state means, or why the session's last lease ended.
_MEANINGS = {
    VALID: "this process can hold locks",
    JEOPARDY: f"{_UNANSWERED}. This process will lose its locks in %.1f s unless a renewal succeeds",
    SUSPENDED: f"{_UNANSWERED}. This process's locks are not valid until a renewal succeeds",
    EXPIRED: "this process has lost its locks and ephemeral keys",
    "closed": "this process closed the session",
    "superseded": "another process with the same name opened a session, so this process has lost its locks",
}

_log = Log("coord.session")


class OwnSession:
    """This process's session. Every proposal is numbered within the session of the current lease."""

    def __init__(self, context: Context, rng: random.Random, *, alone: bool) -> None:
        """Initialize the session without opening it.

        Set `alone` if no earlier process of this member can still be alive, so that its locks need no lock-delay.
        """
        self._context = context
        self._options = context.options
        self._rng = rng
        #: A random number that identifies this engine. The group records it in each of the engine's sessions.
        self.instance = rng.getrandbits(63) | 1
        self._alone = alone
        self.lease = Lease(context.numbering.session, context.options)
        self.is_open = False
        #: Why the last attempt to open the session was refused: a new object for each attempt. None once it is open.
        self.refusal: QuotaExceeded | None = None
        #: False in a process that reconnects with a shorter `session_ttl` if the group requires one.
        self.logs_ttl_refusal = True
        #: This member is stopping. Its session is being closed, and no new session will be opened.
        self.leaving = False
        self._closing = False
        #: Whether the session had locks when it began to close. They stay held until the group ends the session.
        self._closes_with_locks = False
        #: When the command that opens the current session was first sent to a leader.
        self._requested_at: float | None = None
        #: The last known session of this member, which the new session replaces.
        self._replaces = 0
        #: When to retry opening a delayed session, and the earliest time at which a session may be opened.
        self._retry_open_at = float("inf")
        self._not_before = float("-inf")
        self._number = 0
        self._sent: dict[int, float] = {}
        self._renew_at = float("-inf")
        self._interval = context.options.keepalive
        #: Renewals stop at this time, unless a heartbeat from the application extends it. Any thread may write it.
        self.beat_by = float("inf")
        self._reported_state = SUSPENDED
        self._stop_timer = StopTimer(context.options)
        self.outage = Outage()
        #: When the lease became valid after its latest interruption, or infinity during one. None if this process's
        #: leases have never been interrupted.
        self.recovered_at: float | None = None
        #: Ephemeral keys have been written, so the end of a session affects the application even without a lock.
        self.has_keys = False
        #: Called as fn(lease, state) when the state has changed.
        self.watchers: list[Callable[[Lease, str], None]] = []

    @property
    def is_valid(self) -> bool:
        """Whether the session is open and its last reported state is VALID."""
        return self.is_open and self._reported_state == VALID

    # -- opening

    def wait_until(self, time: float) -> None:
        """Delay opening a session until `time`. Until then, programs may still rely on the previous session's locks."""
        if time > self._context.now:
            self._not_before = self._retry_open_at = time

    def opening(self) -> list[bytes]:
        """Return the command that opens the session, as a one-item list. It must be sent before any other command.

        The list is empty if no session should be opened now.
        """
        if self.is_open or self.leaving or self._context.now < self._not_before:
            return []
        if self._requested_at is None:
            self._requested_at = self._context.now
        self._replaces = self._context.machine.session_of(self._context.identity.name) or self._replaces
        ttl = int(self._options.session_ttl * NANOSECONDS)
        name = self._context.identity.name
        opening = commands.open_session(self.lease.session, name, self.instance, ttl, self._replaces, self._alone)
        return [encode_entry(opening)]

    def opened(self, reply: replies.Reply) -> None:
        """Handle the reply to the command that opens the session."""
        status, context = reply[0], self._context
        if status == replies.OWNER_IN_USE:
            # The group has a session for this member that this process did not know about.
            self._replaces = reply[1]
            context.restart_outbox()
        elif status == replies.QUOTA:
            self._retry_open_at = context.now + min(self._options.keepalive, _RETRY_SECONDS)
            if not self.is_open:  # a client may learn that a later attempt succeeded before it gets this reply
                self._refused(reply)
        elif status in (replies.SESSION_ENDED, replies.SESSION_ID_IN_USE):
            if status == replies.SESSION_ENDED:
                # A snapshot skipped the entries that opened and ended the session, and maybe commands sent in it.
                self.lose_sent()
            self.renew(sessions.ENDED)

    def _refused(self, reply: replies.Reply) -> None:
        name = shown(self._context.identity.name)
        why = ttl_refusal(reply) or (
            f"The group has reached max_sessions={reply[fields.QUOTA_LIMIT]}. "
            "This process retries automatically. Stop other clients. "
            + how_to_raise("max_sessions", reply[fields.QUOTA_LIMIT])
        )
        self.refusal = QuotaExceeded(f"{name!r} cannot open a session, which it needs for writes and locks. {why}")
        if (self.logs_ttl_refusal or not ttl_refusal(reply)) and self.outage.is_new(why):
            _log.warning("%s", self.refusal)

    def applied(self) -> None:
        """Check whether the latest state update opened or ended the session."""
        machine, session = self._context.machine, self.lease.session
        events = machine.take_session_events()
        if self.is_open and not events and machine.has_session(session):
            return
        self._context.counters.sessions_expired += sum(event == sessions.EXPIRED for _, event in events)
        ended = [event for id, event in events if id == session and event != sessions.OPENED]
        is_open = machine.has_session(session)
        if ended or (self.is_open and not is_open):
            self.renew(ended[-1] if ended else sessions.ENDED)
        elif is_open and not self.is_open:
            # A later session may replace this one while this process is alive, so the lock-delay must then apply.
            self._alone = False
            assert self._requested_at is not None, "the session is open but was never requested"
            self.lease.begin(self._requested_at, self._context.now)
            self._renew_at = self._context.now
            self.is_open, self.refusal = True, None

    # -- keeping alive

    def when_due(self) -> None:
        now = self._context.now
        if now >= (cache := self._context.requests.cache).due:
            cache.remove_idle(now)
        if now >= self._retry_open_at:
            self._retry_open_at = float("inf")
            self._context.restart_outbox()
        if self._renews and now >= self._renew_at and now < self.beat_by:
            self._renew(now)

    @property
    def _renews(self) -> bool:
        return self.is_open and not self.leaving and self.lease.ended in ("", LAPSED)

    def withholds_renewals(self, lease: Lease, now: float) -> bool:
        """Return whether a missed heartbeat is the reason why `lease` is not renewed. Any thread may call this.

        A paused process misses its heartbeat too, but its renewals stop well before that heartbeat is due.
        """
        return self.beat_by <= min(now, lease.confirmed_at + 1.5 * self._options.keepalive)

    def renew_now(self) -> None:
        """Schedule an immediate renewal, because renewals sent to a previous leader are lost."""
        self._renew_at = self._context.now

    def renew_every(self, seconds: float) -> None:
        """Set the interval between renewals. The default is `Options.keepalive`."""
        self._interval = seconds
        self._renew_at = min(self._renew_at, self._context.now + seconds)

    @property
    def renewable_at(self) -> float:
        """The earliest time at which the next renewal may be sent. Sending it slightly early, together with a
        heartbeat, saves a wake-up."""
        early = min(self._options.heartbeat, self._options.keepalive / 4)
        return self._renew_at - early

    def _renew(self, now: float) -> None:
        session = self.lease.session
        if not self._context.can_send:
            return
        self._renew_at = now + self._interval
        self._number += 1
        self._sent[self._number] = now
        if len(self._sent) > _SENT_MAX:
            del self._sent[next(iter(self._sent))]
        self._context.send_renewal(session, self._number)

    def is_pending(self, session: int, number: int) -> bool:
        """Return whether renewal `number` of `session` was sent for the current lease and has no response yet."""
        return session == self.lease.session and number in self._sent

    def answered(self, session: int, number: int, alive: bool) -> None:
        """Handle the leader's response to renewal `number`."""
        lease = self.lease
        sent_at = self._sent.pop(number, None)
        if session != lease.session or not self._renews or sent_at is None:
            return
        if alive:
            if lease.ended:
                self.lease = Lease(session, self._options)
                self.lease.begin(sent_at, self._context.now)
            self.lease.confirm(sent_at)
        else:
            # The remaining cleanup happens when the log confirms the expiry.
            lease.ended = "expired"

    # -- ending

    def give_up_if_lapsed(self) -> None:
        """Abandon the lease and its locks if no renewal was acknowledged within the grace period.

        Only the group can end the session, so it may still be open, and writes may still be pending in it. If a renewal
        is acknowledged later, the session continues with a new lease.
        """
        lease = self.lease
        if self.is_open and not lease.ended and lease.lapsed(self._context.now):
            lease.ended = LAPSED
            self._change_state(lease, EXPIRED)

    def renew(self, event: str) -> None:
        """Start a new session after the group has ended the current one, and resend the unanswered commands.

        Commands from the old session can no longer take effect. The unanswered commands were not applied, or this
        member would have seen their results.
        """
        context, lease = self._context, self.lease
        lease.ended = lease.ended or _REASONS.get(event, event)
        self.is_open = False
        self._requested_at = None
        self._sent.clear()
        self.lease = Lease(self._rng.getrandbits(64) or 1, self._options)
        self._change_state(lease, EXPIRED)
        context.requests.session_over(lease)
        if self.leaving:
            closed = ClosedError(
                f"{shown(context.identity.name)!r} was stopped before the write was applied; the write had no effect"
            )
            for proposal in context.numbering.unanswered():
                context.numbering.end(proposal.sequence)
                context.defer(proposal.done, closed)
            return
        context.numbering.renew(self.lease.session)
        context.restart_outbox()

    def jumped(self) -> None:
        """Update the session after a snapshot was installed.

        The snapshot skips log entries, and some of them may have been this process's proposals.

        If the session is still open, it stores their replies, which were collected before this call. If the session has
        ended, the replies are lost.
        """
        context, session = self._context, self.lease.session
        if not context.machine.has_session(session):
            if self.is_open:
                self.lose_sent()
            elif not self.leaving:
                # The session was never opened, or it opened and ended in the skipped entries. A retry is safe and shows
                # which.
                context.restart_outbox()

    def lose_sent(self) -> None:
        """Fail every sent but unanswered command with OutcomeUnknown.

        The session has ended, so the replies are lost.
        """
        for proposal in self._context.numbering.unanswered():
            if proposal.sent:
                self.lose(proposal)

    def lose(self, proposal: Proposal) -> None:
        self._context.numbering.end(proposal.sequence)
        self._context.defer(proposal.done, OutcomeUnknown(_LOST))

    def close(self) -> bool:
        """Close the session without waiting for its TTL, and return True while it is still closing.

        No new session is opened. As long as the result is True, the caller must run a loop iteration and call this
        method again.
        """
        context = self._context
        if not self.leaving:
            self.leaving = True
            self._closes_with_locks = context.requests.has_grants
            # End the lease first, because the group may grant our locks to others before its reply arrives.
            self.lease.ended = self.lease.ended or "closed"
            self._change_state(self.lease, EXPIRED)
        if not self.is_open:
            return False
        if not context.can_send:
            return True
        if not self._closing:
            # `submit` returns False while the session's window is full, and the next call then retries.
            self._closing = context.submit(commands.close_session, (), lambda reply: None)
        return True

    def stop(self, error: CoordError) -> None:
        """End the lease and all lock requests, because the member has stopped permanently."""
        if self.is_open and self._closes_with_locks:
            _log.warning(_UNCONFIRMED_CLOSE, self._context.identity.name, self._options.session_ttl)
        self.lease.ended = self.lease.ended or "stopped"
        self._change_state(self.lease, EXPIRED)
        self._context.requests.end(error)

    # -- watchers of the state

    def notify_watchers(self) -> None:
        """Notify the watchers if the state has changed, and the holders whose work must stop."""
        now = self._context.now
        state = self.lease.state(now)
        if state != self._reported_state or now >= self._stop_timer.due:
            self._change_state(self.lease, state)
            self._stop_timer.check(self.lease, self._context.requests.in_use(), now)

    def _change_state(self, lease: Lease, state: str) -> None:
        if state != self._reported_state:
            self._log_change(lease, state)
            self._track_interruptions(lease, state)
            self._reported_state = state
            self._context.requests.lease_state(state)
            for watcher in list(self.watchers):
                watcher(lease, state)

    def _track_interruptions(self, lease: Lease, state: str) -> None:
        now = self._context.now
        if state in (VALID, JEOPARDY):
            if self.recovered_at is not None:
                self.recovered_at = min(self.recovered_at, now)
        elif self._reported_state in (VALID, JEOPARDY) and lease.was_interrupted(now):
            self.recovered_at = float("inf")

    def _log_change(self, lease: Lease, state: str) -> None:
        if lease.confirmed_at == float("-inf"):
            return  # the lease has not started
        is_clean = lease.ended in ("closed", "stopped")
        # Most changes need no warning, because each hold logs its own loss, and `outage` logs the cause.
        is_problem = lease.ended == "superseded" or (state == EXPIRED and self.has_keys and not is_clean)
        log = _log.warning if is_problem else _log.debug
        meaning = _MEANINGS.get(lease.ended or state, _MEANINGS[state])
        if self.withholds_renewals(lease, self._context.now):
            meaning = meaning.replace(_UNANSWERED, _WAS_WITHHELD)
        elif lease.late:
            meaning = meaning.replace(_UNANSWERED, _WAS_PAUSED)
        now = self._context.now
        times = (now - lease.confirmed_at, lease.remaining(now))[: meaning.count("%")]
        fields = {"session": f"{lease.session:016x}", "state": state, "reason": lease.ended}
        shown = "closed" if is_clean else state
        log(f"%s: its session is %s: {meaning}", self._context.identity.name, shown, *times, **fields)

    def deadline(self) -> float:
        """Return the time of the next renewal, retry, state change, stop signal or release of an idle cached lock."""
        now = self._context.now
        due = min(
            self.lease.changes_at(now), self._retry_open_at, self._stop_timer.due, self._context.requests.cache.due
        )
        if self._renews and self._context.can_send and now < self.beat_by:
            due = min(due, self._renew_at)
        return due
