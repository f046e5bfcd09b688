"""Runs a test group in virtual time, as a simulation that advances while a caller waits.

There is only one thread. A blocking call runs simulation events until it gets its result or its deadline passes in
virtual time. Waiting therefore takes no real time, and the same seed reproduces the same run.
"""

import threading
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from contextvars import Context
from functools import partial
from typing import Any, NoReturn

from coord._backends.member import MemberBackend
from coord._backends.member_config import MemberConfig
from coord._client.loop import Loop
from coord._client.proposals import Maker, Proposal
from coord._client.reads import Read
from coord._concurrency.observed_events import ObservedEvent
from coord._concurrency.threads import Dispatcher, LoopFuture, Task, Waitable, Waiter, attempt, copy_error
from coord._coordinator.coordinator import set_backend
from coord._entry_points.node import Node
from coord._features.calls.caller import caller_of
from coord._features.running.enclosing import call_for, for_caller
from coord._lifecycle.serving import KitMode
from coord.errors import ClosedError, CoordError, Unavailable
from coord.options import Options
from coord.testing.hardware import Hardware
from coord.testing.network import NetworkConditions, between
from coord.testing.process import SimProcess, Watcher
from coord.testing.random_streams import stream
from coord.testing.simulation import Simulation

#: A wait without a timeout raises an error after this many virtual seconds, because it is probably a bug in the test.
_FOREVER_SECONDS = 600.0
#: The delay before a member runs a loop iteration that a caller requested.
_ITERATION_SECONDS = 0.001
#: A pause is extended in steps of this length until `resume`, so that deferred events run soon after `resume`.
_PAUSE_SECONDS = 0.1
#: 2026-01-01 00:00 UTC. Wall clocks start at a fixed date, so that schedules run at the same times in every test run.
_WALL_CLOCK_START = 1_767_225_600.0


class VirtualWaiter(Waiter):
    """A waiter that runs the simulation until its response arrives."""

    __slots__ = ("_answered", "_loop")

    def __init__(self, loop: VirtualLoop) -> None:
        self.answer: Any = None
        self._answered = False
        self._loop = loop

    def done(self, answer: Any) -> None:
        self.answer = answer
        self._answered = True

    def wait(self, seconds: float) -> bool:
        limit = None if seconds == float("inf") else seconds
        return self._loop.runtime.wait(lambda: self._answered, limit, "a response")

    wait_idle = wait


class VirtualFuture(LoopFuture):
    """A future that advances virtual time while `result` or `exception` waits.

    Waiting for several futures together raises an error, because that would block the only thread.
    """

    def __init__(self, dispatcher: Dispatcher, runtime: VirtualTimeRuntime) -> None:
        super().__init__(dispatcher)
        self._runtime = runtime
        self._waiters = _RejectingWaiters()

    def _await(self, timeout: float | None) -> None:
        self._runtime.wait(self.done, timeout, "this result")


class VirtualEvent(threading.Event):
    """An event whose `wait` runs the simulation until the event is set."""

    def __init__(self, runtime: VirtualTimeRuntime) -> None:
        super().__init__()
        self._runtime = runtime

    def wait(self, timeout: float | None = None) -> bool:
        return self._runtime.wait(self.is_set, timeout, "this event")


class _ObservedVirtualEvent(ObservedEvent, VirtualEvent):
    """The observed event of a loop that runs in virtual time."""


class _RejectingWaiters(list[Any]):
    """Replaces a future's list of waiters, and raises an error if a waiter is added.

    `concurrent.futures.wait` and `as_completed` add a waiter before they block, so they fail instead of blocking the
    thread.
    """

    def append(self, waiter: Any) -> NoReturn:
        raise RuntimeError(
            "wait() and as_completed() would block forever, because virtual time advances only during calls to the "
            "group. Call result() on each future, or add a callback."
        )


class VirtualDispatcher(Dispatcher):
    """Runs each callback as a separate simulation event. A member's callbacks run one at a time, as they would on a
    real callback thread."""

    def __init__(self, runtime: VirtualTimeRuntime) -> None:
        super().__init__("virtual")
        self._runtime = runtime
        self._waiting: deque[Task] = deque()
        self._busy = False

    def start(self) -> bool:
        return True

    def run(self, task: Task) -> None:
        self._waiting.append(task)
        if self._closed:
            self._run_all()
        else:
            self._runtime.simulation.timeline.after(0.0, self._run_all)

    def close(self) -> None:
        self._closed = True
        self._run_all()

    def join(self, timeout: float) -> None:
        """Return immediately, because `close` has already run every callback."""

    def _run_all(self) -> None:
        # A callback that waits lets time pass. Those queued behind it run after it.
        if self._busy:
            return
        self._busy = True
        try:
            while self._waiting:
                # As on a real thread, the callback does not inherit the context of the code that is waiting.
                Context().run(attempt, self._waiting.popleft())
        finally:
            self._busy = False


class _NoTransport:
    """Takes the place of the transport in a loop without sockets."""

    def abandon(self) -> None:
        """Do nothing. A forked child has its own copy of the simulation, and cannot affect other processes."""

    def why_not_listening(self) -> str:
        return ""


class VirtualLoop(Loop):
    """A node's loop that is backed by a simulated process instead of a thread."""

    is_virtual = True

    has_threads = False

    def __init__(self, runtime: VirtualTimeRuntime, name: str) -> None:
        super().__init__(name, _NoTransport(), _not_built_here, beat=float("inf"))  # type: ignore[arg-type]
        self.runtime = runtime
        self.dispatcher = VirtualDispatcher(runtime)
        self._back_off = stream(runtime.simulation.seed, "back off", name)

    # Clocks and waiting.

    def clock(self) -> float:
        return self.runtime.simulation.local_time(self.name)

    def wall_clock(self) -> float:
        return self.runtime.wall_clock_offsets[self.name] + self.runtime.now()

    def waiter(self) -> VirtualWaiter:
        return VirtualWaiter(self)

    def event(self) -> VirtualEvent:
        return VirtualEvent(self.runtime)

    def observed_event(self) -> ObservedEvent:
        return _ObservedVirtualEvent(self.runtime)

    def future(self) -> VirtualFuture:
        return VirtualFuture(self.dispatcher, self.runtime)

    def wait_for(self, waits: Waitable, predicate: Callable[[], bool], seconds: float | None) -> None:
        self.runtime.wait(predicate, seconds, "this watch")

    def back_off(self, longest: float) -> None:
        self.runtime.wait(lambda: False, self._back_off.uniform(0, max(0.0, longest)))

    # Requests from callers.

    def start(self, timeout: float) -> None:
        self.runtime.check_thread()
        simulation = self.runtime.simulation
        problem = simulation.start(self.name)
        if problem is not None:
            self._problem = problem
            self._ready.set()
            raise problem
        self.process = simulation.processes[self.name]
        self.process.replica.assessments.is_requested = True
        self._engine = self.process.replica
        self.process.replica.core.disable_follower_commit()  # see `Group`
        self.started_at = simulation.timeline.now
        self._ready.set()

    def check(self) -> None:
        self.runtime.check_thread()
        super().check()

    def propose(
        self,
        maker: Maker,
        arguments: tuple[Any, ...],
        done: Callable[[Any], None],
        timeout: float,
        expires_at: float = float("inf"),
    ) -> Proposal | None:
        made: list[Proposal] = []

        def propose() -> bool:
            self.check()
            proposal = self.process.propose(maker, arguments, done, expires_at)
            if proposal is not None:
                made.append(proposal)
            return proposal is not None

        return made[0] if self.runtime.wait(propose, timeout) else None

    def read(self, read: Read) -> None:
        self.check()
        self.process.read(read)

    def call(self, function: Callable[[], Any], timeout: float) -> Any:
        """Call `function` between two loop iterations, as a real loop's thread would."""
        self.check()
        simulation, process = self.runtime.simulation, self.process
        if not self.runtime.wait(lambda: process.dead or process.paused_until <= simulation.timeline.now, timeout):
            raise Unavailable(f"Member {self.name!r} did not respond within {timeout:g} s because it is paused.")
        self.check()
        process.replica.now = self.clock()
        result = function()
        self._schedule_iteration()
        return result

    def post(self, function: Callable[[], None]) -> None:
        """Call `function` in the next loop iteration, or immediately if the loop has stopped."""
        if self._closed or self.process.dead:
            function()
            return
        self.process.calls.append(function)
        self._schedule_iteration()

    def defer(self, function: Callable[[], Any]) -> None:
        self.post(function)

    def later(self, seconds: float, function: Callable[[], None]) -> None:
        simulation = self.runtime.simulation

        def act() -> None:
            if not self._closed and not self.process.dead:
                self.post(function)

        simulation.timeline.at(simulation.time_of(self.name, self.clock() + seconds), act)

    def executor(self, name: str) -> VirtualDispatcher:
        executor = VirtualDispatcher(self.runtime)
        # Virtual time does not run the periodic tasks, which would remove the closed executors.
        self._executors = {other: None for other in (*self._executors, executor) if not other.closed}
        return executor

    def when(self, condition: Callable[[], Any], deadline: float) -> Any:
        self.check()
        found: list[Any] = []

        def poll() -> bool:
            value = condition()
            if value is not None:
                found.append(value)
            return value is not None or self.engine.failure is not None

        self.runtime.wait(poll, deadline - self.clock())
        if not found and self.engine.failure is not None:
            raise copy_error(self.engine.failure)
        return found[0] if found else None

    def must_not_wait(self) -> bool:
        return False  # there is only one thread, and waiting just advances virtual time

    def wait_stopped(self, timeout: float | None = None) -> bool:
        return self.runtime.wait(lambda: self._closed, timeout, "this member to stop")

    def stop(self, timeout: float, *, end_session: bool = True) -> None:
        if self._closed:
            return
        self.runtime.check_thread()
        self._closed = True
        self._end_session = end_session
        self._stop_deadline = self.clock() + timeout
        if self.engine.failure is None:
            for _ in self._leave():
                pass  # each loop iteration advances virtual time
        self.end(ClosedError(f"{self.noun} {self.name!r} has been stopped"))

    def end(self, error: CoordError) -> None:
        """Kill the process, and fail all of its pending calls with `error`."""
        self._closed = True
        process = self.process
        if not process.dead:
            self.runtime.simulation.kill(self.name, power=False)
        process.replica.end(error)
        for proposal in process.proposals:
            process.replica.numbering.end(proposal.sequence)
            proposal.done(error)
        for read in process.reads:
            read.done(error)
        process.proposals, process.reads = [], []
        for call in process.calls:
            call()
        process.calls.clear()
        while self.at_end:
            self.at_end.pop(0)()
        for executor in [self.dispatcher, *self._executors]:
            executor.close()

    def _iterate(self) -> None:
        """Run the next loop iteration of the process."""
        process, turns = self.process, self.engine.counters.iterations
        self._schedule_iteration()
        self.runtime.wait(lambda: process.dead or self.engine.counters.iterations != turns, 2 * _ITERATION_SECONDS)

    def _schedule_iteration(self) -> None:
        """Schedule a loop iteration after a short delay, so that time advances even if a caller polls in a loop."""
        simulation = self.runtime.simulation
        simulation.schedule_iteration(self.process, simulation.timeline.now + _ITERATION_SECONDS)


def _not_built_here(loop: Loop, rng: object) -> NoReturn:
    raise AssertionError("A virtual loop must not build its engine, because the simulation creates the replicas.")


class DiskWatcher(Watcher):
    """Checks that a restarted process recovers the data that was written to its disk."""

    def started(self, process: SimProcess) -> None:
        recovered = process.storage.recovered
        assert recovered is not None
        wrong = process.disk.compare(recovered)
        assert not wrong, f"The disk of member {process.name!r} does not match what was written: {wrong}"


class VirtualBackend(MemberBackend):
    """A simulated member."""

    def __init__(self, node: Node, runtime: VirtualTimeRuntime) -> None:
        peers = runtime.simulation.addresses
        config = MemberConfig(
            name=node.name, bind=peers[node.name], peers=peers, group=node.group, options=node.options, registry=None
        )
        super().__init__(node, config)
        self._runtime = runtime

    def _make_loop(self, directory: object) -> VirtualLoop:
        return VirtualLoop(self._runtime, self.name)


class VirtualTimeRuntime:
    """Implements `coord.testing.group.GroupRuntime`."""

    virtual = True

    def __init__(
        self,
        names: Sequence[str],
        options: Mapping[str, Options],
        seed: int,
        trace: Callable[[str], None] | None,
    ) -> None:
        hardware = Hardware(sync_time=0.001, snapshot_time=0.005, segment_bytes=1 << 18)
        self.simulation = Simulation(
            seed, names, options, conditions=NetworkConditions(), hardware=hardware, watcher=DiskWatcher(), trace=trace
        )
        #: The newest process of each member.
        self.processes = self.simulation.processes
        #: The wall clock of each member, in seconds since 1970, minus the simulation's time.
        self.wall_clock_offsets = dict.fromkeys(names, _WALL_CLOCK_START)
        self._nodes: dict[str, Node] = {}
        self._thread = threading.get_ident()
        self._pauses: dict[str, SimProcess] = {}

    def check_thread(self) -> None:
        if threading.get_ident() != self._thread:
            raise RuntimeError(
                "A group in virtual time can only be used from the thread that created it, but it was called from "
                "another thread. To test multithreaded code, use a group in real time."
            )

    def now(self) -> float:
        return self.simulation.timeline.now

    def start(self, name: str) -> Node:
        self._nodes[name] = node = Node(name, group=self.simulation.group, options=self.simulation.options[name])
        caller_of(node).serving.test_kit = KitMode.GROUP
        set_backend(node, VirtualBackend(node, self))
        return node.start()

    def kill(self, name: str) -> None:
        loop = caller_of(self._nodes[name]).running_loop()
        assert isinstance(loop, VirtualLoop)
        loop.end(ClosedError(f"member {name!r} was killed by the test"))

    def pause(self, name: str) -> bool:
        self._pauses[name] = self.processes[name]
        self.simulation.trace_event(name, "is paused")
        self._keep_paused(name, self.processes[name])
        return True

    def _keep_paused(self, name: str, process: SimProcess) -> None:
        if self._pauses.get(name) is process and not process.dead:
            process.paused_until = self.now() + _PAUSE_SECONDS
            self.simulation.timeline.after(_PAUSE_SECONDS / 2, self._keep_paused, name, process)

    def resume(self, name: str) -> None:
        self._pauses.pop(name, None)
        self.simulation.trace_event(name, "is resumed")
        self.simulation.resume(name)

    def cut(self, links: Collection[tuple[str, str]]) -> None:
        self.simulation.cut(sorted(links))

    def partition(self, sides: Sequence[Collection[str]]) -> None:
        self.simulation.heal()
        for number, side in enumerate(sides):
            for other in sides[number + 1 :]:
                self.simulation.cut(between(sorted(side), sorted(other)))

    def heal(self) -> None:
        self.simulation.heal()

    def set_conditions(self, *, loss: float, delay: float) -> None:
        conditions = self.simulation.network.conditions
        conditions.loss, conditions.delay = loss, delay

    def wait(self, condition: Callable[[], object], seconds: float | None, what: str = "this") -> bool:
        """Run events until `condition()` is true. Return False if it is still false after `seconds` of virtual time."""
        self.check_thread()
        limit = _FOREVER_SECONDS if seconds is None else max(0.0, seconds)
        # The members run on this thread, but their checks are not those of a job that is waiting here.
        if call_for(None, partial(self.simulation.run_until, for_caller(condition), self.now() + limit)):
            return True
        if seconds is None:
            raise RuntimeError(
                f"A wait for {what} without a timeout has lasted {_FOREVER_SECONDS:g} s of virtual time. No other "
                "thread can end this wait. Schedule the action with after(), or pass a timeout."
            )
        return False

    def close(self) -> None:
        for name, node in self._nodes.items():
            loop = caller_of(node).loop
            if isinstance(loop, VirtualLoop) and loop.running:
                loop.end(ClosedError(f"the group of member {name!r} was closed"))
