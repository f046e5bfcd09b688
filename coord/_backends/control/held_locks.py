"""Holds locks in a node on behalf of `coord lock run` and `coord run-if-leader`.

The node promises each command a lease, during which no other client is granted the lock, even if the command dies. If
the connection is lost, the command's program may still be running, so the node releases the lock only after the lease
expires. Before a node shuts down, it asks all commands to terminate their programs. If it crashes, the next process
that runs the member reads the leases from a file (`coord._member.lease_file`).
"""

import contextlib
import socket
from collections.abc import Callable
from typing import Any

from coord._backends.control.errors import FAILED, NO_QUORUM, TIMEOUT, CommandError
from coord._backends.control.lock_listing import describe, has_quorum
from coord._backends.control.protocol import (
    ENDING,
    HELD,
    ITEM,
    LEASE,
    LOST,
    RELEASE,
    REPEATED_ELECTION,
    TRANSFERRED,
    WAITING,
    BadControlFrame,
    receive_frame,
    send_frame,
)
from coord._client.lease import REVOKED
from coord._client.lock_request import LockRequest
from coord._client.loop import Loop
from coord._concurrency.threads import wait_for
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.names import ELECTION, ELECTION_NAME_BYTES_MAX, NameKind, election_lock, parse_lock
from coord._consensus.wire.owner_names import shown
from coord._features.calls.caller import Caller
from coord._features.calls.steps import WaitStep
from coord._features.elections.leadership import encode
from coord._features.elections.transfers.responder import CANNOT_CAMPAIGN, IS_STOPPING, Incumbent, answer_transfers
from coord._features.locks.hold import Hold, release_to
from coord._features.locks.hold_state import request_of, state_of
from coord._features.locks.lock import Acquisition, Lock
from coord._features.locks.skipping import SkippingAcquisition
from coord._features.locks.timeouts import gate_notice
from coord._features.usage.arguments import check_name
from coord._member.lease_file import LeaseFile
from coord._platform.clock import clock
from coord._platform.descriptors import owned_socket_pair
from coord._platform.sigpipe import NO_SIGNAL
from coord._platform.sockets import peer_pid
from coord._platform.statements import InterruptSafeCondition
from coord._records.command_holder import LOCK_RUN, ONCE_RUN, command_value
from coord.errors import ConfigurationError, CoordError, LockLost, NotHeld, OutcomeUnknown, Unavailable
from coord.options import Options
from coord.transports.poller import wait_readable

#: Maximum number of concurrent holds. It is below the connection limit, so that other commands are still served.
HOLDS_MAX = 48
#: Seconds between checks of the current holder while a command waits.
_POLL_SECONDS = 1.0
#: Seconds that `--timeout 0` waits for the group's response; less than the command waits for this member.
_TRY_SECONDS = 4.0
#: Seconds to find out why a lock was not granted; less than the command waits after its timeout.
_EXPLAIN_SECONDS = 3.5
#: Seconds to wait for the rest of a partial frame.
_FRAME_SECONDS = 1.0
#: The command is notified only when its lease has been extended by more than this many seconds.
_GAIN_SECONDS = 0.001
_STOPPING = "the member is being stopped"


class CommandHolds:
    """The locks and leaderships that a node holds on behalf of commands. Each connection's thread serves one lock."""

    def __init__(self, caller: Caller, directory: str | None, pid: int | None = None) -> None:
        """Create an empty registry. If `directory` is set, the leases granted to commands are persisted there.

        pid: the process id of the only command, if that runs its own node.
        """
        self._caller = caller
        self._command_pid = pid
        self._ending = False
        self._changed = InterruptSafeCondition()
        self._all: set[_CommandHold] = set()
        self._promises = LeaseFile(directory) if directory is not None else None

    def serve(self, connection: socket.socket, timeout: float | None, wait: bool, **arguments: Any) -> None:
        """Serve a command's lock request, from acquisition to release.

        Raises ConnectionClosed, BadControlFrame or OSError if the connection fails. The hold ends in any case.
        """
        if timeout == 0:
            # As `Lock.acquire`: try once, without waiting in the queue.
            timeout, wait = _TRY_SECONDS, False
        lock = _CommandLock(self._caller, self._command_pid or peer_pid(connection), **arguments)
        held = _CommandHold(self, self._caller, connection, lock)
        try:
            with self._changed:
                if self._ending:
                    raise CommandError(_STOPPING)
                if len(self._all) >= HOLDS_MAX:
                    raise CommandError(
                        f"{HOLDS_MAX} commands are already holding or waiting for locks on this member; try again later"
                    )
                self._all.add(held)
            held.serve(wait, timeout)
        finally:
            with self._changed:
                self._all.discard(held)
                self._changed.notify_all()
            held.close()

    def find(self, sequencer: str) -> Hold:
        """Return the lock hold that `sequencer` identifies. Raises LockLost if the lock is no longer held."""
        with self._changed:
            for held in self._all:
                if held.sequencer == sequencer:
                    return held.hold
        raise LockLost("The command no longer holds its lock. Nothing was changed.")

    def begin_shutdown(self) -> None:
        """Reject new lock requests, and ask all commands to terminate their programs. Idempotent."""
        with self._changed:
            self._ending = True
            for held in self._all:
                held.wake()

    def wait_for_programs(self, timeout: float) -> bool:
        """Block until all supervised programs have exited or their leases have expired (at most `Options.lease`).

        Call this after `begin_shutdown`, while the node is running. Returns False if `timeout` was too short. The
        most recent leases stay in the file. Idempotent.
        """
        with self._changed:
            wait_for(self._changed, lambda: not self._all, max(0.0, min(timeout, self._caller.options.lease)))
            if self._promises is not None:
                self._promises.close()
            # A remaining hold may just be stuck in its release, so check whether its lease has expired.
            return all(held.promised <= clock() for held in self._all)

    @property
    def count(self) -> int:
        return len(self._all)

    @property
    def ending(self) -> bool:
        return self._ending

    def promised(self) -> None:
        """Persist the lease expiry times. Call this whenever a command's lease changes."""
        if self._promises is not None:
            with self._changed:
                self._promises.write(
                    max((held.promised for held in self._all), default=0.0),
                    max((held.promised for held in self._all if held.undelayed), default=0.0),
                )


class _CommandLock(Lock):
    """A lock whose holds another process uses. It may also be the lock of an election."""

    def __init__(self, caller: Caller, pid: int | None, kind: str, name: str, value: Any, **options: Any) -> None:
        self.repeats = kind == REPEATED_ELECTION
        if self.repeats:
            kind = "election"
        if kind not in ("lock", "election"):
            raise ConfigurationError(f"kind must be 'lock' or 'election', got {kind!r}")
        if kind == "lock" and value is not None:
            raise ConfigurationError("value can be set only for an election")
        super().__init__(caller, name if kind == "lock" else kind, **options)
        self.label, self._published = f"{kind} {name!r}", b""
        self._command_pid = pid
        if kind == "election":
            self.name = election_lock(check_name(name, kind, ELECTION_NAME_BYTES_MAX))
            self._published = encode(value)

    def _new_hold(self, loop: Loop, notify: Callable[[Any], None], wait: bool) -> Hold:
        request = request_of(hold := super()._new_hold(loop, notify, wait))
        request.value, request.is_delegated = self._published, True
        if not self.name.startswith(ELECTION):
            request.value = command_value(ONCE_RUN if self.is_for_job(wait) else LOCK_RUN, self._command_pid)
        return hold

    def is_for_job(self, wait: bool) -> bool:
        """Return whether a request comes from `coord once run`, which never waits.

        `coord lock run` may take a job's lock too, to keep the job from running.
        """
        return not wait and parse_lock(self.name).kind is NameKind.JOB


class _Withdrawn(Exception):
    """The command has cancelled its request."""


class _CommandHold:
    """A lock or leadership held for one command. Its methods run on the connection's thread, unless noted."""

    #: Set once the lock is granted.
    hold: Hold

    def __init__(self, holds: CommandHolds, caller: Caller, connection: socket.socket, lock: _CommandLock) -> None:
        #: Expiry of the lease promised to the command, on `clock`; 0 if there is no lease.
        self.promised = 0.0
        #: The sequencer that was sent to the command; None until the lock is granted.
        self.sequencer: str | None = None
        self._holds = holds
        self._caller = caller
        self._loop: Loop = caller.running_loop()
        self._loop.check()
        self._connection = connection
        self._lock = lock
        #: The session and the id of the request, after it has waited.
        self._queued = (0, 0)
        #: Whether the lock-delay is too short to cover the rest of the lease if the lock is lost.
        self.undelayed = False
        #: The owner that an operator has chosen as the next leader.
        self._successor: str | None = None
        self._stop_answering: Callable[[], None] = lambda: None
        #: With `done`, this makes the object a waiter for `Acquisition`.
        self.answer: Any = None
        self._wake_read, self._wake_write = owned_socket_pair()
        self._wake_read.setblocking(False)
        self._wake_write.setblocking(False)

    def done(self, answer: Any) -> None:
        self.answer = answer
        self.wake()

    def wake(self) -> None:
        """Wake the connection's thread. Safe to call from any thread."""
        # If the socket is full, a wake-up is already pending. If it is closed, the hold has ended.
        with contextlib.suppress(OSError):
            self._wake_write.send(b"x", NO_SIGNAL)

    def close(self) -> None:
        self._wake_read.close()
        self._wake_write.close()

    def serve(self, wait: bool, timeout: float | None) -> None:
        try:
            self.hold = self._acquire(wait, timeout)
        except _Withdrawn:
            return
        try:
            self.undelayed = request_of(self.hold).delay < self._caller.options.session_ttl * NANOSECONDS
            request_of(self.hold).on_overdue = None  # the command follows the lease, and stops its program in time
            self.hold.on_lost(self.done)
            if self._lock.name.startswith(ELECTION):
                self._loop.post(self._answer_transfers)
            self._maintain()
        finally:
            self._loop.post(self._end_answering)
            if not state_of(self.hold).has_ended or state_of(self.hold).reason == REVOKED:
                # The program may still be running, and a clean stop of this node would release the lock.
                self._wait_for_lease_expiry()
                state_of(self.hold).withdraw_or_release()

    # -- before it is granted

    def _acquire(self, wait: bool, timeout: float | None) -> Hold:
        """Run the library's steps for acquiring a lock, while also listening to the command."""
        lock = self._lock
        skips = lock.is_for_job(wait)
        if skips:
            acquisition: Acquisition = SkippingAcquisition(f"{lock.label} was not granted", lock, wait, -1, None)
        else:
            acquisition = Acquisition(lock, wait, -1, None)
        acquisition.seconds, acquisition.fails_fast = float("inf") if timeout is None else timeout, False
        steps, result = acquisition.steps(lambda loop: self), None
        try:
            with contextlib.suppress(StopIteration):
                while True:
                    step = steps.send(result)
                    result = self._wait_for_outcome(acquisition, step.seconds) if isinstance(step, WaitStep) else step()
        except BaseException as error:
            acquisition.cancel()
            if type(error) is not Unavailable:
                raise
            # `coord once run` takes the code TIMEOUT to mean that another worker is running the job.
            raise self._not_granted(error if skips else None) from None
        if acquisition.hold is None:
            raise self._not_granted(None)
        return acquisition.hold

    def _wait_for_outcome(self, acquisition: Acquisition, seconds: float) -> bool:
        """Report each new holder to the command until the request has an outcome. Return False on timeout."""
        assert acquisition.hold is not None
        request, deadline, reported = request_of(acquisition.hold), clock() + seconds, ""
        while not request.notified and clock() < deadline:
            if self._holds.ending:
                raise CommandError(_STOPPING)
            if (holder := self._holder(request)) and holder != reported:
                self._send(WAITING, reported := holder)
            if self._wait_for_release_request(min(_POLL_SECONDS, max(0.0, deadline - clock()))):
                raise _Withdrawn
        self._queued = (request.session, request.id)
        return request.notified

    def _holder(self, request: LockRequest) -> str:
        """Return the current holder, or "" if the lock is free or held by this request.

        This request can appear as the holder before it is notified, because grants are delivered at the end of a loop
        iteration.
        """
        try:
            holders = self._caller.view.lock(request.name, _POLL_SECONDS).holders
        except Unavailable:
            return ""  # the request outlasts an outage
        own = any((holder.session, holder.request) == (request.session, request.id) for holder in holders)
        return repr(shown(holders[0].owner)) if holders and not own else ""

    def _not_granted(self, no_answer: BaseException | None) -> CommandError:
        """Return an error that explains why the lock was not granted in time.

        no_answer: the error of a request that must not be reported as busy, because the group has not answered it.
        """
        what, name = self._lock.label, self._lock.name
        if not has_quorum(self._caller):
            return CommandError(f"{what} was not granted in time: the group has no quorum", NO_QUORUM)
        if notice := gate_notice(self._caller):
            return CommandError(f"{what} was not granted in time. {notice}", NO_QUORUM)
        if no_answer is not None:
            return CommandError(f"{what} was not granted in time: {no_answer}", NO_QUORUM)
        facts = self._caller.view.lock(name, _EXPLAIN_SECONDS)
        # The withdrawal of this request may still be in flight.
        others = [one for one in facts.queue if (one.session, one.request) != self._queued]
        if (info := describe(name, facts._replace(queue=others))) is None:
            return CommandError(f"{what} was not granted in time, although it is now free", TIMEOUT)
        holders = ", ".join(
            f"{holder['owner']!r} (token {holder['token']}, for {holder['held_s']:.1f} s)" for holder in info["holders"]
        )
        waiting = f", with {info['waiting']} waiting" if info["waiting"] else ""
        if holders:
            return CommandError(f"{what} was not granted in time: held by {holders}{waiting}", TIMEOUT)
        if pins := self._caller.view.pins(name):
            why = f"blocked until transaction {pins[0][0]} is finished"
        elif info["delayed_s"]:
            why = f"its holder was lost, and the lock-delay ends in {info['delayed_s']:.1f} s"
        else:
            why = "other requests are ahead in the queue"
        return CommandError(f"{what} was not granted in time: {why}{waiting}", TIMEOUT)

    # -- while it is held

    def _maintain(self) -> None:
        """Keep the command's lease up to date until the lock is released or lost."""
        hold, ending = self.hold, False
        options = self._loop.engine.options
        try:
            self.sequencer = hold.sequencer
            self._send(HELD, hold.token, self.sequencer)
        except CoordError as error:
            raise CommandError(str(error), FAILED) from error
        while not hold.lost.is_set():
            if not self._holds.ending:
                self._send_lease(options)
                if self._successor is not None and not ending:
                    ending = True
                    self._send(ENDING, TRANSFERRED)
            elif not ending:
                ending = True
                self._send(ENDING, _STOPPING)
            elif clock() >= self.promised:
                return
            if self._wait_for_release_request(options.keepalive / 2):
                self._release()
                return
        self._send(LOST, state_of(hold).reason)

    def _send_lease(self, options: Options) -> None:
        """Send the new expiry time to the command if the lease has been renewed."""
        # In this order, a pause between the two lines makes the promised lease shorter, and never longer.
        now = clock()
        ends_at = now + self.hold.remaining()
        if ends_at > max(now, self.promised + _GAIN_SECONDS):
            self.promised = ends_at
            self._holds.promised()
            self._send(LEASE, ends_at - (options.lease - options.jeopardy), ends_at)

    def _release(self) -> None:
        self.promised = 0.0
        try:
            if self._successor is None:
                self.hold.release()
            else:
                release_to(self.hold, self._successor)
        except NotHeld:
            return  # the lock was just lost, but the command no longer needs it
        except OutcomeUnknown as error:
            raise CommandError(str(error), TIMEOUT) from error
        finally:
            self._holds.promised()

    def _wait_for_lease_expiry(self) -> None:
        """Wait for the lease that was promised to the command to expire. Its program has been killed by then."""
        while (left := self.promised - clock()) > 0:
            if self.hold.lost.is_set() and state_of(self.hold).reason != REVOKED:
                return  # the loss may be only local, so keep the lease on record for the member's next process
            if wait_readable([self._wake_read.fileno()], left):
                self._drain()
        self.promised = 0.0
        self._holds.promised()

    # -- transfers, on the loop's thread

    def _answer_transfers(self) -> None:
        incumbent = Incumbent(request_of(self.hold), self._why_not_transferable, self._step_down)
        self._stop_answering = answer_transfers(self._caller, self._loop, incumbent)

    def _end_answering(self) -> None:
        self._stop_answering()

    def _why_not_transferable(self) -> str:
        if self._successor is not None or self._holds.ending:
            return IS_STOPPING
        return "" if self._lock.repeats else CANNOT_CAMPAIGN

    def _step_down(self, successor: str) -> None:
        self._successor = successor
        self.wake()

    # -- helpers

    def _send(self, *item: object) -> None:
        send_frame(self._connection, [ITEM, list(item)])

    def _wait_for_release_request(self, seconds: float) -> bool:
        """Wait for an event, and return whether the command requested a release.

        Raises ConnectionClosed if the command disconnected.
        """
        ready = wait_readable([self._connection.fileno(), self._wake_read.fileno()], seconds)
        if self._wake_read.fileno() in ready:
            self._drain()
        if self._connection.fileno() not in ready:
            return False
        if receive_frame(self._connection, clock() + _FRAME_SECONDS) != [RELEASE]:
            raise BadControlFrame("only a release frame is allowed while a lock is requested or held")
        return True

    def _drain(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while self._wake_read.recv(64):
                pass
