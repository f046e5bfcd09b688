"""The engine of an etcd client, and the counterpart of `coord.remote.engine`. Runs on the loop thread.

Commands run on one worker thread, one at a time and in order. Renewals run on another, so that writes cannot delay
them. Worker threads exit when there is no work, except that a session that is not idle keeps one thread.
"""

from __future__ import annotations

import math
import random
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from coord.engine.counters import Counters
from coord.engine.lock_requests import Requests
from coord.engine.loop import Loop
from coord.engine.proposals import Numbering, Proposal
from coord.engine.reads import Read
from coord.engine.session import OwnSession
from coord.engine.turn import Turn
from coord.errors import CoordError, OutcomeUnknown, Unavailable, Unsupported
from coord.etcd import config, kv
from coord.etcd.feed import Changed, Feed
from coord.etcd.feeds import Feeds
from coord.etcd.gateway import Gateway, Json
from coord.etcd.layout import SESSION, Layout, new_lease
from coord.etcd.lock_state import LockState
from coord.etcd.locks import SessionLocks, Standing
from coord.etcd.pace import Pace, Plan, uses_lease
from coord.etcd.pulse import Pulse, take_pulse
from coord.etcd.retry import backoff
from coord.etcd.session import Ended, EtcdSession, GivenUp
from coord.etcd.waiters import Waiters
from coord.etcd.workers import Lane, Workers
from coord.machine import command_checks, commands, replies
from coord.options import Options
from coord.remote.session_state import SessionState
from coord.system.logs import Log
from coord.transports.base import Arrival, PeerEvent
from coord.transports.poller import Poller
from coord.wire.client_messages import GONE, HELD, WAITING
from coord.wire.frame import Identity

_log = Log("coord.net")

#: Seconds that shutdown waits for worker threads. Only a thread that is still connecting causes any delay.
_JOIN_SECONDS = 0.5
#: Seconds that a thread stays alive after a write, so that consecutive writes can reuse it.
_LINGER_SECONDS = 0.05
_WRITES = (commands.PUT, commands.DELETE, commands.TRANSACTION)
_OF_LOCKS = {
    commands.ACQUIRE: SessionLocks.acquire,
    commands.ACQUIRE_FOR: SessionLocks.acquire,
    commands.RENEW_HOLD: SessionLocks.renew,
    commands.CLOSE_SESSION: SessionLocks.close,
    commands.RELEASE: SessionLocks.release,
    commands.CANCEL: SessionLocks.cancel,
    commands.SET_VALUE: SessionLocks.set_value,
    commands.DOWNGRADE: SessionLocks.downgrade,
}


class _SessionIds(random.Random):
    """Generates session ids for `OwnSession`. Each id is also a valid etcd lease id."""

    def getrandbits(self, k: int, /) -> int:
        return new_lease(SESSION)


class _WriteQueue(deque[Proposal]):
    """The proposals that are waiting for the writer thread, oldest first."""

    def add(self, proposal: Proposal) -> None:
        proposal.queued = True
        self.append(proposal)


class EtcdEngine(Turn):
    """Implements `coord.engine.engine.Engine` for etcd. The session is replaced only while the writer thread is idle,
    which guarantees that no pending command has taken effect."""

    #: Every read goes to etcd, and is therefore linearizable.
    reads_until = math.inf
    can_send = True
    is_lone = False

    def __init__(
        self, loop: Loop, gateway: Gateway, poller: Poller, layout: Layout, options: Options, owner: str
    ) -> None:
        self._loop, self.gateway, self.layout, self.options = loop, gateway, layout, options
        self._owner = owner
        self.now = loop.clock()
        self.failure = None
        self.counters = Counters()
        self.machine = SessionState()
        self.numbering = Numbering(new_lease(SESSION))
        self.own = OwnSession(self, _SessionIds(), alone=False)
        self.requests = Requests(self)
        #: The start time of the latest request that confirmed that etcd has a leader.
        self.heard_at = -math.inf
        self._answers = []
        self._workers = Workers(loop)
        self._writer, self._pulse = Lane(self._workers), Lane(self._workers)
        self.feeds = Feeds(gateway, loop, poller, self._workers)
        #: Whether the command that the writer is executing may attach a key to the session's lease.
        self._writes_on_lease = False
        self.outbox: _WriteQueue = _WriteQueue()
        self._standing: dict[int, Standing] = {}
        self._waiters = Waiters(partial(self.follow, eager=True), self._complain)
        self._serves = False
        #: No hold's TTL expires before this time.
        self._first_end = math.inf
        self._renewal = self._failed_opens = 0
        self._open_at = self._housekeeping_due = self._linger_until = self.now
        self._pulse_due = math.inf
        self._session = EtcdSession(gateway, layout, options, owner, 0)
        self.restart_outbox()

    @property
    def identity(self) -> Identity:
        return Identity(self._owner, 1, self.layout.fingerprint, self.gateway.cluster_id)

    @property
    def under_way(self) -> int:
        return self.unanswered if self.may_decide() else 0

    def turn(
        self,
        now: float,
        frames: Sequence[Arrival] = (),
        events: Sequence[PeerEvent] = (),
        proposals: Sequence[Proposal] = (),
        reads: Sequence[Read] = (),
    ) -> float:
        self.now = now
        self.counters.turns += 1
        self.enqueue(proposals)
        self.own.give_up_if_lapsed()
        self.own.tell()
        if self._session.over and not self._writer.busy:
            self.machine.ended()
            self.own.applied()
        if now >= self._housekeeping_due:
            self._housekeep()
        self.own.when_due()
        self.own.tell()
        self._answer()
        if not self._writer.busy:
            self._write_next()
        is_waking = self._pace.waking and not self._session.over
        if not self._pulse.busy and (self._renewal or is_waking or now >= self._pulse_due):
            self._take_pulse()
        self.own.renew_every(self._pace.interval)
        # Keep a thread, so that held locks do not depend on being able to start a new one for each renewal.
        self._workers.shrink(keep=int(not self._pace.idle or now < self._linger_until))
        housekeeping = max(self._housekeeping_due, now if self.unanswered else self._first_end)
        return min(self.own.deadline(), housekeeping, *(at for at in (self._open_at, self._linger_until) if at > now))

    def restart_outbox(self) -> None:
        """Reset the per-session state for a new session, and requeue the pending commands."""
        epoch = self._session.epoch
        self._session = EtcdSession(self.gateway, self.layout, self.options, self._owner, self.numbering.session)
        self._session.epoch = epoch
        self._locks, self._pace = SessionLocks(self._session), Pace(self.options)
        self.machine.begin(self._session.id)
        self.outbox = _WriteQueue(self.numbering.unanswered())
        self._standing, self._renewal = {}, 0
        self._waiters.clear()

    def send_renewal(self, session: int, number: int) -> None:
        self._renewal = number

    def may_decide(self) -> bool:
        return self.failure is None and not self.gateway.all_failed

    def _end_parts(self, error: CoordError) -> None:
        self._writer.close()
        self._pulse.close()
        self._workers.close()
        self.own.stop(error)
        self.feeds.end(error)

    def close(self, patience: float = 0.0) -> None:
        self._workers.join(self._loop.clock() + _JOIN_SECONDS)

    # -- watches

    @property
    def watches(self) -> list[Feed]:
        """The feeds that are currently open."""
        return self.feeds.open

    def start_feed(self, feed: Feed) -> None:
        if self.failure is not None:
            feed.end(self.failure)
        else:
            self.feeds.start(feed)

    def follow(self, span: Json, changed: Changed, ended: Callable[[CoordError], None], *, eager: bool = False) -> Feed:
        feed = Feed(self.feeds.context, span, changed, ended, eager=eager)
        self.start_feed(feed)
        return feed

    def follow_lock(
        self, name: str, part: bytes, news: Callable[[LockState], None], ended: Callable[[CoordError], None]
    ) -> Feed:
        """Watch the lock's keys under the sub-prefix `part`. Call `news` with the initial lock state, and again after
        each change."""
        prefix = self.layout.lock(name)
        pairs: dict[bytes, kv.Pair] = {}

        def changed(changes: list[kv.Pair], revision: int) -> None:
            for pair in changes:
                pairs[pair.key] = pair
                if not pair.version:
                    del pairs[pair.key]
            try:
                state = LockState(prefix, revision, pairs.values())
            except CoordError as error:
                feed.end(error)
            else:
                news(state)

        feed = self.follow(kv.under(prefix + part), changed, ended)
        return feed

    def _complain(self, name: str, error: CoordError) -> None:
        if self.failure is None:
            _log.warning("%s: An etcd request for lock %r failed and will be retried: %s", self._loop.name, name, error)

    # -- the writer

    def _write_next(self) -> None:
        session, locks = self._session, self._locks
        if not self.own.is_open:
            if self.now >= self._open_at and self.own.opening():
                self._writer.begin(session.open, partial(self._opened, self.now))
            return
        session.proposal = None
        while self.outbox and self.outbox[0].abandoned:
            self.outbox.popleft()
        # Alternate between waiters and commands, so that neither starves.
        self._serves = bool(self._waiters.due) and not self.own.leaving and not (self._serves and self.outbox)
        if self._serves:
            request = next(iter(self._waiters.due))
            del self._waiters.due[request]
            self._writer.begin(partial(locks.serve, request), partial(self._served, self._standing[request].name))
        elif self.outbox:
            on_lease = uses_lease(self.outbox[0])
            if on_lease and not self._pace.use(self.now) and not self.own.leaving:
                return  # until the lease is verified
            proposal = session.proposal = self.outbox.popleft()
            self._writes_on_lease = on_lease
            command = proposal.maker(session.id, proposal.sequence, proposal.sequence - 1, *proposal.arguments)
            self._writer.begin(partial(_carry_out, session, locks, command), partial(self._done, proposal))

    def _opened(self, began: float, error: Exception | None) -> None:
        self.now = self._loop.clock()
        if error is None:
            self.heard_at, self._failed_opens = max(self.heard_at, began), 0
            self.machine.opened(self._session.revision)
            self.own.applied()
            return
        if isinstance(error, CoordError) and not isinstance(error, OutcomeUnknown):
            if self.heard_at == -math.inf:
                self.end(error)
                return
            _log.warning("%s: Cannot open a session and will retry: %s", self._loop.name, error)
        elif not isinstance(error, Ended | OutcomeUnknown):
            raise error
        self._failed_opens += 1
        self._open_at = self.now + backoff(self._failed_opens, longest=self.options.keepalive)
        self.own.opened((replies.SESSION_ID_IN_USE,))

    def _served(self, name: str, error: Exception | None) -> None:
        self._take_news(error)
        if isinstance(error, CoordError):
            self._complain(name, error)

    def _done(self, proposal: Proposal, reply: Any) -> None:
        self._take_news(reply)
        self._writes_on_lease, self._linger_until = False, self.now + _LINGER_SECONDS
        # A key that cannot be deleted would block its lock for as long as the session is renewed.
        stays = proposal.kind in (commands.RELEASE, commands.CANCEL) and isinstance(reply, CoordError)
        if stays or proposal.kind == commands.CLOSE_SESSION:
            self._give_session_up()
        if not isinstance(reply, Ended | GivenUp) and self.numbering.end(proposal.sequence) is not None:
            if isinstance(reply, Unavailable | OutcomeUnknown):
                self.numbering.given_up += 1
            else:
                self.counters.write_answered()
            self._answers.append((proposal.done, reply))

    def _take_news(self, result: Any) -> None:
        """Apply the changes that the writer thread's last task made to the session and its lock requests."""
        self.now = self._loop.clock()
        if isinstance(result, Ended | OutcomeUnknown):
            self._give_session_up()
        elif isinstance(result, Exception) and not isinstance(result, CoordError | GivenUp):
            raise result
        known, events = self.machine.locks, []
        for request, standing in self._locks.take_news().items():
            if standing is None:
                self._standing.pop(request, None)
                self._waiters.remove(request)
                events += known.change([(request, GONE, 0, 0, False)])
                known.answered(request)
                continue
            self._standing[request], claim, token = standing, standing.claim, standing.token
            self._first_end = min(self._first_end, standing.ends_at)
            events += known.change([(request, HELD if token else WAITING, token, claim.slot, claim.shared)])
            if token:
                self._waiters.remove(request)
            else:
                self._waiters.wait(request, standing.name, standing.watched)
        self.requests.publish(events)

    def _give_session_up(self) -> None:
        self._session.over = True
        self.lease.ended = self.lease.ended or "expired"

    # -- periodic work

    def _take_pulse(self) -> None:
        """Renew or check the session. This runs even if no renewal is due, because only a request can detect a hung
        server and move the watches to another server."""
        number, self._renewal = self._renewal, 0
        if self._standing or self._writes_on_lease:
            self._pace.use(self.now)
        self._pulse_due = self.now + self._pace.interval + self.options.keepalive
        plan = self._pace.plan(self.now) if number or self._pace.waking else None
        holds = [standing for standing in self._standing.values() if standing.token]
        task = partial(take_pulse, self._session, holds, plan)
        self._pulse.begin(task, partial(self._pulse_taken, self._session, plan, number, self.now))

    def _pulse_taken(
        self, session: EtcdSession, plan: Plan | None, number: int, began: float, pulse: Pulse | Exception
    ) -> None:
        self.now = self._loop.clock()
        if isinstance(pulse, Unavailable):
            return
        if isinstance(pulse, CoordError):
            _log.error("%s: The client has stopped: %s", self._loop.name, pulse)
            self.end(pulse)
            return
        if isinstance(pulse, Exception):
            raise pulse
        self.heard_at = max(self.heard_at, began)
        if session is not self._session:
            return
        if pulse.ended:
            self._give_session_up()
            return
        self._waiters.due.update({request: None for request in pulse.missing if request in self._standing})
        if plan is not None and not session.over:
            self.own.answered(session.id, number, True)
            self.lease.confirm(began)  # a renewal that a command waits for has no number
            self._pace.renewed(plan, began, pulse.unused)
            if self._pace.idle:
                session.drop_delay_leases()
        self._waiters.retry()

    def _housekeep(self) -> None:
        self._housekeeping_due = self.now + self.options.heartbeat
        self._expire_proposals()
        self.outbox = _WriteQueue(proposal for proposal in self.outbox if not proposal.abandoned)
        self.feeds.forget_closed()
        if self.now >= self._first_end:
            self._waiters.due.update(
                {request: None for request, one in self._standing.items() if self.now >= one.ends_at}
            )
            self._first_end = min((one.ends_at for one in self._standing.values()), default=math.inf)
        self.requests.housekeep()


def _carry_out(session: EtcdSession, locks: SessionLocks, payload: bytes) -> replies.Reply:
    """Decode and execute one command. Runs on the writer thread."""
    try:
        command = command_checks.decode(payload)
    except commands.BadCommand as error:
        return replies.BAD_COMMAND, str(error)
    kind = command[0]
    if kind in _WRITES:
        return config.Write(session, command).run()
    if kind == commands.RENEW_KEY:
        return config.renew(session, *command[4:])
    if kind == commands.DELETE_PREFIX:
        return config.delete_prefix(session, command[4])
    if kind in _OF_LOCKS:
        return _OF_LOCKS[kind](locks, command)
    raise Unsupported(f"This call (command {kind}) is not supported on etcd. Nothing was changed.")
