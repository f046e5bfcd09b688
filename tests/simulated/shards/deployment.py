"""Simulated members, and workers that share items as their clients. Safety is checked after every worker event."""

import math
import traceback
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from unittest import mock

import coord
from coord._logs.logs import Log
from coord.testing.hardware import Hardware
from coord.testing.network import NetworkConditions, between
from coord.testing.random_streams import stream
from coord.testing.simulation import Simulation
from coord.testing.virtual import DiskWatcher
from coord.transports.base import UP
from support.client_process import ClientProcess, identify_greenlets_as_threads

#: The defaults, with fewer heartbeats to simulate.
OPTIONS = coord.Options(heartbeat=0.3)


@dataclass(eq=False)
class Call:
    """One call of a worker's `on_assigned` function. Times are seconds of the simulation."""

    worker: Worker
    shard: coord.Shard
    token: int
    started_at: float
    stopping_at: float = math.inf
    returned_at: float = math.inf

    def __repr__(self):
        times = f"{self.started_at:.3f} to {self.returned_at:.3f} s"
        return f"<item {self.shard.item!r} on {self.worker.name}, token {self.token}, {times}>"


class Worker:
    """A process whose function waits for `stopping`, and returns `linger(item)` seconds later."""

    def __init__(self, deployment, name, linger, arguments):
        self.name, self.arguments = name, arguments
        self.process = ClientProcess(deployment.simulation, name, OPTIONS, self._check)
        self.client = self.process.client
        self.shards = None
        self.is_leaving = False
        self._deployment, self._linger = deployment, linger
        #: The calls whose shard has not ended for certain.
        self._open = []
        self.process.spawn(self._start)

    def items(self):
        """Return the items that this worker holds and works on."""
        return [] if self.process.dead else [call.shard.item for call in self._open if _is_working(call)]

    def _start(self):
        self.client.start(timeout=600)
        self.shards = self.client.shards("mail", **self.arguments)
        self.shards.on_assigned(self._work)

    def _work(self, shard):
        call = Call(self, shard, shard.token, self.process.now())
        self._open.append(call)
        self._deployment.calls.append(call)
        self._check_call(call)
        shard.stopping.wait()
        call.stopping_at = self.process.now()
        self.process.sleep(self._linger(shard.item))
        call.returned_at = self.process.now()

    def _check(self):
        self._open = [call for call in self._open if call.shard.held() or not call.shard.lost.is_set()]
        for call in self._open:
            self._check_call(call)
        # The recipe would swallow an exception in `_work`, so violations are raised here.
        assert not self._deployment.violations, self._deployment.violations[0]

    def _check_call(self, call):
        holders, violations = self._deployment.holders, self._deployment.violations
        previous = holders.get(call.shard.item)
        if previous is call or not call.shard.held():
            return
        if previous is not None and previous.shard.held():
            violations.append(f"two holders: {previous} and {call}")
        if previous is not None and call.token <= previous.token:
            violations.append(f"the token did not rise: {previous}, then {call}")
        for other in holders.values() if self._deployment.has_several_layouts else ():
            if other.worker.layout != self.layout and other.shard.held():
                violations.append(f"two layouts: {other.worker.layout} {other} and {self.layout} {call}")
        holders[call.shard.item] = call

    @property
    def layout(self):
        return self.arguments.get("count") or self.arguments["prefix"]


def _is_working(call):
    return call.returned_at == math.inf and call.shard.held()


class Deployment:
    """A context manager. `arguments` are the default arguments of every worker's `shards()` call."""

    def __init__(self, seed=0, *, members=3, trace=None, **arguments):
        self.members = tuple("abc"[:members])
        self.rng = stream(seed, "deployment")
        self.simulation = Simulation(
            seed,
            self.members,
            dict.fromkeys(self.members, OPTIONS),
            conditions=NetworkConditions(delay=0.001),
            hardware=Hardware(sync_time=0.001, snapshot_time=0.005, segment_bytes=1 << 18),
            watcher=DiskWatcher(),
            trace=trace,
        )
        self.calls, self.violations = [], []
        #: The newest call that held each item.
        self.holders = {}
        self.has_several_layouts = False
        self._arguments, self._workers, self._observer = arguments, [], None
        for member in self.members:
            self.simulation.start(member)

    def __enter__(self):
        self._patches = ExitStack()
        identify_greenlets_as_threads(self._patches)
        self._patches.enter_context(mock.patch.object(Log, "exception", self._record_exception))
        return self

    def __exit__(self, *exception):
        for process in self.simulation.processes.values():
            if isinstance(process, ClientProcess):
                process.unwind()
        self._patches.close()

    def _record_exception(self, message, *arguments, **fields):
        self.violations.append(f"{message % arguments}\n{traceback.format_exc()}")

    # Workers and faults.

    @property
    def workers(self):
        """The workers that are neither dead nor leaving."""
        return [worker for worker in self._workers if not worker.process.dead and not worker.is_leaving]

    @property
    def observer(self):
        """A client that is not a worker."""
        if self._observer is None:
            self._observer = ClientProcess(self.simulation, "observer", OPTIONS).client.start()
        return self._observer

    def add(self, *, linger=lambda item: 0.0, **arguments):
        """Start a worker, without waiting for it."""
        worker = Worker(self, f"w{len(self._workers):02}", linger, {**self._arguments, **arguments})
        self._workers.append(worker)
        self.has_several_layouts |= worker.layout != self._workers[0].layout
        return worker

    def start(self, number, **arguments):
        """Start `number` workers, and wait until the items are spread evenly."""
        workers = [self.add(**arguments) for _ in range(number)]
        self.wait_until_even()
        return workers

    def stop(self, worker):
        """Start a clean stop, without waiting for it."""

        def stop():
            worker.process.wait(lambda: worker.shards is not None, None)
            worker.client.stop()

        worker.is_leaving = True
        self.simulation.trace_event(worker.name, "stops")
        worker.process.spawn(stop)

    def kill(self, worker):
        """Kill the worker together with its host: no member learns of it before the session expires."""
        self.simulation.trace_event(worker.name, "is killed")
        worker.process.dead = True

    def isolate(self, names, seconds):
        """Partition the named members and workers from all others for `seconds`."""
        links = between(names, [name for name in self.simulation.names if name not in names])
        self.simulation.trace_event(names[0], f"is partitioned for {seconds:.2f} seconds, in {names}")
        self.simulation.cut(links)
        self.simulation.timeline.after(seconds, self.simulation.network.restore, links)

    def restart_member(self, member):
        self.simulation.start(member)
        for process in self.simulation.alive():
            if isinstance(process, ClientProcess):
                process.queue_peer_event(UP, member)

    # Observations.

    @property
    def now(self):
        return self.simulation.timeline.now

    def owners(self):
        """Return the name of the worker that works on each item, without the items that have none."""
        return {item: worker.name for worker in self._workers for item in worker.items()}

    def loads(self):
        """Return the sorted numbers of items of the workers."""
        return sorted(len(worker.items()) for worker in self.workers)

    def moves(self, since):
        """Return how often each item got an owner since the time `since`."""
        return Counter(call.shard.item for call in self.calls if call.started_at >= since)

    def handovers(self):
        """Return the seconds from the return of each function to the next call for the same item."""
        last, gaps = {}, []
        for call in self.calls:
            if call.shard.item in last:
                gaps.append(call.started_at - last[call.shard.item].returned_at)
            last[call.shard.item] = call
        return gaps

    def planner(self):
        name = self.observer.election("shards:mail").leader().name
        return next(worker for worker in self._workers if worker.name == name)

    def log_index(self):
        return max(self.simulation.processes[member].replica.machine.applied_index for member in self.members)

    # Time.

    def run(self, seconds):
        self.simulation.run_until(bool, self.now + seconds)

    def wait_until(self, condition, seconds=120, step=0.05):
        """Check `condition` every `step` seconds, and return the seconds until it was true."""
        started_at = self.now
        while not condition():
            assert self.now - started_at < seconds, f"timeout after {seconds} s; loads {self.loads()}: {self.owners()}"
            self.run(step)
        return self.now - started_at

    def wait_until_even(self, total=None, seconds=120):
        """Wait until `total` items, by default `count`, are spread evenly. Return the seconds that it took."""

        def is_even():
            loads = self.loads()
            return sum(loads) == (self._arguments["count"] if total is None else total) and loads[-1] - loads[0] <= 1

        return self.wait_until(is_even, seconds)
