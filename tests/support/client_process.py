"""A real `coord.Client` in a simulated process. Its threads are greenlets, so its blocking code runs in virtual time.

Unlike `actors.Scheduler`, this polls a thread's condition only after its process has run. It scales to 1,024 threads.
"""

import math
import sys
import threading
from collections import deque
from types import SimpleNamespace
from unittest import mock

from greenlet import getcurrent, greenlet

import coord
from coord._backends.client import ClientBackend
from coord._client.remote.engine import Remote
from coord._client.remote.member_selector import MemberSelector
from coord._concurrency.threads import strand_id
from coord._consensus.wire.frame import Identity
from coord._coordinator.coordinator import set_backend
from coord._features.stopping import exits
from coord.testing.hardware import StartArguments, address_of
from coord.testing.process import SimProcess
from coord.testing.random_streams import stream
from coord.testing.virtual import VirtualLoop
from coord.transports.base import DOWN, UP, PeerEvent


def identify_greenlets_as_threads(stack):
    """Give each greenlet its own thread id in the handles, which never wait for the calling thread."""
    replacement = SimpleNamespace(**{**vars(threading), "get_ident": lambda: id(getcurrent())})
    handles = "coord._features.", "coord._extensions.", "coord._coordinator."
    for name, module in list(sys.modules.items()):
        if not name.startswith(handles):
            continue
        if vars(module).get("threading") is threading:
            stack.enter_context(mock.patch.object(module, "threading", replacement))
        if vars(module).get("strand_id") is strand_id:
            stack.enter_context(mock.patch.object(module, "strand_id", replacement.get_ident))


class ClientProcess:
    """Serves as a `SimProcess` for the simulation, and as the world of its own `VirtualLoop`."""

    propose, read, wake = SimProcess.propose, SimProcess.read, SimProcess.wake

    def __init__(self, simulation, name, options, after_iteration=lambda: None, *, member=None, client_name=None):
        """name: unique in the simulation. client_name: the name that the group sees, by default `name`.
        member: the member on this client's host, which it prefers. By default, it picks one at random."""
        client_name = client_name or name
        self.simulation, self.name, self._after_iteration = simulation, name, after_iteration
        self.dead, self.busy, self.paused_until, self.failure, self.parked = False, False, 0.0, None, []
        self.calls, self.proposals, self.reads = deque(), [], []
        self._frames, self._events, self._peers, self._due = [], [], set(), 0.0
        #: The condition and the deadline that each blocked thread waits for.
        self._threads = {}
        self._main = getcurrent()
        simulation.add_place(name, name, options, StartArguments({}))
        simulation.processes[name] = self
        rng = stream(simulation.seed, "client", name)
        addresses = [address_of(member)] if member else list(simulation.addresses.values())
        self.owner = f"{client_name}~{len(simulation.names):08x}"
        self.replica = Remote(
            Identity(self.owner, rng.getrandbits(64) | 1, 0),
            simulation.group,
            MemberSelector(addresses, rng),
            options,
            send=self._send,
            set_peers=self._set_peers,
            rng=rng,
            now=simulation.local_time(name),
        )
        self.client = coord.Client(addresses, group=simulation.group, name=client_name, options=options)
        set_backend(self.client, _Backend(self, addresses))

    # The network and the background thread.

    def receive(self, source, frame):
        self._frames.append((address_of(source).encode(), frame))

    def queue_peer_event(self, kind, place, why=""):
        """Report that the connection to the member `place` has opened (UP) or closed."""
        if address_of(place) in self._peers:
            self._events.append(PeerEvent(UP if kind == UP else DOWN, address_of(place)))
            self.wake()

    def _send(self, address, frame):
        self.simulation.network.send(self.name, self.simulation.place_at(address), frame)
        return True

    def _set_peers(self, peers):
        added, self._peers = sorted(peers.keys() - self._peers), set(peers)
        for place in map(self.simulation.place_at, added):
            if self.simulation.live_process(place) and self.simulation.network.is_connected(self.name, place):
                self.queue_peer_event(UP, place)

    def iterate(self):
        now = self.replica.now = self.simulation.local_time(self.name)
        proposals, self.proposals = self.proposals, []
        self.replica.enqueue(proposals)
        while self.calls:
            self.calls.popleft()()
        inputs = self._frames, self._events, self.proposals, self.reads
        self._frames, self._events, self.proposals, self.reads = [], [], [], []
        self._due = max(self.replica.iterate(now, *inputs), now + 1e-4)
        self._run_threads()
        self._after_iteration()

    def due(self):
        deadlines = [until for _, until in self._threads.values()]
        return min([self.simulation.time_of(self.name, self._due), *deadlines])

    # Other threads.

    def spawn(self, function):
        """Run `function` on a new thread. An exception in it ends the simulation."""
        self._threads[greenlet(function, self._main)] = bool, 0.0
        self.wake()

    def wait(self, attempt, seconds, what=""):
        """Block until `attempt()` is true, or for `seconds`. Outside a thread, run the simulation meanwhile."""
        met = False

        def condition():  # some attempts have an effect, which must happen once
            nonlocal met
            return (met := met or bool(attempt()))

        until = self.now() + (math.inf if seconds is None else max(0.0, seconds))
        if getcurrent() is self._main:
            if until == math.inf:
                assert self.simulation.run_until(condition, self.now() + 600), f"the test waits forever for {what}"
            return self.simulation.run_until(condition, until)
        if not condition():
            self._main.switch(condition, until)
        return condition()

    @property
    def is_current(self):
        """Whether the caller is a thread of this process."""
        return getcurrent() in self._threads

    def sleep(self, seconds):
        self.wait(bool, seconds)

    def _run_threads(self):
        now = self.now()
        for _ in range(10_000):
            ready = [thread for thread, (condition, until) in self._threads.items() if until <= now or condition()]
            if not ready:
                return
            for thread in ready:
                if self.dead:
                    return
                self._threads[thread] = thread.switch()
                if thread.dead:
                    del self._threads[thread]
        raise AssertionError(f"the threads of {self.name} spin")

    def unwind(self):
        """End all threads, before the garbage collector does so in the middle of another test."""
        self.dead = True
        for thread in list(self._threads):
            while thread:
                thread.throw()
        self._threads.clear()

    def now(self):
        return self.simulation.timeline.now

    def check_thread(self):
        """Allow calls from every greenlet."""


class _Executor:
    """Runs tasks in order on one thread, as a `Dispatcher` does."""

    closed = False
    running = None

    def __init__(self, process):
        self._process, self._tasks = process, deque()

    def start(self):
        return True

    def run(self, task):
        self._tasks.append(task)
        if len(self._tasks) == 1:
            self._process.spawn(self._work)

    def _work(self):
        while self._tasks:
            self._tasks[0]()
            self._tasks.popleft()

    def close(self):
        self.closed = True


class _ClientLoop(VirtualLoop):
    has_threads = True

    def __init__(self, process):
        super().__init__(process, process.name)
        self.process, self.dispatcher = process, _Executor(process)

    def start(self, timeout):
        self._engine = self.process.replica
        self._ready.set()

    def wall_clock(self):
        return self.runtime.simulation.wall_time(self.name)

    def executor(self, name):
        return _Executor(self.process)

    def send(self, proposal):
        self.process.proposals.append(proposal)
        self.process.wake()

    def end(self, error):
        self._closed = True
        self.engine.end(error)
        self.process.dead = True


class _Backend(ClientBackend):
    def __init__(self, process, addresses):
        self._process = process
        super().__init__(process.client, addresses, name=process.client.name)

    def begin_lifetime(self, timeout):
        super().begin_lifetime(timeout)
        exits.unregister(self)  # at exit, a stop would wait for virtual time that no longer advances

    def _stop_when_forgotten(self, loop):
        """Do nothing, because a simulated client is garbage collected together with its loop."""

    def _take_name(self, name):
        self._caller.rename(name, self._process.owner)

    def _make_loop(self):
        return _ClientLoop(self._process)
