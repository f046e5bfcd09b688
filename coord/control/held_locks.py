"""A node's side of `coord lock run` and `coord run-if-leader`: the locks that it holds for these commands.

The node promises each command a lease: while that lasts, nobody else is granted the lock, whatever becomes of the
command. If the connection breaks, the command's program may still run, so the node releases the lock only when the
lease has ended. A node that is stopped first has all commands end their programs. If it crashes, the next process that
runs the member finds the leases in a file (`coord.member.promised_leases`).

What must not live here: frames (`coord.control.protocol`), connections (`coord.control.server`), the programs
(`coord.cli.supervisor`).
"""

from __future__ import annotations

import contextlib
import socket
import threading
from functools import partial
from typing import Any

from coord.api.caller import Caller
from coord.api.checks import check_name
from coord.api.hold import Hold, end_of, give_up, reason_of, request_of
from coord.api.leadership import encode
from coord.api.lock import ELECTION, Lock, check_delay, gate_notice, lock_delay
from coord.control.errors import FAILED, NO_QUORUM, TIMEOUT, CommandError
from coord.control.protocol import (
    ENDING,
    HELD,
    ITEM,
    LEASE,
    LOST,
    RELEASE,
    WAITING,
    BadControlFrame,
    receive_frame,
    send_frame,
)
from coord.control.who_holds import describe, has_quorum
from coord.engine.lock_requests import GRANTED, REFUSED
from coord.engine.loop import Loop
from coord.errors import ConfigurationError, CoordError, LockLost, NotHeld, OutcomeUnknown
from coord.machine import commands
from coord.machine.cluster_clock import NANOSECONDS
from coord.member.promised_leases import Promises
from coord.options import Options
from coord.system.clock import clock
from coord.system.descriptors import owned_socket_pair
from coord.transports.poller import wait_readable
from coord.wire.owner_names import shown

#: Holds at a time; fewer than the connections allowed, so that other commands are still served.
HOLDS_MAX = 48
#: Seconds between two looks at the holder while a command waits.
_LOOK_SECONDS = 1.0
#: Seconds that `--timeout 0` waits for the group's response; less than the command waits for this member.
_TRY_SECONDS = 4.0
#: Seconds within which the rest of a frame has to arrive.
_FRAME_SECONDS = 1.0
#: Seconds by which a lease has to grow before the command is told.
_GAIN_SECONDS = 0.001
_STOPPING = "the node is being stopped"


class Holds:
    """All holds of a node for commands. Each is served by the thread of its connection."""

    def __init__(self, caller: Caller, directory: str | None) -> None:
        """directory: where to note the promised leases for the process that comes after this one; None: nowhere."""
        self._caller = caller
        self._ending = False
        self._changed = threading.Condition()
        self._all: set[_Held] = set()
        self._promises = Promises(directory) if directory is not None else None

    def serve(self, connection: socket.socket, timeout: float | None, **arguments: Any) -> None:
        """Serve one hold, from the request to the release. Gone, BadControlFrame and OSError: the connection failed;
        the hold has ended all the same."""
        if timeout == 0:
            # As `Lock.acquire`: try once, without waiting in the queue.
            timeout, arguments["wait"] = _TRY_SECONDS, False
        held = _Held(self, self._caller, connection, **arguments)
        try:
            with self._changed:
                if self._ending:
                    raise CommandError(_STOPPING)
                if len(self._all) >= HOLDS_MAX:
                    raise CommandError(f"{HOLDS_MAX} commands hold or wait for something already; try again later")
                self._all.add(held)
            held.serve(timeout)
        finally:
            with self._changed:
                self._all.discard(held)
                self._changed.notify_all()
            held.close()

    def find(self, sequencer: str) -> Hold:
        """Return the hold that a command was granted with `sequencer`. LockLost if it has ended."""
        with self._changed:
            for held in self._all:
                if held.sequencer == sequencer:
                    return held.hold
        raise LockLost("The command no longer holds its lock. Nothing was changed.")

    def wind_up(self) -> None:
        """Accept no more holds, and tell all commands to end their programs. Idempotent."""
        with self._changed:
            self._ending = True
            for held in self._all:
                held.wake()

    def gave_back(self, timeout: float) -> bool:
        """After `wind_up`, while the node runs: wait until all programs have ended, or must have because their leases
        are over, which takes `Options.lease` at the most. False: `timeout` was too short. The leases promised last stay
        in the file. Idempotent."""
        with self._changed:
            self._changed.wait_for(lambda: not self._all, max(0.0, min(timeout, self._caller.options.lease)))
            if self._promises is not None:
                self._promises.close()
            # A hold that is left may only hang in its release: what counts is whether its lease is over.
            return all(held.promised <= clock() for held in self._all)

    @property
    def count(self) -> int:
        return len(self._all)

    @property
    def ending(self) -> bool:
        return self._ending

    def promised(self) -> None:
        """A promised lease has changed: note it in the file."""
        if self._promises is not None:
            with self._changed:
                self._promises.write(
                    max((held.promised for held in self._all), default=0.0),
                    max((held.promised for held in self._all if held.undelayed), default=0.0),
                )


class _Held:
    """One hold. Only the thread of its connection calls its methods, except for `wake`."""

    def __init__(
        self,
        holds: Holds,
        caller: Caller,
        connection: socket.socket,
        *,
        kind: str,
        name: str,
        shared: bool,
        permits: int,
        priority: int,
        lock_delay: float | None,
        value: Any,
        wait: bool,
    ) -> None:
        """Raises ConfigurationError, ValueError or TypeError for an invalid argument."""
        #: End of the lease that was promised to the command, by `clock`; 0: none was.
        self.promised = 0.0
        #: As it was sent to the command; None until the lock is granted.
        self.sequencer: str | None = None
        self._holds = holds
        self._caller = caller
        self._loop: Loop = caller.running_loop()
        self._loop.check()
        self._connection = connection
        self._name = name
        self._election = kind == "election"
        arguments = _checked(caller, self._loop, kind, name, shared, permits, priority, lock_delay, value)
        #: Whether its lock-delay is too short to keep the lock closed, once it is lost, until the lease is over.
        self.undelayed = arguments["delay"] < self._loop.engine.options.session_ttl * NANOSECONDS
        self._wake_read, self._wake_write = owned_socket_pair()
        self._wake_read.setblocking(False)
        self._wake_write.setblocking(False)
        self.hold = Hold(caller, self._loop, self._notify, wait=wait, **arguments)
        self.hold.on_lost(self._notify)

    def wake(self) -> None:
        """Tell the connection's thread that there is news; from any thread."""
        # If the socket is full, the thread is about to look anyway; if it is closed, the hold has ended.
        with contextlib.suppress(OSError):
            self._wake_write.send(b"x")

    def close(self) -> None:
        self._wake_read.close()
        self._wake_write.close()

    def serve(self, timeout: float | None) -> None:
        deadline = clock() + timeout if timeout is not None else float("inf")
        self._caller.await_session(min(deadline, clock() + _TRY_SECONDS))
        self._loop.post(partial(self._loop.engine.requests.ask, request_of(self.hold)))
        try:
            if not self._acquire(deadline):
                return
            self._keep()
        finally:
            if not end_of(self.hold):
                # The command is gone, or this module has a bug.
                self._outlast()
                give_up(self.hold)

    # -- before it is granted

    def _acquire(self, deadline: float) -> bool:
        """Wait for the grant. False: the command does not want the lock any more."""
        request, told = request_of(self.hold), ""
        while not request.outcome:
            now = clock()
            if self._holds.ending:
                raise CommandError(_STOPPING)
            if now >= deadline and request.give_up():
                raise self._not_granted()
            holder = self._holder()
            if holder and holder != told:
                told = holder
                self._send(WAITING, holder)
            if self._asker_is_done(min(_LOOK_SECONDS, max(0.0, deadline - now))):
                return False
        if request.outcome == REFUSED:
            assert request.error is not None
            raise request.error
        if request.outcome != GRANTED:
            raise self._not_granted()
        return True

    def _holder(self) -> str:
        """The present holder; "" if there is none, or if it is this hold: the loop tells of a grant only at the end of
        its turn."""
        request, holders = request_of(self.hold), self._caller.view.lock(self.hold.name).holders
        own = any((holder.session, holder.request) == (request.session, request.id) for holder in holders)
        return repr(shown(holders[0].owner)) if holders and not own else ""

    def _not_granted(self) -> CommandError:
        """The error that says why the lock was not granted in time."""
        what = f"election {self._name!r}" if self._election else f"lock {self._name!r}"
        info = describe(self.hold.name, self._caller.view.lock(self.hold.name))
        if not has_quorum(self._caller):
            return CommandError(f"{what} was not granted in time: the group has no quorum", NO_QUORUM)
        if notice := gate_notice(self._caller):
            return CommandError(f"{what} was not granted in time. {notice}", NO_QUORUM)
        if info is None:
            return CommandError(f"{what} was not granted in time, though nobody holds it any more", TIMEOUT)
        holders = ", ".join(
            f"{holder['owner']!r} (token {holder['token']}, for {holder['held_s']:.1f} s)" for holder in info["holders"]
        )
        waiting = f", and {info['waiting']} wait" if info["waiting"] else ""
        if holders:
            return CommandError(f"{what} was not granted in time: held by {holders}{waiting}", TIMEOUT)
        if pins := self._caller.view.pins(self.hold.name):
            why = f"kept back until transaction {pins[0][0]} is finished"
        elif info["delayed_s"]:
            why = f"kept back for {info['delayed_s']:.1f} s more, as its holder was lost"
        else:
            why = "others are first"
        return CommandError(f"{what} was not granted in time: {why}{waiting}", TIMEOUT)

    # -- while it is held

    def _keep(self) -> None:
        """Serve the command until it releases the lock, or loses it."""
        hold, ending = self.hold, False
        options = self._loop.engine.options
        try:
            self.sequencer = hold.sequencer
            self._send(HELD, hold.token, self.sequencer)
        except CoordError as error:
            raise CommandError(str(error), FAILED) from error
        while not hold.lost.is_set():
            if not self._holds.ending:
                self._tell_lease(options)
            elif not ending:
                ending = True
                self._send(ENDING, _STOPPING)
            elif clock() >= self.promised:
                return
            if self._asker_is_done(options.keepalive / 2):
                self._release()
                return
        self._send(LOST, reason_of(hold))

    def _tell_lease(self, options: Options) -> None:
        """Promise the command a lease that ends later, if there is one."""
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
            self.hold.release()
        except NotHeld:
            return  # lost at this moment, but the command does not want it any more
        except OutcomeUnknown as error:
            raise CommandError(str(error), TIMEOUT) from error
        finally:
            self._holds.promised()

    def _outlast(self) -> None:
        """Wait until the lease is over: by then the command, which is gone, must have ended its program."""
        while (left := self.promised - clock()) > 0:
            if self.hold.lost.is_set():
                return  # perhaps only for this member: the next process that runs it has to know the lease
            if wait_readable([self._wake_read.fileno()], left):
                self._drain()
        self.promised = 0.0
        self._holds.promised()

    # -- within

    def _notify(self, news: object) -> None:
        self.wake()

    def _send(self, *item: object) -> None:
        send_frame(self._connection, [ITEM, list(item)])

    def _asker_is_done(self, seconds: float) -> bool:
        """Wait for news. True: the command does not want the lock any more. Raises Gone if the command is gone."""
        ready = wait_readable([self._connection.fileno(), self._wake_read.fileno()], seconds)
        if self._wake_read.fileno() in ready:
            self._drain()
        if self._connection.fileno() not in ready:
            return False
        if receive_frame(self._connection, clock() + _FRAME_SECONDS) != [RELEASE]:
            raise BadControlFrame("something else than a release while something is held")
        return True

    def _drain(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while self._wake_read.recv(64):
                pass


def _checked(
    caller: Caller,
    loop: Loop,
    kind: str,
    name: str,
    shared: bool,
    permits: int,
    priority: int,
    delay: float | None,
    value: Any,
) -> dict[str, Any]:
    """Check these arguments; returns those of a `Hold`."""
    if kind == "election":
        check_name(name, "election", commands.LOCK_NAME_BYTES_MAX - len(ELECTION))
        data = encode(value)
        # This checks the other arguments, with a name that is valid.
        Lock(caller, "x", shared=shared, permits=permits, priority=priority, lock_delay=delay)
        name = ELECTION + name
    elif kind == "lock":
        if value is not None:
            raise ConfigurationError("value: only an election has one")
        Lock(caller, name, shared=shared, permits=permits, priority=priority, lock_delay=delay)
        data = b""
    else:
        raise ConfigurationError(f"kind={kind!r}: expected lock or election")
    check_delay(delay)
    return {
        "name": name,
        "shared": shared,
        "permits": permits,
        "priority": priority,
        "delay": lock_delay(delay, False, loop),
        "value": data,
    }
