"""This process's own session: the log opens it, renewals keep it open, and a new one follows when it ends.

A renewal is one message to the leader and one back, once in a while, and nothing in the log. The leader acknowledges it
only after a quorum has confirmed its leadership. Everything here runs on the loop's thread. What must not live here:
how long a lease lasts (`coord.engine.lease`), how the leader ends sessions (`coord.member.leader_tasks`), what was held
in the session (`coord.engine.lock_requests`).
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import TYPE_CHECKING

from coord.engine.gate_notice import ttl_refusal
from coord.engine.lease import EXPIRED, JEOPARDY, LAPSED, SUSPENDED, VALID, Lease
from coord.errors import ClosedError, CoordError, OutcomeUnknown, QuotaExceeded
from coord.machine import commands, replies, sessions
from coord.machine.cluster_clock import NANOSECONDS
from coord.raft.batch import encode_entry
from coord.system.logs import Log
from coord.wire.owner_names import shown

if TYPE_CHECKING:
    from coord.engine.context import Context
    from coord.engine.proposals import Proposal

#: How many unanswered renewals are remembered.
_SENT_MAX = 32
#: The longest delay, in seconds, before a session that was refused is requested again. Callers wait for that attempt.
_RETRY_SECONDS = 1.0

_LOST = (
    "its session ended before this process was told what became of it, so whether the write happened is not known; "
    "read before repeating it"
)
#: Why a lease is over, by what happened to its session.
_REASONS = {
    sessions.EXPIRED: "expired",
    sessions.SUPERSEDED: "superseded",
    sessions.CLOSED: "closed",
    sessions.ENDED: "expired",
}
#: For log messages: why a lease gets old, which is no fault of the group if this process did not run.
_UNANSWERED = "no renewal was acknowledged for %.1f s"
_STOOD_STILL = "this process stood still, and no renewal was acknowledged for %.1f s"
#: For log messages: what a state means, or why the session's last lease ended.
_MEANINGS = {
    VALID: "it can hold locks",
    JEOPARDY: f"{_UNANSWERED}; locks held here are lost in %.1f s unless one is",
    SUSPENDED: f"{_UNANSWERED}, so nothing counts as held here until one is",
    EXPIRED: "what it held is lost",
    "closed": "this process has closed it",
    "superseded": "another process of this name has one, and what this one held is lost",
}

_log = Log("coord.session")


class OwnSession:
    """Invariant: `lease.session` is the session that proposals are numbered in."""

    def __init__(self, context: Context, rng: random.Random, *, alone: bool) -> None:
        """`alone`: no older process of this member can be alive, so the locks it held are free without a lock-delay."""
        self._context = context
        self._options = context.options
        self._rng = rng
        self._instance = rng.getrandbits(63) | 1
        self._alone = alone
        self.lease = Lease(context.numbering.session, context.options)
        self.is_open = False
        #: Why the last attempt to open the session was refused: a new object for each attempt. None once it is open.
        self.refusal: QuotaExceeded | None = None
        #: This member stops: its session is being closed, and no other opened.
        self.leaving = False
        self._closing = False
        #: When the open of the present session was first given to a leader.
        self._asked_at: float | None = None
        #: The older session of this member that the new one is to replace, as far as is known here.
        self._replaces = 0
        #: When to try again to open a session that had to wait; and the time before which none is opened.
        self._ask_again_at = float("inf")
        self._not_before = float("-inf")
        self._number = 0
        self._sent: dict[int, float] = {}
        self._renew_at = float("-inf")
        self._interval = context.options.keepalive
        #: Renewals stop at this time, unless a sign of life from the host has moved it on. Any thread writes it.
        self.beat_by = float("inf")
        self._told = SUSPENDED
        #: Called as fn(lease, state) when the state has changed.
        self.watchers: list[Callable[[Lease, str], None]] = []

    @property
    def is_valid(self) -> bool:
        """Whether the session is open, and was last reported to the watchers as VALID."""
        return self.is_open and self._told == VALID

    # -- opening

    def wait_until(self, time: float) -> None:
        """Open no session before `time`: until then, programs may rely on locks of the session that it replaces."""
        if time > self._context.now:
            self._not_before = self._ask_again_at = time

    def opening(self) -> list[bytes]:
        """The command that opens the session, if it is to be opened now. It goes to a leader before all others."""
        if self.is_open or self.leaving or self._context.now < self._not_before:
            return []
        if self._asked_at is None:
            self._asked_at = self._context.now
        self._replaces = self._context.machine.session_of(self._context.identity.name) or self._replaces
        ttl = int(self._options.session_ttl * NANOSECONDS)
        name = self._context.identity.name
        opening = commands.open_session(self.lease.session, name, self._instance, ttl, self._replaces, self._alone)
        return [encode_entry(opening)]

    def opened(self, reply: replies.Reply) -> None:
        """The reply to the command that opens the session."""
        status, context = reply[0], self._context
        if status == replies.OWNER_IN_USE:
            # This member has another session than was known here.
            self._replaces = reply[1]
            context.restart_outbox()
        elif status == replies.QUOTA:
            self._ask_again_at = context.now + min(self._options.keepalive, _RETRY_SECONDS)
            if not self.is_open:  # a client may learn that a later attempt succeeded before it gets this reply
                self._refused(reply)
        elif status in (replies.SESSION_ENDED, replies.SESSION_ID_IN_USE):
            if status == replies.SESSION_ENDED:
                # A snapshot skipped the entries that opened and ended the session, and maybe commands sent in it.
                self.lose_sent()
            self.renew(sessions.ENDED)

    def _refused(self, reply: replies.Reply) -> None:
        name, first = shown(self._context.identity.name), self.refusal is None
        why = ttl_refusal(reply) or (
            f"The group has reached max_sessions={reply[2]}. Stop other clients or raise the limit; this process "
            "retries automatically."
        )
        self.refusal = QuotaExceeded(f"{name!r} cannot open a session, which it needs for writes and locks. {why}")
        if first:
            _log.warning("%s", self.refusal)

    def applied(self) -> None:
        """After each step of the replicated state: the session may have been opened, or ended, or both at once."""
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
            # From now on, an older session of this name may be one of this process, which is alive.
            self._alone = False
            assert self._asked_at is not None, "a session that nobody asked for"
            self.lease.begin(self._asked_at, self._context.now)
            self._renew_at = self._context.now
            self.is_open, self.refusal = True, None

    # -- keeping alive

    def when_due(self) -> None:
        now = self._context.now
        if now >= self._ask_again_at:
            self._ask_again_at = float("inf")
            self._context.restart_outbox()
        if self._renews and now >= self._renew_at and now < self.beat_by:
            self._renew(now)

    @property
    def _renews(self) -> bool:
        return self.is_open and not self.leaving and self.lease.ended in ("", LAPSED)

    def renew_now(self) -> None:
        """Renew in this turn. What an older leader was sent is lost, and a new one counts from its own beginning."""
        self._renew_at = self._context.now

    def renew_every(self, seconds: float) -> None:
        """Set the interval between renewals, which is `Options.keepalive` at first."""
        self._interval = seconds
        self._renew_at = min(self._renew_at, self._context.now + seconds)

    @property
    def renewable_at(self) -> float:
        """From when on the next renewal may go with a heartbeat, which spares it a turn of its own."""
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
        """The leader's answer to renewal `number`."""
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
            # The log will say so too, and the rest is done then.
            lease.ended = "expired"

    # -- its end

    def give_up_if_lapsed(self) -> None:
        """If no renewal was acknowledged for the whole grace, give the lease up: all that the session held is lost. The
        session may still be open, and writes may wait for it, since only the group can end it. If a renewal is
        acknowledged later, it goes on with a new lease."""
        lease = self.lease
        if self.is_open and not lease.ended and lease.lapsed(self._context.now):
            lease.ended = LAPSED
            self._tell(lease, EXPIRED)

    def renew(self, event: str) -> None:
        """The group ended the session, so nothing sent in it can happen any more. Unanswered commands were not done, or
        this member would have seen them applied. So they are sent again, in a new session."""
        context, lease = self._context, self.lease
        lease.ended = lease.ended or _REASONS.get(event, event)
        self.is_open = False
        self._asked_at = None
        self._sent.clear()
        self.lease = Lease(self._rng.getrandbits(64) or 1, self._options)
        self._tell(lease, EXPIRED)
        context.requests.session_over(lease)
        if self.leaving:
            closed = ClosedError(f"{shown(context.identity.name)!r} was stopped first; the write had no effect")
            for proposal in context.numbering.unanswered():
                context.numbering.end(proposal.sequence)
                context.defer(proposal.done, closed)
            return
        context.numbering.renew(self.lease.session)
        context.restart_outbox()

    def jumped(self) -> None:
        """A snapshot skipped entries that may have answered our proposals. If the session is still open, it remembers
        those replies, and they were taken before this call. If it is over, they are lost."""
        context, session = self._context, self.lease.session
        if not context.machine.has_session(session):
            if self.is_open:
                self.lose_sent()
            elif not self.leaving:
                # Never opened, or opened and ended in skipped entries: asking again tells which, and does no harm.
                context.restart_outbox()

    def lose_sent(self) -> None:
        """Answer the commands sent in the ended session: they may have happened, and their replies are lost."""
        for proposal in self._context.numbering.unanswered():
            if proposal.sent:
                self.lose(proposal)

    def lose(self, proposal: Proposal) -> None:
        """The same for one command."""
        self._context.numbering.end(proposal.sequence)
        self._context.defer(proposal.done, OutcomeUnknown(_LOST))

    def close(self) -> bool:
        """End the session now instead of letting its ttl run out, and open no other. True while this is under way: give
        the member a turn, then call this again."""
        context = self._context
        if not self.leaving:
            self.leaving = True
            # Before the group is asked: it may grant to others what was held here before this member hears of it.
            self.lease.ended = self.lease.ended or "closed"
            self._tell(self.lease, EXPIRED)
        if not self.is_open:
            return False
        if not context.can_send:
            return True
        if not self._closing:
            # False while the session's window is used up; answers make room.
            self._closing = context.submit(commands.close_session, (), lambda reply: None)
        return True

    def stop(self, error: CoordError) -> None:
        """The member stops for good: it holds nothing any longer."""
        self.lease.ended = self.lease.ended or "stopped"
        self._tell(self.lease, EXPIRED)
        self._context.requests.end(error)

    # -- watchers of the state

    def tell(self) -> None:
        """Tell the watchers, if the state has changed."""
        self._tell(self.lease, self.lease.state(self._context.now))

    def _tell(self, lease: Lease, state: str) -> None:
        if state != self._told:
            self._log_change(lease, state)
            self._told = state
            self._context.requests.lease_state(state)
            for watcher in list(self.watchers):
                watcher(lease, state)

    def _log_change(self, lease: Lease, state: str) -> None:
        if lease.confirmed_at == float("-inf"):
            return  # it has not begun
        say = _log.info if state == VALID or lease.ended in ("closed", "stopped") else _log.warning
        meaning = _MEANINGS.get(lease.ended or state, _MEANINGS[state])
        if lease.late:
            meaning = meaning.replace(_UNANSWERED, _STOOD_STILL)
        now = self._context.now
        times = (now - lease.confirmed_at, lease.remaining(now))[: meaning.count("%")]
        fields = {"session": f"{lease.session:016x}", "state": state, "reason": lease.ended}
        say(f"%s: its session is %s: {meaning}", self._context.identity.name, state, *times, **fields)

    def deadline(self) -> float:
        """When `when_due` or `tell` has something to do again."""
        now = self._context.now
        due = min(self.lease.changes_at(now), self._ask_again_at)
        if self._renews and self._context.can_send and now < self.beat_by:
            due = min(due, self._renew_at)
        return due
