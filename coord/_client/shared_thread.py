"""Runs all clients of a process on one thread, because a process may have hundreds of clients.

Each client is initialized on its own thread. That thread then either hands the client to the shared thread and exits,
or becomes the shared thread. This code therefore never runs on a caller's thread, where a signal handler could
interrupt it.
"""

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

from coord._platform import forks
from coord._platform.clock import clock
from coord.transports.dialer import Dialer
from coord.transports.poller import Poller

#: A generator that runs a loop. After each iteration, it yields the seconds that it wants to sleep in its transport's
#: `poll`, and receives the seconds that it is allowed to sleep.
type Iterations = Generator[float, float]


@dataclass(slots=True, eq=False, repr=False)
class Guest:
    """A client's event loop that has completed its first iteration and now runs on the shared thread."""

    iterations: Iterations
    transport: Dialer
    #: Called on the shared thread: `moved` when it adopts the loop, and `ended` after the last iteration. The argument
    #: of `ended` is whether the thread exits too.
    moved: Callable[[], None]
    ended: Callable[[bool], None]
    #: Callbacks that the loop runs before it closes its transport.
    at_end: list[Callable[[], None]]
    #: The deadline of the loop's next iteration.
    due: float = -math.inf


class _SharedThread:
    def __init__(self) -> None:
        #: Guards `poller` and `arrivals`.
        self.lock = threading.Lock()
        #: The poller that the thread sleeps in, or None if there is no shared thread.
        self.poller: Poller | None = None
        self.arrivals: deque[Guest] = deque()
        self.guests: dict[Guest, None] = {}
        self._ready: dict[Guest, None] = {}
        #: (deadline, tiebreaker, guest). An entry is stale unless it matches the guest's current deadline.
        self._timers: list[tuple[float, int, Guest]] = []
        self._numbers = itertools.count()

    def admit(self, guest: Guest) -> Poller | None:
        """Add a client's loop to the shared thread. Call this from the loop's own thread.

        Return a poller if the calling thread must become the shared thread by calling `serve`. May raise OSError.
        """
        with self.lock:
            first = self.poller is None
            poller, fd = self.poller or Poller(), guest.transport.fileno()
            poller.watch(fd, partial(self._mark_ready, guest))
            guest.at_end.append(partial(self._forget, poller, fd))
            self.poller = poller
            self.arrivals.append(guest)
            poller.wake()
            for other in list(self.guests)[:1]:
                other.transport.wake()  # with a single guest, the thread sleeps in that guest's transport
            return poller if first else None

    def serve(self, poller: Poller) -> None:
        """Run the clients' loops until all of them have ended."""
        while self.poller is poller:
            while self.arrivals:
                guest = self.arrivals.popleft()
                guest.moved()
                self.guests[guest] = None
                # A guest that ran alone until now has no entry in `_timers`.
                self._ready.update(self.guests if len(self.guests) == 2 else {guest: None})
            if len(self.guests) == 1 and not self.arrivals:
                # A single guest sleeps in its own transport, which saves a system call and a wait for the GIL.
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
                self._mark_ready(guest)
        ready, self._ready = self._ready, {}
        for guest in ready:
            if self._run(poller, guest, 0.0):
                guest.due = clock() + guest.transport.park(guest.due - clock())
                heapq.heappush(timers, (guest.due, next(self._numbers), guest))

    def _forget(self, poller: Poller, fd: int) -> None:
        if _shared.get(os.getpid()) is self:  # a forked child shares the epoll set, and must leave `fd` in it
            poller.forget(fd)

    def _mark_ready(self, guest: Guest) -> None:
        if guest in self.guests:
            self._ready[guest] = None

    def _run(self, poller: Poller, guest: Guest, seconds: float) -> bool:
        """Let a client's loop sleep for up to `seconds`, then run one iteration. Return False if the loop has ended."""
        with suppress(StopIteration):
            guest.due = guest.iterations.send(seconds) + clock()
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

    def _release_in_child(self) -> None:
        _shared.clear()
        if self.poller is not None:
            self.poller.abandon()


#: The shared thread by process ID, because a forked child does not inherit its parent's thread.
_shared: dict[int, _SharedThread] = {}


def share(guest: Guest) -> bool:
    """Run a client's loop on the shared thread.

    If there is no shared thread yet, the current thread takes that role and returns when all loops have ended. Return
    False if the loop needs a dedicated thread, for example on systems without epoll.
    """
    if guest.transport.fileno() < 0:
        return False
    shared = _shared.setdefault(os.getpid(), _SharedThread())
    try:
        forks.register(shared)
        with forks.postponed():
            poller = shared.admit(guest)
    except OSError:
        return False
    if poller is not None:
        threading.current_thread().name = "coord-clients"
        shared.serve(poller)
    return True
