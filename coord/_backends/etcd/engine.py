"""The engine of an etcd client, and the counterpart of `coord._client.remote.engine`. Runs on the loop thread.

Commands run on one worker thread, one at a time and in order, except that a release passes lock requests. Renewals run
on another, so that writes cannot delay them. Worker threads exit when there is no work, except that a session that is
not idle keeps one thread.
"""

import math
import random
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from coord._backends.etcd import config, kv
from coord._backends.etcd.feed import Changed, WatchFeed
from coord._backends.etcd.feeds import WatchFeeds
from coord._backends.etcd.gateway import Gateway, Json
from coord._backends.etcd.keepalive import KeepaliveResult, send_keepalive
from coord._backends.etcd.layout import SESSION, Layout, new_lease
from coord._backends.etcd.lock_state import LockState
from coord._backends.etcd.locks import LockRequestState, SessionLocks
from coord._backends.etcd.renewal_schedule import RenewalPlan, RenewalSchedule, uses_lease
from coord._backends.etcd.retry import backoff
from coord._backends.etcd.session import EtcdSession, ProposalAbandoned, SessionEnded
from coord._backends.etcd.waiters import Waiters
from coord._backends.etcd.workers import Lane, Workers
from coord._client.base import EngineBase
from coord._client.counters import Counters
from coord._client.lock_requests import LockRequests
from coord._client.loop import Loop
from coord._client.proposals import Numbering, Proposal
from coord._client.reads import Read
from coord._client.remote.session_state import SessionState
from coord._client.session import OwnSession
from coord._consensus.machine import command_checks, commands, fields, replies
from coord._consensus.machine.sessions import ENDING
from coord._consensus.names import shown_lock
from coord._consensus.wire.client_messages import GONE, HELD, WAITING
from coord._consensus.wire.frame import Identity
from coord._logs.logs import Log
from coord.errors import CoordError, OutcomeUnknown, Unavailable, Unsupported
from coord.options import Options
from coord.transports.base import Arrival, PeerEvent
from coord.transports.poller import Poller

_log = Log("coord.net")

#: Seconds that shutdown waits for worker threads. Only a thread that is still connecting causes any delay.
_JOIN_SECONDS = 0.5
#: Seconds that a thread stays alive after a write, so that consecutive writes can reuse it.
_LINGER_SECONDS = 0.05
_WRITES = (commands.PUT, commands.DELETE, commands.TRANSACTION)
_LOCK_HANDLERS = {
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

    def advance_release(self) -> None:
        """Move a release to the front if only lock requests are before it.

        Each request takes several round trips, so a crowd of them would keep the lock from changing holders. A release
        that names a successor keeps its place, because one of those requests may be the successor's.
        """
        first = next((one for one in self if one.kind not in (commands.ACQUIRE, commands.ACQUIRE_FOR)), None)
        if first is not None and first.kind == commands.RELEASE and not first.arguments[-1]:
            self.remove(first)
            self.appendleft(first)


class EtcdEngine(EngineBase):
    """Implements `coord._client.engine.Engine` for etcd.

    The session is replaced only while the writer thread is idle. At that point no pending command has taken effect, so
    the commands can safely be requeued for the new session.
    """

    #: Every read goes to etcd, and is therefore linearizable.
    reads_until = math.inf
    can_send = True
    is_sole_voter = False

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
        self.requests = LockRequests(self)
        #: The start time of the latest request that confirmed that etcd has a leader.
        self.leader_confirmed_at = -math.inf
        self._answers = []
        self._workers = Workers(loop)
        self._writer, self._keepalive_lane = Lane(self._workers), Lane(self._workers)
        self.feeds = WatchFeeds(gateway, loop, poller, self._workers)
        #: Whether the command that the writer is executing may attach a key to the session's lease.
        self._writes_on_lease = False
        self.outbox: _WriteQueue = _WriteQueue()
        self._request_states: dict[int, LockRequestState] = {}
        self._waiters = Waiters(partial(self.follow, eager=True), self._log_lock_failure)
        self._serves = False
        #: No hold's TTL expires before this time.
        self._earliest_expiry = math.inf
        self._renewal = self._failed_opens = 0
        self._open_at = self._housekeeping_due = self._linger_until = self.now
        self._keepalive_due = math.inf
        self._session = EtcdSession(gateway, layout, options, owner, 0)
        self.restart_outbox()

    @property
    def identity(self) -> Identity:
        return Identity(self._owner, 1, self.layout.fingerprint, self.gateway.cluster_id)

    @property
    def has_created_group(self) -> bool:
        return self._session.epoch.is_first

    @property
    def in_flight(self) -> int:
        return self.unanswered if self.may_decide() else 0

    def iterate(
        self,
        now: float,
        frames: Sequence[Arrival] = (),
        events: Sequence[PeerEvent] = (),
        proposals: Sequence[Proposal] = (),
        reads: Sequence[Read] = (),
    ) -> float:
        self.now = now
        self.counters.iterations += 1
        self.enqueue(proposals)
        self.own.give_up_if_lapsed()
        self.own.notify_watchers()
        if self._session.over and not self._writer.busy:
            self.machine.ended()
            self.own.applied()
        if now >= self._housekeeping_due:
            self._housekeep()
        self.own.when_due()
        self.own.notify_watchers()
        self._answer()
        if not self._writer.busy:
            self._write_next()
        is_waking = self._renewal_schedule.waking and not self._session.over
        if not self._keepalive_lane.busy and (self._renewal or is_waking or now >= self._keepalive_due):
            self._start_keepalive()
        self.own.renew_every(self._renewal_schedule.interval)
        # Keep a thread, so that held locks do not depend on being able to start a new one for each renewal.
        self._workers.shrink(keep=int(not self._renewal_schedule.idle or now < self._linger_until))
        is_busy = self.unanswered or self.requests.needs_housekeeping
        housekeeping = max(self._housekeeping_due, now if is_busy else self._earliest_expiry)
        return min(self.own.deadline(), housekeeping, *(at for at in (self._open_at, self._linger_until) if at > now))

    def restart_outbox(self) -> None:
        """Reset the per-session state for a new session, and requeue the pending commands."""
        epoch = self._session.epoch
        self._session = EtcdSession(self.gateway, self.layout, self.options, self._owner, self.numbering.session)
        self._session.epoch = epoch
        self._locks, self._renewal_schedule = SessionLocks(self._session), RenewalSchedule(self.options)
        self.machine.begin(self._session.id)
        self.outbox = _WriteQueue(self.numbering.unanswered())
        self._request_states, self._renewal = {}, 0
        self._waiters.clear()

    def send_renewal(self, session: int, number: int) -> None:
        self._renewal = number

    def may_decide(self) -> bool:
        return self.failure is None and not self.gateway.all_failed

    def check_outage(self, lapsed_at: float, done: Callable[[bool], None]) -> None:
        # etcd does not reveal when it elected a leader, so a change during this process's absence counts as an outage.
        done(self.gateway.term_seen_at > lapsed_at)

    @property
    def problem(self) -> str:
        """The reason why requests are not being answered, as far as it is known."""
        return self.gateway.report()

    def is_ready(self) -> bool:
        """Return whether etcd responds and has recently had a leader. Any thread may call this method."""
        return self.may_decide() and self._loop.clock() - self.leader_confirmed_at < self.options.jeopardy

    def _end_parts(self, error: CoordError) -> None:
        self._writer.close()
        self._keepalive_lane.close()
        self._workers.close()
        self.own.stop(error)
        self.feeds.end(error)

    def close(self, timeout: float = 0.0) -> None:
        self._workers.join(self._loop.clock() + _JOIN_SECONDS)

    # -- watches

    @property
    def watches(self) -> list[WatchFeed]:
        """The feeds that are currently open."""
        return self.feeds.open

    def start_feed(self, feed: WatchFeed) -> None:
        if self.failure is not None:
            feed.end(self.failure)
        else:
            self.feeds.start(feed)

    def follow(
        self, span: Json, changed: Changed, ended: Callable[[CoordError], None], *, eager: bool = False
    ) -> WatchFeed:
        feed = WatchFeed(self.feeds.context, span, changed, ended, eager=eager)
        self.start_feed(feed)
        return feed

    def follow_lock(
        self, name: str, part: bytes, on_change: Callable[[LockState], None], ended: Callable[[CoordError], None]
    ) -> WatchFeed:
        """Watch the lock's keys under the sub-prefix `part`. Call `on_change` with the initial lock state, and again
        after each change."""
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
                on_change(state)

        feed = self.follow(kv.under(prefix + part), changed, ended)
        return feed

    def _log_lock_failure(self, name: str, error: CoordError) -> None:
        if self.failure is None:
            _log.warning(
                "%s: An etcd request for lock %s failed and will be retried: %s",
                self._loop.name,
                shown_lock(name),
                error,
            )

    # -- the writer

    def _write_next(self) -> None:
        session, locks = self._session, self._locks
        if not self.own.is_open:
            if self.now >= self._open_at and self.own.opening():
                self._writer.begin(session.open, partial(self._opened, self.now))
            return
        session.proposal = None
        self.outbox.advance_release()
        while self.outbox and self.outbox[0].abandoned:
            self.outbox.popleft()
        # Alternate between waiters and commands, so that neither starves.
        self._serves = bool(self._waiters.due) and not self.own.leaving and not (self._serves and self.outbox)
        if self._serves:
            request = next(iter(self._waiters.due))
            del self._waiters.due[request]
            self._writer.begin(partial(locks.serve, request), partial(self._served, self._request_states[request].name))
        elif self.outbox:
            on_lease = uses_lease(self.outbox[0])
            if on_lease and not self._renewal_schedule.use(self.now) and not self.own.leaving:
                return  # until the lease is verified
            proposal = session.proposal = self.outbox.popleft()
            self._writes_on_lease = on_lease
            command = proposal.maker(session.id, proposal.sequence, proposal.sequence - 1, *proposal.arguments)
            self._writer.begin(partial(_execute, session, locks, command), partial(self._done, proposal))

    def _opened(self, started_at: float, error: Exception | None) -> None:
        self.now = self._loop.clock()
        if error is None:
            self.leader_confirmed_at, self._failed_opens = max(self.leader_confirmed_at, started_at), 0
            self.machine.opened(self._session.revision)
            self.own.applied()
            return
        if isinstance(error, CoordError) and not isinstance(error, OutcomeUnknown):
            if self.leader_confirmed_at == -math.inf:
                self.end(error)
                return
            _log.warning("%s: Cannot open a session and will retry: %s", self._loop.name, error)
        elif not isinstance(error, SessionEnded | OutcomeUnknown):
            raise error
        self._failed_opens += 1
        self._open_at = self.now + backoff(self._failed_opens, longest=self.options.keepalive)
        self.own.opened((replies.SESSION_ID_IN_USE,))

    def _served(self, name: str, error: Exception | None) -> None:
        self._apply_updates(error)
        if isinstance(error, CoordError):
            self._log_lock_failure(name, error)

    def _done(self, proposal: Proposal, reply: Any) -> None:
        self._apply_updates(reply)
        self._writes_on_lease, self._linger_until = False, self.now + _LINGER_SECONDS
        # A key that cannot be deleted would block its lock for as long as the session is renewed.
        stays = proposal.kind in (commands.RELEASE, commands.CANCEL) and isinstance(reply, CoordError)
        if stays or proposal.kind == commands.CLOSE_SESSION:
            self._abandon_session()
        if (
            not isinstance(reply, SessionEnded | ProposalAbandoned)
            and self.numbering.end(proposal.sequence) is not None
        ):
            if isinstance(reply, Unavailable | OutcomeUnknown):
                self.numbering.given_up += 1
            else:
                self.counters.write_answered()
            self._answers.append((proposal.done, reply))

    def _apply_updates(self, result: Any) -> None:
        """Update the state of the session and its lock requests after the writer thread has finished a task."""
        self.now = self._loop.clock()
        if isinstance(result, SessionEnded | OutcomeUnknown):
            self.own.lease.is_abandoned |= isinstance(result, OutcomeUnknown)
            self._abandon_session()
        elif isinstance(result, Exception) and not isinstance(result, CoordError | ProposalAbandoned):
            raise result
        known, events = self.machine.locks, []
        for request, request_state in self._locks.take_updates().items():
            if request_state is None:
                self._request_states.pop(request, None)
                self._waiters.remove(request)
                events += known.change([(request, GONE, 0, 0, False)])
                known.answered(request)
                continue
            self._request_states[request], claim, token = request_state, request_state.claim, request_state.token
            self._earliest_expiry = min(self._earliest_expiry, request_state.ends_at)
            events += known.change([(request, HELD if token else WAITING, token, claim.slot, claim.shared)])
            if token:
                self._waiters.remove(request)
            else:
                self._waiters.wait(request, request_state.name, request_state.watched)
        self.requests.publish(events)

    def _abandon_session(self) -> None:
        self._session.over = True
        self.lease.ended = self.lease.ended or "expired"

    # -- periodic work

    def _start_keepalive(self) -> None:
        """Start a keepalive request.

        The request renews the session if a renewal is due, and otherwise only checks the session.

        A request is always sent, because that is the only way to detect a hung server and move the watches to another
        server.
        """
        number, self._renewal = self._renewal, 0
        if self._request_states or self._writes_on_lease:
            self._renewal_schedule.use(self.now)
        self._keepalive_due = self.now + self._renewal_schedule.interval + self.options.keepalive
        plan = self._renewal_schedule.plan(self.now) if number or self._renewal_schedule.waking else None
        holds = [request_state for request_state in self._request_states.values() if request_state.token]
        task = partial(send_keepalive, self._session, holds, plan)
        self._keepalive_lane.begin(task, partial(self._keepalive_done, self._session, plan, number, self.now))

    def _keepalive_done(
        self,
        session: EtcdSession,
        plan: RenewalPlan | None,
        number: int,
        started_at: float,
        result: KeepaliveResult | Exception,
    ) -> None:
        self.now = self._loop.clock()
        if isinstance(result, Unavailable):
            return
        if isinstance(result, CoordError):
            _log.error("%s: The client has stopped: %s", self._loop.name, result)
            self.end(result)
            return
        if isinstance(result, Exception):
            raise result
        self.leader_confirmed_at = max(self.leader_confirmed_at, started_at)
        if session is not self._session:
            return
        if result.ended:
            self._abandon_session()
            return
        self._waiters.due.update({request: None for request in result.missing if request in self._request_states})
        if plan is not None and not session.over:
            self.own.answered(session.id, number, True)
            self.lease.confirm(started_at)  # a renewal that a command waits for has no number
            self._renewal_schedule.renewed(plan, started_at, result.unused)
            if self._renewal_schedule.idle:
                session.drop_delay_leases()
        self._waiters.retry()

    def _housekeep(self) -> None:
        self._housekeeping_due = self.now + self.options.heartbeat
        self._expire_proposals()
        self.outbox = _WriteQueue(proposal for proposal in self.outbox if not proposal.abandoned)
        self.feeds.forget_closed()
        if self.now >= self._earliest_expiry:
            self._waiters.due.update(
                {request: None for request, one in self._request_states.items() if self.now >= one.ends_at}
            )
            self._earliest_expiry = min((one.ends_at for one in self._request_states.values()), default=math.inf)
        self.requests.housekeep()


def _execute(session: EtcdSession, locks: SessionLocks, payload: bytes) -> replies.Reply:
    """Decode and execute one command. Runs on the writer thread."""
    try:
        command = command_checks.decode(payload)
    except commands.BadCommand as error:
        return replies.BAD_COMMAND, str(error)
    kind = command[0]
    if kind == commands.PUT and command[fields.NAME].startswith(ENDING):
        return replies.OK, session.end_other(command[fields.NAME].removeprefix(ENDING)), 1
    if kind in _WRITES:
        return config.ConfigWrite(session, command).run()
    if kind == commands.RENEW_KEY:
        return config.renew(session, *command[fields.ARGUMENTS :])
    if kind == commands.DELETE_PREFIX:
        return config.delete_prefix(session, command[fields.NAME])
    if kind in _LOCK_HANDLERS:
        return _LOCK_HANDLERS[kind](locks, command)
    raise Unsupported(f"This call (command {kind}) is not supported on etcd. Nothing was changed.")
