"""Finds out whether a peer's process stands still, or is only busy: the evidence for STILL.

libzmq greets whoever connects, before any handshake, on a thread of its own that needs no interpreter. So a process
whose interpreter is busy greets within milliseconds. One that is stopped never does, though its system takes the
connection. If not even the system answers, then the whole machine stands still, or cannot be reached. That takes longer
to tell, as a lost packet looks the same.

Every other answer proves nothing, and neither does silence while this very thread was late. A busy process without a
free descriptor greets nobody, and is taken for a stopped one: hence no answer is proof.

What must not live here: whom to ask, and when (`coord.member.peer_news`); what follows from the answer
(`coord.raft.election`).
"""

from __future__ import annotations

import math
import select
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from coord.transports.address import Target
from coord.transports.base import STANDS_STILL, UNREACHABLE
from coord.transports.poller import Poller
from coord.transports.probe import Greeting

#: In parts of the patience: how long until it dials once more, since a packet may be lost; how long the peer's system
#: may take to answer at all; and how late this thread may be for its silence to count.
REDIAL, UNANSWERED, LATE = 0.5, 3.0, 0.5
#: How often it asks anew because this thread was late.
ANEW_MAX = 3


@dataclass(slots=True, eq=False, repr=False)
class _Call:
    greeting: Greeting
    dialled_at: float
    #: When a greeting is overdue; infinity while nobody has taken the connection.
    overdue_at: float = math.inf


class Inquiry:
    """One question about one peer, answered by at most one call of `report`. It is over once `due` is infinite."""

    def __init__(
        self,
        target: Target,
        patience: float,
        *,
        poller: Poller,
        clock: Callable[[], float],
        planned: Callable[[], None],
        report: Callable[[str], None],
    ) -> None:
        """patience: seconds that a greeting may take, beyond a round trip. `planned` is called when `due` has changed
        while the poller ran."""
        self._target, self._patience = target, patience
        self._poller, self._clock, self._planned, self._report = poller, clock, planned, report
        self._calls: list[_Call] = []
        #: When `run_timers` has something to do.
        self.due = math.inf
        self._anew = 0
        self._begin(clock())

    def run_timers(self, now: float) -> None:
        if now < self.due:
            return
        if now > self.due + LATE * self._patience:
            # An answer may have come and gone while this thread, or this machine, stood still.
            self.close()
            self._anew += 1
            if self._anew <= ANEW_MAX:
                self._begin(now)
        elif any(call.overdue_at <= now for call in self._calls):
            self._end(STANDS_STILL)
        elif now >= self._unanswered_at and all(call.overdue_at == math.inf for call in self._calls):
            self._end(UNREACHABLE)
        else:
            self._dial(now)

    def close(self) -> None:
        calls, self._calls = self._calls, []
        for call in calls:
            self._poller.forget(call.greeting.fileno())
            call.greeting.close()
        self.due = math.inf

    def _end(self, answer: str) -> None:
        self.close()
        self._report(answer)

    def _begin(self, now: float) -> None:
        self._unanswered_at = now + UNANSWERED * self._patience
        self._dial(now)

    def _dial(self, now: float) -> None:
        greeting = Greeting(self._target)
        if not greeting.may_come:
            # Nobody listens, which others find out; or there is no descriptor, no route, or no room in a queue.
            greeting.close()
            self.close()
            return
        call = _Call(greeting, now)
        self._calls.append(call)
        self._poller.watch(greeting.fileno(), partial(self._taken, call), select.POLLOUT)
        self._plan(now)

    def _taken(self, call: _Call) -> None:
        """The peer's system has answered."""
        if not call.greeting.introduce():
            self._over()
            return
        now = self._clock()
        # The greeting needs a round trip, too: as long as this took.
        call.overdue_at = now + (now - call.dialled_at) + self._patience
        self._poller.watch(call.greeting.fileno(), self._over)
        self._plan(now)
        self._planned()

    def _over(self) -> None:
        """It greets; or it hung up, as a proxy does that has nobody behind it. Either way it is not known to stand
        still."""
        self.close()
        self._planned()

    def _plan(self, now: float) -> None:
        overdue = min(call.overdue_at for call in self._calls)
        self.due = min(overdue, self._calls[-1].dialled_at + REDIAL * self._patience)
