"""Runs a command under a lock or leadership, which a node holds on the command's behalf.

The supervisor does not rely on a timely warning from the node. The node reports a lease, during which no other client
can be granted the lock. The supervisor then uses its own clock, so it works even if the node hangs, is paused or dies.
The command gets SIGTERM when the lease is about to expire, and SIGKILL shortly before it expires. The lock is released
only after the command has exited.

This module must not block while a command is running. `coord.cli.locks.child` starts and kills the command.
"""

import argparse
import contextlib
import math
import os
from collections.abc import Callable
from typing import Any
lazy from dataclasses import dataclass

from coord._backends.control.errors import FAILED, OK, TIMEOUT, CommandError
from coord.cli.flags import seconds
from coord.cli.output import printable
lazy from coord._backends.control.client import ControlClient, Unreachable
lazy from coord._backends.control.protocol import DONE, ENDING, HELD, LEASE, LOST, RELEASE, WAITING
lazy from coord._platform.clock import clock
lazy from coord._platform.posix import select
lazy from coord.cli.locks.child import Child, Signals
lazy from coord.transports.poller import wait_readable

#: SIGKILL is sent this many seconds before the lease ends, or a quarter of the time from SIGTERM to that end, if that
#: is less.
_MARGIN_SECONDS = 0.5
#: Seconds to wait for a release to be acknowledged.
_RELEASE_SECONDS = 5.0
#: Seconds between checks of a terminated process group. Only the exit of the command itself causes SIGCHLD.
_POLL_SECONDS = 0.02

#: Default number of seconds between SIGTERM and SIGKILL.
_GRACE_SECONDS = 10.0

TERMINATION_HELP = """\
The command runs in its own process group. If the lock or leadership is about to be lost because the member or the
cluster has stopped responding, the process group gets SIGTERM, and then SIGKILL before another client can acquire it.
If the session is ended on etcd, the process group gets SIGKILL at the next renewal, without SIGTERM.

If coord receives Ctrl-C, SIGTERM or SIGHUP, it sends SIGTERM to the process group, and SIGKILL after the grace period.
A second signal sends SIGKILL immediately. Ctrl-Z is ignored, because the lease cannot be paused. The grace period
applies to every process in the group. If the command exits on its own, any processes that remain are killed.

If coord itself is killed or suspended, a watchdog process kills the process group in time. On Linux, the kernel also
kills the command when coord dies. Processes that leave the process group or switch to another user cannot be killed.
The command can use the terminal, but without job control. An executable script without a #! line runs under /bin/sh."""

#: The termination reason when this process receives a signal.
_SIGNALLED = "coord received a signal"
#: Starts the command, given the fencing token and the sequencer.
type Start = Callable[[int, str, float], Child]


def add_grace(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--term-grace",
        type=seconds,
        default=_GRACE_SECONDS,
        metavar="DURATION",
        help=f"time between SIGTERM and SIGKILL, limited by the remaining lease; default: {_GRACE_SECONDS:g}",
    )


def request_hold(
    client: ControlClient,
    kind: str,
    name: str,
    *,
    shared: bool = False,
    permits: int = 1,
    priority: int = 0,
    lock_delay: float | None = None,
    value: str | None = None,
    wait: bool = True,
    timeout: float | None = None,
) -> None:
    """Request a lock or leadership from the node. `kind` is "lock" or "election". A leader publishes `value`."""
    client.begin(
        "hold",
        kind=kind,
        name=name,
        shared=shared,
        permits=permits,
        priority=priority,
        lock_delay=lock_delay,
        value=value,
        wait=wait,
        timeout=timeout,
    )


class Lost(Exception):
    """The lock or leadership was lost before the command started."""


@dataclass(frozen=True)
class CommandResult:
    """The result of a command. `code` is None if a termination signal arrived before the command was started."""

    code: int | None
    #: Why the command was terminated; "" if it exited on its own.
    why: str = ""
    #: How long it ran.
    seconds: float = 0.0
    #: Whether the command was terminated because the hold was lost or at risk.
    lost: bool = False

    def exit_code(self, signals: Signals) -> int:
        """Return the command's exit code for the shell. If the lock or leadership was lost, 0 is replaced with 1."""
        if self.code is None:
            return 128 + signals.number
        return self.code or (FAILED if self.lost else OK)


@dataclass
class _HoldState:
    """The state of the lock or leadership, as reported by the node."""

    token: int = 0
    sequencer: str = ""
    #: Times on `coord._platform.clock`.
    jeopardy_at: float = -math.inf
    ends_at: float = -math.inf
    #: The reason why the hold must be released, and the reason why it was lost.
    ending: str = ""
    lost: str = ""
    released: bool = False
    #: The error that ended communication with the node.
    problem: CommandError | None = None

    def take(self, kind: str, value: Any) -> str:
        """Process a response from the node.

        If the request is still queued, return the name of the lock's current holder. Otherwise, return "".

        Raises ValueError or TypeError for a malformed response.
        """
        if kind == DONE:
            self.released = True
            return ""
        what, *rest = value
        if what == WAITING:
            (holder,) = rest
            return str(holder)
        if what == HELD:
            self.token, self.sequencer = int(rest[0]), str(rest[1])
        elif what == LEASE:
            # Every lease that the node reported stays valid, so keep the latest times regardless of arrival order.
            self.jeopardy_at = max(self.jeopardy_at, float(rest[0]))
            self.ends_at = max(self.ends_at, float(rest[1]))
        elif what == ENDING:
            self.ending = str(rest[0])
        elif what == LOST:
            self.lost = str(rest[0])
        else:
            raise ValueError(what)
        return ""

    @property
    def kill_at(self) -> float:
        return self.ends_at - min(_MARGIN_SECONDS, (self.ends_at - self.jeopardy_at) / 4)


class Supervisor:
    """Supervises a command that runs under a lock or leadership. The caller must send the lock request first."""

    def __init__(
        self,
        client: ControlClient,
        signals: Signals,
        start: Start,
        *,
        grace: float,
        reply_timeout: float = math.inf,
        waiting: Callable[[str], None] = lambda holder: None,
        prepare: Callable[[str], None] = lambda sequencer: None,
        holding: Callable[[int], None] = lambda token: None,
        ended: Callable[[int], None] = lambda code: None,
    ) -> None:
        """Create a supervisor.

        grace: seconds from SIGTERM to SIGKILL, if the lease allows it.
        reply_timeout: seconds to wait for the node's response.
        waiting: called with the current holder while the node is waiting for the lock or leadership.
        prepare: called with the sequencer before the command is started. Unlike `start`, it may block.
        holding: called with the token, once the command has been started.
        ended: called with the command's exit code, before the hold is released.
        """
        self._client = client
        self._signals = signals
        self._start = start
        self._grace = grace
        self._reply_timeout = reply_timeout
        self._waiting = waiting
        self._prepare = prepare
        self._holding = holding
        self._ended = ended
        self._hold = _HoldState()
        #: Why the command was sent SIGTERM, and when it gets SIGKILL if it is still running.
        self._why = ""
        self._grace_ends = math.inf
        self._killed = False

    def run(self) -> CommandResult:
        """Wait for the lock or leadership, then run the command.

        Raises CommandError or Lost if the command was not started.
        """
        try:
            if not self._wait_for_grant():
                return CommandResult(None)
            self._prepare(self._hold.sequencer)
            self._listen(clock())  # the hold may have ended in the meantime
            if not self._wait_for_grant():
                return CommandResult(None)
            child = self._start(self._hold.token, self._hold.sequencer, self._hold.kill_at)
        except CommandError:
            self._release()
            raise
        try:
            self._holding(self._hold.token)
            code = self._supervise(child)
        finally:
            # The command has already exited, unless a bug in this module raised an exception.
            child.kill()
        now = clock()
        if not self._why and now >= self._hold.kill_at:
            # The watchdog killed the command first, so this process must have been suspended.
            self._why = "this process was suspended"
        try:
            self._ended(code)
        finally:
            self._release()
        return CommandResult(code, self._why, now - child.started_at, bool(self._why) and self._why != _SIGNALLED)

    # -- before the command runs

    def _wait_for_grant(self) -> bool:
        """Block until the lock is granted with enough lease time left. Returns False on a termination signal."""
        hold = self._hold
        give_up_at = clock() + self._reply_timeout
        while True:
            now = clock()
            if self._signals.received:
                self._release()
                return False
            if hold.problem is not None:
                raise hold.problem
            if hold.lost or hold.ending or hold.released:
                self._release()
                raise Lost(hold.lost or hold.ending or "the member released the lock")
            if hold.token and now < hold.jeopardy_at:
                return True
            if now >= give_up_at and (delay := self._client.answer_delay()):
                give_up_at = now + delay + self._reply_timeout
            if now >= give_up_at:
                hold.problem = Unreachable(str(self._client.timeout_error()), TIMEOUT)
                continue
            self._listen(give_up_at)

    # -- while the command runs

    def _supervise(self, child: Child) -> int:
        """Supervise the command until it exits, and return its exit code."""
        while (code := child.ended()) is None:
            now = clock()
            if not self._why:
                self._why = self._reason_to_end(now)
                if self._why:
                    child.terminate()
                    self._grace_ends = now + self._grace
            if not self._killed and now >= self._kill_at:
                child.kill()
                self._killed = True
            if self._why:
                self._listen(min(now + _POLL_SECONDS, math.inf if self._killed else self._kill_at))
            else:
                self._listen(self._hold.jeopardy_at)
            child.set_kill_deadline(self._hold.kill_at)
        return code

    def _reason_to_end(self, now: float) -> str:
        hold = self._hold
        if self._signals.received:
            return _SIGNALLED
        if hold.lost or hold.released:
            return hold.lost or "the member released the lock"
        if hold.ending:
            return hold.ending
        if now >= hold.jeopardy_at:
            return "the lease was not renewed in time" if hold.problem is None else str(hold.problem)
        return ""

    @property
    def _kill_at(self) -> float:
        """The time at which to kill the command, based on the latest lease."""
        if self._hold.lost or self._hold.released or self._signals.received > 1:
            return -math.inf
        return min(self._grace_ends, self._hold.kill_at)

    # -- after the command has ended

    def _release(self) -> None:
        """Release the lock or leadership, or leave the wait queue. The command must not be running.

        The node need not confirm. Once this connection closes, the node releases the hold when the lease expires.
        """
        hold = self._hold
        if hold.problem is not None or hold.lost or hold.released:
            return
        received = self._signals.received
        give_up_at = clock() + _RELEASE_SECONDS
        try:
            self._client.send([RELEASE])
        except CommandError as error:
            hold.problem = error
        while not (hold.problem or hold.released) and clock() < give_up_at and self._signals.received <= received + 1:
            self._listen(give_up_at)

    # -- at any time

    def _listen(self, until: float) -> None:
        """Wait for a response from the node or for a signal, and process it."""
        hold = self._hold
        sources = [self._signals.fileno()]
        if hold.problem is None and not hold.released:
            sources.append(self._client.fileno())
        wait_readable(sources, max(0.0, until - clock()))
        self._signals.drain()
        if len(sources) == 1:
            return
        try:
            for kind, value in self._client.arrived():
                holder = hold.take(kind, value)
                if holder:
                    self._waiting(holder)
        except CommandError as error:
            hold.problem = error
        except TypeError, ValueError, IndexError:
            hold.problem = CommandError("the member sent a lock update in an unknown format")


def print_notice(text: str) -> None:
    """Print a line on stderr, or drop it if writing would block. A slow reader must not delay killing the command."""
    # A pipe write of up to PIPE_BUF bytes is atomic.
    line = f"coord: {printable(' '.join(text.split()))}"[: select.PIPE_BUF // 4] + "\n"
    # A closed or missing stderr must not terminate the command.
    with contextlib.suppress(OSError, ValueError):
        if select.select([], [2], [], 0)[1]:
            os.write(2, line.encode(errors="replace"))
