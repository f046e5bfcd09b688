"""Decides when a process whose copy is in step with the log sends a request, and composes the request and its row.

After a missed `session.beat()`, this process's rows no longer renew its session. Otherwise, a hung process's other
threads would keep its locks alive by writing.
"""

import math
import random
from collections.abc import Callable

from coord._backends.postgres import link as links
from coord._backends.postgres.applier import Applier, Process
from coord._backends.postgres.body import Body
from coord._backends.postgres.link import Link
from coord._backends.postgres.neighbours import Neighbours
from coord._backends.postgres.pending import Pending
from coord._backends.postgres.rejections import Rejections
from coord._client.proposals import Outbox
from coord._client.reads import Read
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.raft.batch import ENTRY_OVERHEAD_BYTES
from coord._consensus.wire.version import NEWEST

#: Without notifications, the polling interval grows from the first value to the second after each command.
_POLL_SECONDS = 0.002, 0.55
#: Each live session adds this many seconds to the random delay of a tick, so that few processes append the same tick.
_TICK_SPREAD = 0.01
_TICK_SPREAD_MAX = 0.5
#: An idle session appends only every third renewal, because every process receives every row.
#: A session is idle if it has no holds or application keys, and it renews as soon as it is granted a lock. With the
#: default options, an idle session survives a pause of 6.7 s instead of 8.7 s.
#: The threshold lies between two renewals, so that jitter does not matter.
_IDLE_KEEPALIVES = 2.5


class Composer:
    def __init__(
        self, process: Process, applier: Applier, link: Link, wall_clock: Callable[[], float], rng: random.Random
    ) -> None:
        self._process = process
        self._applier = applier
        self._link = link
        self._wall_clock = wall_clock
        self._rng = rng
        self._rejections = Rejections(process, applier)
        self.neighbours: Neighbours | None = None
        self.may_upgrade = True
        # Work for the next request.
        self.outbox = Outbox(lambda: 0, math.inf, process.options.max_batch_bytes)
        self.reads: list[Read] = []
        #: The latest renewal that no row has carried, and whether it is newer than the last request.
        self._renewal: tuple[int, int] | None = None
        self._is_renewal_new = False
        self._silent: list[tuple[int, int, int]] = []
        self.pending: Pending | None = None
        #: The session on whose channel the connection listens.
        self._listening = 0
        #: When the last command was sent.
        self._active_at = process.now
        #: The random fraction of the next tick's delay.
        self._tick_delay = 0.0

    @property
    def has_writes(self) -> bool:
        """Whether a stop would lose a row, a notification or a snapshot."""
        is_writing = self.pending is not None and self.pending.writes
        return is_writing or bool(self._applier.to_notify or self._applier.upload)

    def renew(self, session: int, number: int) -> None:
        self._renewal = session, number
        self._is_renewal_new = True

    def record_silence(self) -> None:
        """Record the unfinished counts in the next row, so that another process can continue them."""
        self._silent += self._applier.silence.unfinished(self._applier.state, self._process.now)

    def abandon(self) -> None:
        """Forget the request in flight. Its reads wait for the next request."""
        if self.pending is not None:
            self.reads = self.pending.reads + self.reads
            self.pending = None
        self._silent = []
        self._rejections.abandon()

    def disconnected(self) -> None:
        self.abandon()
        self._listening = 0

    def deadline(self) -> float:
        """Return when a request is due even without new work."""
        due = min(self._applier.silence.due, self._tick_at(), self._poll_at())
        return due if self.neighbours is None else min(due, self.neighbours.due)

    def _tick_at(self) -> float:
        """Return when to append a row so that a timer of the state machine runs."""
        machine = self._applier.state.machine
        if (due := machine.next_due()) is None:
            return math.inf
        spread = min(_TICK_SPREAD_MAX, _TICK_SPREAD * len(machine.sessions))
        return self._applier.clock.reaches(due) + self._tick_delay * spread

    def _poll_at(self) -> float:
        answered_at = self._applier.answered_at
        if self._link.listens:
            return answered_at + 1.5 * self._process.options.keepalive  # the renewals normally come first
        shortest, longest = _POLL_SECONDS
        return answered_at + min(longest, shortest + (answered_at - self._active_at) / 4)

    def next_request(self) -> links.Read | None:
        """Return the request that must be sent now, if any."""
        applier = self._applier
        if self.pending is not None:
            return links.Read(applier.state.last)  # the last page ended before the head
        link = self._link
        now = self._process.now
        session = self._process.numbering.session
        if now >= applier.silence.due and not applier.was_stalled:
            self._silent += applier.silence.expired(applier.state, now)
        checks_writes = self._rejections.answer()
        commands = [] if checks_writes else self._take_commands()
        if self.neighbours is not None and not checks_writes:
            # These come first, so that an attempt in the same row finds the lock free.
            commands = self.neighbours.closings(applier.state.machine, now) + commands
        appends = bool(commands or self._must_renew() or self._silent or applier.is_in_doubt) or now >= self._tick_at()
        listen = (self._process.identity.fingerprint, session) if link.listens and self._listening != session else ()
        save = applier.upload.steps.popleft() if applier.upload and applier.upload.steps else None
        writes = bool(appends or save or applier.to_notify)
        # A skipped renewal still reads the log, or this process would start to time a dead session later.
        reads = self.reads or checks_writes or self._is_renewal_new or link.notified or now >= self._poll_at()
        if not (writes or listen or reads):
            return None
        body = self._row(commands) if appends else b""
        # Offering the renewals too would add to the traffic of an idle group.
        request = links.Read(applier.state.last, listen, applier.to_notify, body, save=save, may_offer=bool(commands))
        self.pending = Pending(now, self.reads, self._renewal if appends else None, appends, writes)
        self._listening = session
        applier.to_notify = set()
        self.reads = []
        self._is_renewal_new = False
        if appends:
            self._renewal = None
        return request

    def _must_renew(self) -> bool:
        """Return whether the renewal needs a row of its own. Otherwise, it waits for any other row."""
        if self._renewal is None:
            return False
        process = self._process
        own = process.own
        keepalives = (process.now - own.lease.confirmed_at) / process.options.keepalive
        if self._is_renewal_new and (keepalives >= _IDLE_KEEPALIVES or not own.is_valid):
            return True
        machine = self._applier.state.machine
        if (session := machine.sessions.get(own.lease.session)) is None:
            return False
        holds_lock = any(machine.locks.hold(session.id, request) for request in session.requests)
        return holds_lock or (own.has_keys and bool(session.keys))

    def _renewed_session(self) -> int:
        """Return the session that a row renews, or 0 if it was given up or the application has missed a beat."""
        own = self._process.own
        # A session's TTL starts with the row that opens it.
        must_end = own.is_open and (self._process.now >= own.beat_by or own.lease.ended == "expired")
        return 0 if must_end else self._process.numbering.session

    def _take_commands(self) -> list[bytes]:
        now = self._process.now
        if (batch := self.outbox.remote(now)) is None:
            return []
        stream, number, entries = batch
        self.outbox.taken(stream, number + len(entries), now)  # `restart_outbox` resends them after any failure
        self._active_at = now
        return [entry[ENTRY_OVERHEAD_BYTES:] for entry in entries]

    def _row(self, commands: list[bytes]) -> bytes:
        process = self._process
        ttl = process.options.session_ttl
        recovery = 0
        if self._applier.is_in_doubt:
            recovery = self._applier.state.recovery.position
            commands = self._applier.resolve_doubt() + commands
        body = Body(
            protocol=self._applier.state.common_protocol() if self.may_upgrade else process.protocol_version,
            supports=NEWEST,
            session=self._renewed_session(),
            ttl=int(ttl * NANOSECONDS),
            clock=int(self._wall_clock() * NANOSECONDS),
            expected=self._applier.clock.expected(process.now, ttl),
            silent=self._silent,
            commands=self._applier.hashes.take_reports() + commands,
            recovery=recovery,
        )
        self._silent = []
        self._tick_delay = self._rng.uniform(0.1, 1)
        return body.encode()
