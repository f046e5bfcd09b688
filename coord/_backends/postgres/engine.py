"""Appends this process's commands to the log, and applies those of all processes. Runs on the loop thread.

There is no leader: every process renews its own session with a row, and expires the sessions that have fallen silent.
This module does not block, use sockets or read a monotonic clock, so the simulation can run it.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial

from coord._backends.postgres import link as links
from coord._backends.postgres.body import Body
from coord._backends.postgres.denials import DoubtfulDenials
from coord._backends.postgres.follower import Follower
from coord._backends.postgres.link import Link, Page, Row
from coord._backends.postgres.row_clock import RowClock
from coord._backends.postgres.silence import SilenceTimer
from coord._backends.postgres.snapshots import Upload
from coord._backends.postgres.state import LogState
from coord._client.age import Age
from coord._client.base import EngineBase
from coord._client.counters import Counters
from coord._client.lock_requests import LockRequests
from coord._client.proposals import Numbering, Outbox, Proposal
from coord._client.reads import Read
from coord._client.session import OwnSession
from coord._client.watches import Watches
from coord._consensus.machine import commands, replies
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.raft.batch import ENTRY_OVERHEAD_BYTES, encode_entry
from coord._consensus.security.permissions import ELECTION
from coord._consensus.wire.frame import Identity, fingerprint
from coord._consensus.wire.owner_names import shown
from coord._consensus.wire.version import NEWEST
from coord._member.divergence import difference
from coord._member.leader_tasks import limits_of
from coord._member.snapshots import Background
from coord._platform.logs import Log
from coord.errors import CoordError, IdentityError, OutcomeUnknown, StorageError, Unavailable
from coord.options import Options
from coord.transports.base import Arrival, PeerEvent

_log = Log("coord.net")

#: The range of seconds between attempts to connect, and between reads of a log that is unusable.
_RETRY_SECONDS = 0.25, 0.75
#: A request is abandoned after this many seconds without progress, or after a third of `session_ttl` if that is more.
_STALL_SECONDS = 3.0
#: Without notifications, the polling interval grows from the first value to the second after each command.
_POLL_SECONDS = 0.002, 0.55
#: Each live session adds this many seconds to the random delay of a tick, so that few processes append the same tick.
_TICK_SPREAD, _TICK_SPREAD_MAX = 0.01, 0.5


@dataclass(slots=True)
class _Pending:
    """The work of one request. It completes once the copy has reached the head that the response reported."""

    sent_at: float
    reads: list[Read] = field(default_factory=list)
    #: The session and number of the renewal that the appended row carries.
    renewal: tuple[int, int] | None = None
    appends: bool = False
    #: Whether the request has any effect, so that a stop waits for it.
    writes: bool = False
    appended: int = 0
    head: float = math.inf


class PostgresEngine(EngineBase):
    """Implements `coord._member.local_copy.LocalCopy`."""

    outbox: Outbox
    reads_until = -math.inf
    is_sole_voter = False

    def __init__(
        self,
        link: Link,
        group: str,
        owner: str,
        options: Options,
        *,
        background: Background,
        wall_clock: Callable[[], float],
        rng: random.Random,
        now: float,
    ) -> None:
        self.link, self.options, self.now = link, options, now
        self._background, self._wall_clock, self._rng = background, wall_clock, rng
        self.identity = Identity(owner, 1, fingerprint(group, ()))
        self.failure, self._answers = None, []
        self.counters, self.watches, self.freshness = Counters(), Watches(), Age()
        self._follower = Follower(options, background, self._apply, self._install)
        self.machine = self.state.machine
        self.numbering = Numbering(rng.getrandbits(64) or 1)
        self.own = OwnSession(self, rng, alone=False)
        self.requests = LockRequests(self)
        self.outbox = Outbox(lambda: 0, math.inf, options.max_batch_bytes)
        self._silence = SilenceTimer()
        self._upload: Upload | None = None
        # Work for the next request.
        self._reads: list[Read] = []
        self._renewal: tuple[int, int] | None = None
        self._silent: list[tuple[int, int, int]] = []
        self._hash_reports: list[bytes] = []
        self._to_notify: set[int] = set()
        # The connection.
        self._is_dialing = self._is_busy = self._was_synced = False
        self._pending: _Pending | None = None
        self._listening = self._progress = self._compared = 0
        self._retry_at = self._progress_at = self._answered_at = self._active_at = self._housekeeping_due = now
        self._clock, self._doubtful = RowClock(0, now), DoubtfulDenials()
        #: The random fraction of the next tick's delay.
        self._tick_delay = 0.0

    # -- queries, for any thread

    @property
    def state(self) -> LogState:
        return self._follower.state

    @property
    def status(self) -> PostgresEngine:
        return self

    @property
    def protocol_version(self) -> int:
        return self.machine.protocol

    @property
    def can_send(self) -> bool:
        return self.failure is None and self._follower.is_synced

    @property
    def in_flight(self) -> int:
        return self.unanswered if self.can_send else 0

    @property
    def problem(self) -> str:
        """The reason why requests are not being answered, or "" if none is known."""
        if not self.link.is_open:
            return self.link.problem
        if not self._follower.is_synced:
            return self._follower.problem or "this process is loading the group's state"
        return "an earlier holder's lease may still be valid, and this process is timing it" if self._doubtful else ""

    def may_decide(self) -> bool:
        return self.can_send

    def age(self, now: float) -> float:
        return now - self.freshness.fresh_at

    def is_loading(self, now: float) -> bool:
        return self.freshness.is_blank

    def loading_error(self) -> Unavailable:
        return Unavailable(f"Nothing was read, because the group's state has not been loaded: {self.problem}")

    def lacks_majority(self) -> bool:
        return not self.link.is_open

    def group_time(self) -> int:
        return max(self.machine.time, self._clock.time_at(self.now))

    # -- for the session and the loop

    def restart_outbox(self) -> None:
        self.outbox.restart(self.own.opening() if self.can_send else [], self.numbering.unanswered())

    def send_renewal(self, session: int, number: int) -> None:
        self._renewal = session, number

    def close_session(self) -> bool:
        if not self.own.leaving:
            self._silent += self._silence.unfinished(self.state, self.now)
        is_writing = self._pending is not None and self._pending.writes
        return self.own.close() or is_writing or bool(self._to_notify or self._upload)

    def close(self, timeout: float = 0.0) -> None:
        """Do nothing, because the loop closes the connection."""

    def _end_parts(self, error: CoordError) -> None:
        self._abandon_request()
        self._answers += [(read.done, error) for read in self._reads]
        self._answers += [(done, error) for done in self._doubtful.take_all()]
        self._reads = []
        self.own.stop(error)
        self.watches.end(error)

    def iterate(
        self,
        now: float,
        frames: Sequence[Arrival] = (),
        events: Sequence[PeerEvent] = (),
        proposals: Sequence[Proposal] = (),
        reads: Sequence[Read] = (),
    ) -> float:
        self.now, own = now, self.own
        self.counters.iterations += 1
        self.enqueue(proposals)
        self._reads += reads
        own.give_up_if_lapsed()
        own.notify_watchers()  # report an expiry before a pending response can renew the lease
        try:
            self._receive()
            if now >= self._housekeeping_due:
                self._housekeep()
            own.when_due()
            own.notify_watchers()
            self._send()
            self._answer_and_send(self._send)
        except CoordError as error:
            if not self.freshness.is_blank:  # otherwise, `start` raises it
                _log.error("%s: stopped: %s", shown(self.identity.name), error)
            self.end(error)
        return self._deadline()

    def _housekeep(self) -> None:
        self._housekeeping_due = self.now + self.options.heartbeat
        self._expire_proposals()
        self.requests.housekeep()
        if not self.can_send:
            self.outbox.prune()
            self._reads = [read for read in self._reads if not read.abandoned]

    def _deadline(self) -> float:
        due = self.own.deadline()
        if self.unanswered or self.requests.needs_housekeeping:
            due = min(due, self._housekeeping_due)
        if self._is_busy:
            return min(due, self._stalls_at())
        if not self.can_send:
            return min(due, self._retry_at if self._retry_at > self.now else math.inf)
        return min(due, self._silence.due, self._tick_at(), self._poll_at())

    @property
    def _was_stalled(self) -> bool:
        """Whether this process or the server has been unresponsive, which may have affected other processes too."""
        return self.now - self._answered_at > 3 * self.options.keepalive

    def _stalls_at(self) -> float:
        return self._progress_at + max(_STALL_SECONDS, self.options.session_ttl / 3)

    def _tick_at(self) -> float:
        """Return when to append a row so that a timer of the state machine runs."""
        if (due := self.machine.next_due()) is None:
            return math.inf
        spread = min(_TICK_SPREAD_MAX, _TICK_SPREAD * len(self.machine.sessions))
        return self._clock.reaches(due) + self._tick_delay * spread

    def _poll_at(self) -> float:
        if self.link.listens:
            return self._answered_at + 1.5 * self.options.keepalive  # the renewals normally come first
        shortest, longest = _POLL_SECONDS
        return self._answered_at + min(longest, shortest + (self._answered_at - self._active_at) / 4)

    # -- sending

    def _send(self) -> None:
        link, follower = self.link, self._follower
        if self._is_busy or self._is_dialing or self.failure is not None or self.now < self._retry_at:
            return
        if not link.is_open:
            self._is_dialing = True
            # A process that knows the group must not create empty tables while a dump is being restored.
            dial = partial(link.dial, self.freshness.is_blank)
            self._background(lambda: partial(self._dialed, dial()))
            return
        request: links.Read | links.Fetch | None
        if not follower.is_synced:
            request = follower.request(self._wall_clock(), link.has_recovered)
        else:
            request = links.Read(self.state.last) if self._pending else self._next_request()
        if request is not None:
            self._is_busy, self._progress_at = True, self.now
            self.counters.frames_sent += 1
            link.send(request)
            if not link.is_open:
                self._disconnected()

    def _next_request(self) -> links.Read | None:
        link, now, session = self.link, self.now, self.numbering.session
        if now >= self._silence.due and not self._was_stalled:
            self._silent += self._silence.expired(self.state, now)
        entries: list[bytes] = []
        if (batch := self.outbox.remote(now)) is not None:
            stream, number, entries = batch
            self.outbox.taken(stream, number + len(entries), now)  # `restart_outbox` resends them after any failure
            self._active_at = now
        appends = bool(entries or self._renewal or self._silent) or now >= self._tick_at()
        listen = (self.identity.fingerprint, session) if link.listens and self._listening != session else ()
        save = self._upload.steps.popleft() if self._upload and self._upload.steps else None
        if not (appends or listen or save or self._to_notify or self._reads or link.notified or now >= self._poll_at()):
            return None
        request = links.Read(
            self.state.last, listen, self._to_notify, self._row(entries) if appends else b"", save=save
        )
        self._pending = _Pending(now, self._reads, self._renewal, appends, bool(appends or save or self._to_notify))
        self._listening, self._to_notify, self._reads, self._renewal = session, set(), [], None
        return request

    def _row(self, entries: list[bytes]) -> bytes:
        ttl = self.options.session_ttl
        expected = self._clock.expected(self.now, ttl)
        payloads = self._hash_reports + [entry[ENTRY_OVERHEAD_BYTES:] for entry in entries]
        silent, self._silent, self._hash_reports = self._silent, [], []
        versions, clock = (self.state.common_protocol(), NEWEST), int(self._wall_clock() * NANOSECONDS)
        return Body(
            *versions, self.numbering.session, int(ttl * NANOSECONDS), clock, expected, silent, payloads
        ).encode()

    # -- the connection

    def _dialed(self, finish: Callable[[], None]) -> None:
        finish()
        self._is_dialing, self._listening, refusal = False, 0, self.link.refusal
        # A running process retries even a refused login, because a failover or a password rotation can cause one.
        if refusal is not None and (self.freshness.is_blank or isinstance(refusal, IdentityError)):
            self.end(refusal)
        elif not self.link.is_open:
            self._disconnected()
            self._warn()  # a lost connection is an outage only if it cannot be replaced

    def _disconnected(self) -> None:
        self._is_busy, self._retry_at = False, self.now + self._rng.uniform(*_RETRY_SECONDS)
        self._follower.disconnected()
        self._unsynced()

    def _warn(self) -> None:
        if self.failure is None:
            self.own.outage.report(shown(self.identity.name), self.problem)

    def _unsynced(self) -> None:
        self._abandon_request()
        self._was_synced, self._upload, self._silent = False, None, []

    def _abandon_request(self) -> None:
        if self._pending is not None:
            self._reads, self._pending = self._pending.reads + self._reads, None

    # -- receiving

    def _receive(self) -> None:
        link, now = self.link, self.now
        if link.progress != self._progress:
            self._progress, self._progress_at = link.progress, now
        response = link.take() if self._is_busy else None
        if response is not None:
            self._is_busy = False
            self._on_response(response)
        elif self._is_busy and now >= self._stalls_at():
            link.drop("the server did not respond")
        if not link.is_open and (self._is_busy or self._follower.is_synced):
            self._disconnected()

    def _on_response(self, response: Page | links.Fetched) -> None:
        follower, pending, now = self._follower, self._pending, self.now
        if pending is not None and isinstance(response, Page) and pending.head == math.inf:
            pending.appended, pending.head = response.appended, response.head
        follower.receive(response)
        self._publish(notify=False)
        if follower.problem:
            self._retry_at = now + self._rng.uniform(*_RETRY_SECONDS)
            self._warn()
        if not follower.is_synced:
            self._unsynced()
            return
        if not self._was_synced or self._was_stalled:
            self._silence.restart(self.state, now)
        self._answered_at = now
        if not self._was_synced:
            self._synced()
        elif pending is not None and self.state.last.position >= pending.head:
            self._pending = None
            self.freshness.confirm(pending.sent_at)
            self._answers += [(read.done, None) for read in pending.reads]
            if pending.appends and not pending.appended:
                self._resend()
        if self._upload is not None and self._upload.is_done:
            self._upload = None
        for done in self._doubtful.take_resolved(self.state):
            self._answers.append((done, OutcomeUnknown("the denial is outdated")))  # the request is sent again
        self._check_hashes()

    def _synced(self) -> None:
        self._was_synced = True
        self._resend()

    def _resend(self) -> None:
        """Send all unanswered commands again. The state machine ignores those that it has already applied."""
        self.restart_outbox()
        self.own.renew_now()
        # Commands and scripts run with the default options, which must not reset the application's limits.
        limits = limits_of(self.options)
        if self.freshness.is_blank and limits not in (self.machine.limits, limits_of(Options())):
            self.outbox.add(encode_entry(commands.set_limits(limits, self.machine.limits_index)))

    def _apply(self, row: Row) -> None:
        state, pending = self.state, self._pending
        is_own = pending is not None and row.id.position == pending.appended
        if is_own:
            self._publish(notify=False)
        renewed, outcomes = state.apply(row)
        if renewed:
            self._silence.renewed(state, renewed, self.now)
        for session, sequence, reply in outcomes:
            if session == self.numbering.session:
                self._settle(sequence, reply)
        if state.is_checkpoint:
            machine = self.machine
            self._hash_reports = [commands.report_hash(self.identity.name, machine.applied_index, machine.state_hash)]
            if is_own:
                self._upload = Upload(state, self._background)
        if is_own and pending is not None:
            self._publish(notify=True)
            self._clock = RowClock(self.machine.time, self.now, (row.id.wall, pending.sent_at))
            self._tick_delay = self._rng.uniform(0.1, 1)
            if pending.renewal is not None and pending.renewal[0] == renewed:
                self.own.answered(*pending.renewal, True)

    def _install(self, state: LogState) -> None:
        machine, before = self.machine, self.machine.store.revision
        state.machine.store.compared = not len(self.watches)
        machine.become(state.machine)
        state.machine, self._follower.state, self._clock = machine, state, RowClock(machine.time, self.now)
        self.identity = self.identity._replace(group_number=state.group_number)
        self.watches.jumped(before, machine.applied_index)
        for proposal in self.numbering.unanswered():
            if (reply := machine.remembered_reply(self.numbering.session, proposal.sequence)) is not None:
                self._settle(proposal.sequence, reply)
        self.own.jumped()
        self._publish(notify=False)
        self.requests.jumped()

    def _settle(self, sequence: int, reply: replies.Reply) -> None:
        if sequence == 0:
            self.own.opened(reply)
        elif reply[0] != replies.SESSION_ENDED and (proposal := self.numbering.end(sequence)) is not None:
            self.counters.write_answered()
            if self._doubtful.hold(self.state, proposal, reply):
                self.requests.doubtful_until = self.now + self.state.longest_ttl / NANOSECONDS + _STALL_SECONDS
            else:
                self._answers.append((proposal.done, reply))

    def _publish(self, notify: bool) -> None:
        """Report the latest rows' effects to this process. A row's writer also notifies the others that it affects."""
        machine = self.machine
        changes, events = machine.take_changes() if machine.pending_changes else (), machine.take_lock_events()
        if notify:
            if changes or any(event.name.startswith(ELECTION) for event in events):
                self._to_notify.add(self.identity.fingerprint)
            self._to_notify.update(event.session for event in events if event.session != self.numbering.session)
        if changes:
            self.watches.publish(changes)
        self.own.applied()
        self.requests.publish(events)

    def _check_hashes(self) -> None:
        """Stop this process if its state differs from that of most processes."""
        machine, name = self.machine, self.identity.name
        if self._compared == machine.hash_report_count:
            return
        self._compared = machine.hash_report_count
        for index, hashes in machine.hash_reports.items():
            if problem := difference(name, list(hashes), {index: hashes}):
                raise StorageError(f"This process diverged from the majority and stopped: {problem}. Restart it.")
            if name in hashes and len(hashes) == len(set(hashes.values())) == 2:
                _log.error("The states of %s differ. Restart both processes.", " and ".join(map(shown, hashes)))
