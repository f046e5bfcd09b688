"""Appends this process's commands to the log, and applies those of all processes. Runs on the loop thread.

There is no leader: every process renews its own session with a row, and expires the sessions that have fallen silent.
The engine connects three parts: `Composer` makes the requests, `Lifecycle` sends them, and `Applier` applies the
responses. None of them blocks, uses sockets or reads a monotonic clock, so the simulation can run them.
"""

import math
import random
from collections.abc import Callable, Sequence
from functools import cached_property

from coord._backends.postgres import link as links
from coord._backends.postgres.applier import Applier
from coord._backends.postgres.composer import Composer
from coord._backends.postgres.lifecycle import Lifecycle, Phase
from coord._backends.postgres.link import Link, Page
from coord._backends.postgres.neighbours import Neighbours
from coord._backends.postgres.state import LogState
from coord._client.age import Age
from coord._client.base import EngineBase
from coord._client.counters import Counters
from coord._client.lock_requests import LockRequests
from coord._client.proposals import Numbering, Outbox, Proposal
from coord._client.reads import Read
from coord._client.session import OwnSession
from coord._client.watches import Watches
from coord._consensus.machine import commands
from coord._consensus.raft.batch import encode_entry
from coord._consensus.wire.frame import Identity, fingerprint
from coord._consensus.wire.owner_names import shown
from coord._logs.logs import Log
from coord._member.leader_tasks import limits_of
from coord._member.snapshots import Background
from coord._reporting.indexed_state import IndexedCopy
from coord.errors import CoordError, IdentityError, Unavailable, not_ready
from coord.options import Options
from coord.transports.base import Arrival, PeerEvent

_log = Log("coord.net")

_NO_RESPONSE = "PostgreSQL has accepted the login, but has not responded to a query yet"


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
        self.link = link
        self.options = options
        self.now = now
        self._wall_clock = wall_clock
        self.identity = Identity(owner, 1, fingerprint(group, ()))
        self.failure = None
        self._answers = []
        self.counters = Counters()
        self.watches = Watches()
        self.freshness = Age()
        self._applier = Applier(self, background)
        self._follower = self._applier.follower
        self.machine = self.state.machine
        self.numbering = Numbering(rng.getrandbits(64) or 1)
        self.own = OwnSession(self, rng, alone=False)
        self.requests = LockRequests(self)
        self._composer = Composer(self, self._applier, link, wall_clock, rng)
        self.outbox = self._composer.outbox
        self._lifecycle = Lifecycle(link, self, background, rng)
        self._housekeeping_due = now
        #: Why appends keep failing although logins and reads succeed, or "".
        self.write_error = ""
        self._is_appending = False
        self._has_append_failed = False
        #: The error that ended the previous connection, until a response disproves it. A login does not, because it
        #: succeeds even while the tables are locked.
        self._last_error = _NO_RESPONSE

    def watch_neighbours(self) -> None:
        """Close the sessions of processes that die on this machine. This reads files, so simulations omit it."""
        self._composer.neighbours = Neighbours(self.own.instance, self.requests.names)

    def is_first_on_host(self) -> bool:
        neighbours = self._composer.neighbours
        return neighbours is None or neighbours.is_oldest(self.machine)

    @cached_property
    def indexes(self) -> IndexedCopy:
        """The indexes that the page, the metrics and the log share."""
        return IndexedCopy(self.machine, self.group_time, lambda: self.state.election_ages(self.group_time()))

    def forgo_upgrades(self) -> None:
        """Leave the schema and the protocol version as they are."""
        self._composer.may_upgrade = False

    # -- queries, for any thread

    @property
    def has_created_group(self) -> bool:
        return self._follower.has_created_group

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
            return self._follower.problem or self._last_error or "this process is loading the group's state"
        if self._applier.doubtful:
            return "an earlier holder's lease may still be valid, and this process is timing it"
        return self._last_error

    @property
    def is_compacting(self) -> bool:
        return self._applier.upload is not None

    def may_decide(self) -> bool:
        return self.can_send

    def check_outage(self, lapsed_at: float, done: Callable[[bool], None]) -> None:
        was_available = self._applier.outpaced_at >= lapsed_at - self.options.lease
        lock_users = (session.id for session in self.machine.sessions.values() if session.requests)
        done(not was_available or any(self._applier.silence_of(one) >= self.options.jeopardy for one in lock_users))

    def age(self, now: float) -> float:
        return now - self.freshness.fresh_at

    def is_loading(self, now: float) -> bool:
        return self.freshness.is_blank

    def loading_error(self) -> Unavailable:
        return not_ready(f"Nothing was read, because the group's state has not been loaded: {self.problem}")

    def lacks_majority(self) -> bool:
        return not self.link.is_open

    def group_time(self) -> int:
        return max(self.machine.time, self._applier.clock.time_at(self.now))

    # -- for the session and the loop

    def restart_outbox(self) -> None:
        self.outbox.restart(self.own.opening() if self.can_send else [], self.numbering.unanswered())

    def send_renewal(self, session: int, number: int) -> None:
        self._composer.renew(session, number)

    def close_session(self) -> bool:
        if not self.own.leaving:
            self._composer.record_silence()
        return self.own.close() or self._composer.has_writes

    def close(self, timeout: float = 0.0) -> None:
        """Do nothing, because the loop closes the connection."""

    def _end_parts(self, error: CoordError) -> None:
        self._composer.abandon()
        self._answers += [(read.done, error) for read in self._composer.reads]
        self._answers += [(done, error) for done in self._applier.doubtful.take_all()]
        self._composer.reads = []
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
        self.now = now
        own = self.own
        self.counters.iterations += 1
        self.enqueue(proposals)
        self._composer.reads += reads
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
            self._composer.reads = [read for read in self._composer.reads if not read.abandoned]

    def _deadline(self) -> float:
        due = self.own.deadline()
        if self.unanswered or self.requests.needs_housekeeping:
            due = min(due, self._housekeeping_due)
        if self.can_send and self._lifecycle.phase is Phase.IDLE:
            return min(due, self._composer.deadline())
        return min(due, self._lifecycle.deadline(self.now))

    # -- sending

    def _send(self) -> None:
        if self.failure is not None:
            return
        if self._lifecycle.may_dial(self.now):
            # A process that knows the group must not create empty tables while a dump is being restored.
            self._lifecycle.dial(self.freshness.is_blank and self._composer.may_upgrade, self._dialed, self.now)
        elif self._lifecycle.may_send(self.now) and (request := self._next_request()) is not None:
            self.counters.frames_sent += 1
            self._is_appending = isinstance(request, links.Read) and bool(request.body)
            self._lifecycle.send(request, self.now)
            self._check_connection()

    def _next_request(self) -> links.Read | links.Fetch | None:
        if self._follower.is_synced:
            return self._composer.next_request()
        return self._follower.request(self._wall_clock(), self.link.has_recovered)

    def _dialed(self) -> None:
        refusal = self.link.refusal
        # A running process retries even a refused login, because a failover or a password rotation can cause one.
        if refusal is not None and (self.freshness.is_blank or isinstance(refusal, IdentityError)):
            self.end(refusal)
        self._check_connection()
        if not self.link.is_open:
            self._last_error = _NO_RESPONSE  # the next successful login disproves this error
            self._warn()  # a lost connection is an outage only if it cannot be replaced

    def _check_connection(self) -> None:
        if self._lifecycle.detect_loss(self.now):
            self._last_error = self.link.problem
            # A single failure may be a lost connection. Before the second one, a login and a read have succeeded.
            self.write_error = self.link.problem if self._is_appending and self._has_append_failed else ""
            self._has_append_failed = self._is_appending
            self._is_appending = False
            self._applier.disconnected()
            self._composer.disconnected()
            if self.link.is_schema_missing:  # a new process may create an empty group at any time
                self._applier.give_up_session("the schema coord is missing or incomplete")

    def _warn(self) -> None:
        if self.failure is None:
            self.own.outage.report(shown(self.identity.name), self.problem)

    # -- receiving

    def _receive(self) -> None:
        if (response := self._lifecycle.take(self.now)) is not None:
            self._on_response(response)
        self._check_connection()

    def _on_response(self, response: Page | links.Fetched) -> None:
        # A lock on the tables may block only writes, so a read does not disprove the error of an append.
        if self._is_appending or not self._has_append_failed or isinstance(response, links.Fetched):
            self._last_error = ""
        if self._is_appending:
            self.write_error = ""
            self._is_appending = False
            self._has_append_failed = False
        follower = self._follower
        pending = self._composer.pending
        if pending is not None and isinstance(response, Page) and pending.head == math.inf:
            pending.appended = response.appended
            pending.head = response.head
        was_synced = follower.is_synced
        self._applier.receive(response, pending)
        if follower.problem:
            self._lifecycle.delay_retry(self.now)
            self._warn()
        if not follower.is_synced:
            self._composer.abandon()
        elif not was_synced:
            self._resend()
        elif pending is not None and self.state.last.position >= pending.head:
            self._composer.pending = None
            self._lifecycle.end_backoff()
            self.freshness.confirm(pending.sent_at)
            self._answers += [(read.done, None) for read in pending.reads]
            if pending.appends and not pending.appended:
                self._resend()

    def _resend(self) -> None:
        """Send all unanswered commands again. The state machine ignores those that it has already applied."""
        self.restart_outbox()
        self.own.renew_now()
        # Commands and scripts run with the default options, which must not reset the application's limits.
        limits = limits_of(self.options)
        if self.freshness.is_blank and limits not in (self.machine.limits, limits_of(Options())):
            self.outbox.add(encode_entry(commands.set_limits(limits, self.machine.limits_index)))
