"""Applies the log's rows to this process: to its copy, session, proposals, lock requests and watches."""

import math
from typing import Protocol

from coord._backends.postgres.denials import DoubtfulDenials
from coord._backends.postgres.follower import Follower
from coord._backends.postgres.hash_check import HashCheck
from coord._backends.postgres.link import Fetched, Page, Row
from coord._backends.postgres.pending import Pending
from coord._backends.postgres.row_clock import RowClock
from coord._backends.postgres.silence import SilenceTimer
from coord._backends.postgres.snapshots import Upload
from coord._backends.postgres.state import TERM, LogState
from coord._client.context import Context
from coord._client.lock_requests import LockRequests
from coord._client.session import OwnSession
from coord._client.watches import Watches
from coord._consensus.machine import commands, replies
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.names import ELECTION
from coord._consensus.wire.frame import Identity
from coord._consensus.wire.owner_names import shown
from coord._logs.logs import Log
from coord._member.snapshots import Background
from coord.errors import OutcomeUnknown

_log = Log("coord.session")

#: Seconds that a caller allows for repeating an attempt after a doubtful denial.
_REATTEMPT_SECONDS = 3.0


class Process(Context, Protocol):
    """The parts of the engine that rows affect."""

    identity: Identity
    own: OwnSession
    requests: LockRequests
    watches: Watches


class Applier:
    def __init__(self, process: Process, background: Background) -> None:
        self._process = process
        self._background = background
        self.follower = Follower(process.options, background, self._apply, self._install)
        self.silence = SilenceTimer()
        self.doubtful = DoubtfulDenials()
        self.hashes = HashCheck(self.state.machine, process.identity.name)
        self.clock = RowClock(0, process.now)
        #: The snapshot that this process is storing.
        self.upload: Upload | None = None
        self._owes_snapshot = False
        #: The channels of the processes that this process's rows have affected.
        self.to_notify: set[int] = set()
        #: When the last response from a usable log arrived.
        self.answered_at = process.now
        #: When this process last read another session's renewal from a time at which its own lease was in jeopardy.
        #: Such a row shows that the database was available, and that only this process failed to reach it.
        self.outpaced_at = -math.inf
        #: The request whose response is being applied.
        self._pending: Pending | None = None

    @property
    def state(self) -> LogState:
        return self.follower.state

    @property
    def was_stalled(self) -> bool:
        """Whether this process or the server has been unresponsive, which may have affected other processes too."""
        return self._process.now - self.answered_at > 3 * self._process.options.keepalive

    def silence_of(self, session: int) -> float:
        """Return the seconds between a session's last renewal and the latest applied row, or 0 if it has ended."""
        renewal = self.state.renewals.get(session)
        return 0.0 if renewal is None else (self.state.machine.time - renewal.time) / NANOSECONDS

    def receive(self, response: Page | Fetched, pending: Pending | None) -> None:
        """Apply a response. Raises CoordError if this process cannot continue."""
        process = self._process
        was_synced = self.follower.is_synced
        self._pending = pending
        self.follower.receive(response)
        if self.follower.has_diverged:
            self.give_up_session("PostgreSQL has lost rows that this process had seen")
        self._publish(notify=False)
        if not self.follower.is_synced:
            self.upload = None
            return
        if not was_synced or self.was_stalled:
            self.silence.restart(self.state, process.now)
        self.answered_at = process.now
        if self.upload is not None and self.upload.is_done:
            self.upload = None
        if self.doubtful:
            for done in self.doubtful.take_resolved(self.state):
                process.defer(done, OutcomeUnknown("the denial is outdated"))  # the request is sent again
        self.hashes.compare()

    def disconnected(self) -> None:
        self.follower.disconnected()
        self.upload = None

    def give_up_session(self, cause: str) -> None:
        """End the lease and its holds permanently, because the log may no longer protect them."""
        own = self._process.own
        if not own.leaving and (own.is_open or self.state.machine.has_session(own.lease.session)):
            if own.lease.is_valid(self._process.now):  # the holds report only an expiry, which would mislead
                _log.warning(
                    "%s: gave up its session, with any locks and ephemeral keys, because %s. It opens a new session "
                    "when the group is available.",
                    shown(self._process.identity.name),
                    cause,
                )
            own.lease.is_abandoned = True
            own.lease.ended = "expired"

    @property
    def is_in_doubt(self) -> bool:
        """Whether a recovery is waiting for this process to resume or end its session."""
        own = self._process.own
        return not own.leaving and own.lease.session in self.state.recovery.in_doubt

    def resolve_doubt(self) -> list[bytes]:
        """Return the command that ends a session that is in doubt, or nothing if the next row may resume it."""
        own = self._process.own
        lease = own.lease
        # No row, lost or not, can have expired a session whose lease is still valid.
        if lease.is_valid(self._process.now) and self._process.now < own.beat_by:
            return []
        self.give_up_session("it missed a renewal or a session.beat() while PostgreSQL recovered")
        return [commands.expire_session(lease.session, TERM)]

    def _on_recovery(self) -> None:
        process = self._process
        self.silence.restart(self.state, process.now)
        process.own.renew_now()
        if process.requests.has_late_grant():  # lost rows may have passed that lock on
            self.give_up_session("a lock's ttl may have ended while PostgreSQL recovered")

    def _apply(self, row: Row) -> None:
        process = self._process
        state = self.state
        pending = self._pending
        is_own = pending is not None and row.id.position == pending.appended
        if is_own:
            self._publish(notify=False)
        protocol = state.machine.protocol
        renewed, outcomes = state.apply(row)
        if is_own and state.machine.protocol > protocol:
            _log.warning(
                "The group now uses protocol version %d, because no process of an older release is running. Releases "
                "that support only version %d can no longer use it, so upgrade any that start later, as from cron.",
                state.machine.protocol,
                protocol,
            )
        if state.recovery.position == row.id.position:
            self._on_recovery()
        if renewed:
            self.silence.renewed(state, renewed, process.now)
            if process.options.jeopardy <= self.silence_of(process.numbering.session) < process.options.lease:
                self.outpaced_at = process.now
        for session, sequence, reply in outcomes:
            if session == process.numbering.session:
                self._settle(sequence, reply)
        if state.is_checkpoint:
            self.hashes.record()
        # Large rows reach the next checkpoint before an upload ends. If that replaced the upload, none would ever end.
        if is_own and self.upload is None and (state.is_checkpoint or self._owes_snapshot):
            self.upload = Upload(state, self._background)
            self._owes_snapshot = False
        if is_own and pending is not None:
            self._publish(notify=True)
            self.clock = RowClock(state.machine.time, process.now, (row.id.wall, pending.sent_at))
            if pending.renewal is not None and pending.renewal[0] == renewed:
                process.own.answered(*pending.renewal, True)

    def _install(self, state: LogState) -> None:
        process = self._process
        machine = self.state.machine
        before = machine.store.revision
        state.machine.store.compared = not len(process.watches)
        machine.become(state.machine)  # other threads keep their reference to the machine
        state.machine = machine
        self.follower.state = state
        self.doubtful.first_token_base = self.doubtful.first_token_base or machine.token_base
        if self.is_in_doubt:  # nothing shows that this state includes the rows that this process had seen
            self.give_up_session("PostgreSQL may have lost rows that this process had seen")
        self.clock = RowClock(machine.time, process.now)
        self._owes_snapshot = state.has_missed_snapshot
        process.identity = process.identity._replace(group_number=state.group_number)
        process.watches.jumped(before, machine.applied_index)
        for proposal in process.numbering.unanswered():
            if (reply := machine.remembered_reply(process.numbering.session, proposal.sequence)) is not None:
                self._settle(proposal.sequence, reply)
        process.own.jumped()
        self._publish(notify=False)
        process.requests.jumped()

    def _settle(self, sequence: int, reply: replies.Reply) -> None:
        process = self._process
        if sequence == 0:
            process.own.opened(reply)
        elif reply[0] != replies.SESSION_ENDED and (proposal := process.numbering.end(sequence)) is not None:
            process.counters.write_answered()
            if self.doubtful.hold(self.state, proposal, reply):
                process.requests.doubtful_until = (
                    process.now + self.state.longest_lease / NANOSECONDS + _REATTEMPT_SECONDS
                )
            else:
                process.defer(proposal.done, reply)

    def _publish(self, notify: bool) -> None:
        """Report the latest rows' effects to this process. A row's writer also notifies the others that it affects."""
        process = self._process
        machine = self.state.machine
        changes = machine.take_changes() if machine.pending_changes else ()
        events = self.state.take_lock_events()
        if notify:
            if changes or any(event.name.startswith(ELECTION) for event in events):
                self.to_notify.add(process.identity.fingerprint)
            self.to_notify.update(event.session for event in events if event.session != process.numbering.session)
        if changes:
            process.watches.publish(changes)
        process.own.applied()
        process.requests.publish(events)
