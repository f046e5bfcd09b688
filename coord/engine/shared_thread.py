"""One thread for all clients of a process, which may have hundreds of them.

Each client is set up on a thread of its own. That thread then leaves the client to the shared one and ends, or becomes
the shared one. So callers' threads never come here, where a signal handler could interrupt them.

What must not live here: what a turn does (`coord.engine.loop`).
"""

from __future__ import annotations

import heapq
import itertools
import math
import os
import threading
from collections import deque
from collections.abc import Callable, Generator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from coord.system import forks
from coord.system.clock import clock
from coord.transports.dialer import Dialer
from coord.transports.poller import Poller

#: A loop from its start to its end. After each turn it yields how many seconds it wants to sleep in its transport's
#: `poll`, and is sent how many it may.
Turns = Generator[float, float, None]


@dataclass(slots=True, eq=False, repr=False)
class Guest:
    """A loop that has had its first turn."""

    turns: Turns
    transport: Dialer
    #: Called on the shared thread: when that takes the loop over; and after the last turn, with whether it ends, too.
    moved: Callable[[], None]
    ended: Callable[[bool], None]
    #: What the loop calls before it closes its transport.
    at_end: list[Callable[[], None]]
    #: When its next turn is due.
    due: float = -math.inf


class _Shared:
    def __init__(self) -> None:
        #: Guards `poller` and `arrivals`.
        self.lock = threading.Lock()
        #: What the thread sleeps in; None while there is no thread.
        self.poller: Poller | None = None
        self.arrivals: deque[Guest] = deque()
        self.guests: dict[Guest, None] = {}
        self._ready: dict[Guest, None] = {}
        #: (when, a number to tell equals apart, whose). Out of date unless the guest is still due then.
        self._timers: list[tuple[float, int, Guest]] = []
        self._numbers = itertools.count()

    def admit(self, guest: Guest) -> Poller | None:
        """From the guest's own thread. Returns a poller if that thread has to `serve`. Raises OSError."""
        with self.lock:
            first = self.poller is None
            poller, fd = self.poller or Poller(), guest.transport.fileno()
            poller.watch(fd, partial(self._note, guest))
            guest.at_end.append(partial(self._forget, poller, fd))
            self.poller = poller
            self.arrivals.append(guest)
            poller.wake()
            for other in list(self.guests)[:1]:
                other.transport.wake()  # where the thread sleeps if that is the only one
            return poller if first else None

    def serve(self, poller: Poller) -> None:
        """Until there is no guest left."""
        while self.poller is poller:
            while self.arrivals:
                guest = self.arrivals.popleft()
                guest.moved()
                self.guests[guest] = None
                # One that was alone has no timer here.
                self._ready.update(self.guests if len(self.guests) == 2 else {guest: None})
            if len(self.guests) == 1 and not self.arrivals:
                # It sleeps in its own transport, which saves a call into the kernel, and a wait for the interpreter.
                (guest,) = self.guests
                self._run(poller, guest, guest.due - clock())
            else:
                self._serve_many(poller)

    def _serve_many(self, poller: Poller) -> None:
        timers = self._timers
        while timers and timers[0][0] != timers[0][2].due:
            heapq.heappop(timers)
        poller.poll(timers[0][0] - clock() if timers and not self._ready else 0.0)
        now = clock()
        while timers and timers[0][0] <= now:
            due, _, guest = heapq.heappop(timers)
            if due == guest.due:
                self._note(guest)
        ready, self._ready = self._ready, {}
        for guest in ready:
            if self._run(poller, guest, 0.0):
                guest.due = clock() + guest.transport.park(guest.due - clock())
                heapq.heappush(timers, (guest.due, next(self._numbers), guest))

    def _forget(self, poller: Poller, fd: int) -> None:
        if _shared.get(os.getpid()) is self:  # a forked child would end its parent's watch
            poller.forget(fd)

    def _note(self, guest: Guest) -> None:
        if guest in self.guests:
            self._ready[guest] = None

    def _run(self, poller: Poller, guest: Guest, seconds: float) -> bool:
        """Let it sleep for so long at most, and have a turn. False: it has ended."""
        with suppress(StopIteration):
            guest.due = guest.turns.send(seconds) + clock()
            return True
        del self.guests[guest]
        self._ready.pop(guest, None)
        self._timers[:] = sorted(timer for timer in self._timers if timer[2] is not guest)
        with self.lock:
            if last := not (self.guests or self.arrivals):
                self.poller = None
                poller.close()
        guest.ended(last)
        return False

    def _let_go_in_child(self) -> None:
        _shared.clear()
        if self.poller is not None:
            self.poller.abandon()


#: By process, since a forked child has no such thread.
_shared: dict[int, _Shared] = {}


def share(guest: Guest) -> bool:
    """Have the shared thread run the loop. If there is none, this one becomes it, and returns when all loops have
    ended. False: the loop needs this thread for itself, as on systems without epoll."""
    if guest.transport.fileno() < 0:
        return False
    shared = _shared.setdefault(os.getpid(), _Shared())
    try:
        forks.mind(shared)
        with forks.postponed():
            poller = shared.admit(guest)
    except OSError:
        return False
    if poller is not None:
        threading.current_thread().name = "coord-clients"
        shared.serve(poller)
    return True
