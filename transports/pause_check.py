"""Distinguishes a paused peer process from a busy one, so that the transport can report the pause.

libzmq sends a greeting on every new connection, before the handshake, from a thread that does not need the GIL. A
CPU-bound process therefore responds within milliseconds. A paused process never responds, although its kernel accepts
the connection. If the kernel does not respond either, the whole machine is paused or unreachable. That takes longer to
detect, because it looks the same as packet loss.

On a congested link, the responses wait behind a large frame or are dropped. Silence therefore does not count while bulk
data is arriving from the peer's machine.

Any other result is inconclusive, as is silence while this thread was itself delayed. A busy process with no free file
descriptors sends no greeting and appears paused, so the result is only a hint.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from coord._platform.polling import WRITABLE
from coord.transports.address import Target
from coord.transports.base import PROCESS_PAUSED, UNREACHABLE
from coord.transports.poller import Poller
from coord.transports.probe import Greeting

#: Multiples of `timeout`: the delay before redialling in case a packet was lost, the timeout for the peer's kernel,
#: and the maximum delay of this thread for which silence still counts.
REDIAL, UNANSWERED, LATE = 0.5, 3.0, 0.5
#: The maximum number of times that the check restarts because this thread was delayed.
RESTARTS_MAX = 3
#: One full TCP segment exceeds this, but the pings and renewals of another process on the peer's machine do not.
SEGMENT_BYTES = 1000


@dataclass(slots=True, eq=False, repr=False)
class _CheckConnection:
    greeting: Greeting
    dialled_at: float
    #: The deadline for the greeting. It is infinite until the connection is accepted.
    overdue_at: float = math.inf


class PauseCheck:
    """A single check of whether a peer is paused.

    It calls the `report` callback at most once. When the check has finished, its `due` attribute is infinity.
    """

    def __init__(
        self,
        target: Target,
        timeout: float,
        *,
        poller: Poller,
        clock: Callable[[], float],
        planned: Callable[[], None],
        report: Callable[[str], None],
        bytes_from: Callable[[Target], dict[int, int]],
    ) -> None:
        """Start the check.

        The peer has `timeout` seconds plus one round trip to send its greeting. The `planned` callback is called
        whenever a poller callback changes the `due` attribute. `bytes_from` returns the bytes received so far on each
        connection from the target's machine.
        """
        self._target, self._timeout = target, timeout
        self._poller, self._clock, self._planned, self._report = poller, clock, planned, report
        self._connections: list[_CheckConnection] = []
        #: When `run_timers` has something to do.
        self.due = math.inf
        self._restarts = 0
        self._bytes_from = bytes_from
        self._bytes_at_start = bytes_from(target)
        self._start(clock())

    def run_timers(self, now: float) -> None:
        if now < self.due:
            return
        if now > self.due + LATE * self._timeout:
            # A response may have been missed while this thread or this machine was paused.
            self.close()
            self._restarts += 1
            if self._restarts <= RESTARTS_MAX:
                self._start(now)
        elif any(connection.overdue_at <= now for connection in self._connections):
            self._end(PROCESS_PAUSED)
        elif now >= self._unanswered_at and all(connection.overdue_at == math.inf for connection in self._connections):
            self._end(UNREACHABLE)
        else:
            self._dial(now)

    def close(self) -> None:
        connections, self._connections = self._connections, []
        for connection in connections:
            self._poller.forget(connection.greeting.fileno())
            connection.greeting.close()
        self.due = math.inf

    def _end(self, answer: str) -> None:
        self.close()
        counts = self._bytes_from(self._target)
        if all(counts.get(number, 0) - before < SEGMENT_BYTES for number, before in self._bytes_at_start.items()):
            self._report(answer)

    def _start(self, now: float) -> None:
        self._unanswered_at = now + UNANSWERED * self._timeout
        self._dial(now)

    def _dial(self, now: float) -> None:
        greeting = Greeting(self._target)
        if not greeting.is_connecting:
            # Nothing is listening (which `Probe` detects), or there is no descriptor, route or backlog space.
            greeting.close()
            self.close()
            return
        connection = _CheckConnection(greeting, now)
        self._connections.append(connection)
        self._poller.watch(greeting.fileno(), partial(self._on_connect_result, connection), WRITABLE)
        self._plan(now)

    def _on_connect_result(self, connection: _CheckConnection) -> None:
        """Handle the response of the peer's kernel to the connection attempt."""
        if not connection.greeting.send_hello():
            self._end_without_report()
            return
        now = self._clock()
        # Allow one more round trip for the greeting, estimated from the connection time.
        connection.overdue_at = now + (now - connection.dialled_at) + self._timeout
        self._poller.watch(connection.greeting.fileno(), self._end_without_report)
        self._plan(now)
        self._planned()

    def _end_without_report(self) -> None:
        """End the check without reporting a pause.

        The peer has either sent a greeting or closed the connection. A proxy without a backend does the latter.
        """
        self.close()
        self._planned()

    def _plan(self, now: float) -> None:
        overdue = min(connection.overdue_at for connection in self._connections)
        self.due = min(overdue, self._connections[-1].dialled_at + REDIAL * self._timeout)
