"""The world of a group in virtual time: a simulation, which runs while a caller waits.

There is one thread. A call that waits lets the simulated members act, one event after the other, until it has its
answer or until its deadline has passed in virtual time; so no real time is spent on waiting, and the same seed gives
the same run.
What must not live here: the simulation itself (`coord.testing.simulation`), what users see (`coord.testing.group`).
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, NoReturn

from coord.api.caller import caller_of
from coord.api.coordinator import set_backend
from coord.engine.loop import Loop
from coord.engine.proposals import Maker, Proposal
from coord.engine.reads import Read
from coord.errors import ClosedError, CoordError, Unavailable
from coord.node import Node
from coord.options import Options
from coord.runtime.member import MemberBackend
from coord.runtime.member_config import MemberConfig
from coord.system.threads import Dispatcher, LoopFuture, Task, Waiter, Waits, attempt, fresh
from coord.testing.chance import stream
from coord.testing.hardware import Hardware
from coord.testing.network import Conditions, between
from coord.testing.process import Process, Watcher
from coord.testing.simulation import Simulation

#: A caller that waits for longer than this without a deadline has made a mistake, and gets an error.
_FOREVER_SECONDS = 600.0
#: How soon a member has the turn that a caller asks for.
_TURN_SECONDS = 0.001
#: A pause lasts this long and is renewed until `resume`, so what is planned for its end comes soon after `resume`.
_PAUSE_SECONDS = 0.1
#: 2026-01-01 00:00 UTC. Wall clocks start at a fixed date, so that schedules run at the same times in every test run.
_WALL_CLOCK_START = 1_767_225_600.0


class VirtualWaiter(Waiter):
    """Lets the simulation run until it has its answer."""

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
        return self._loop.world.wait(lambda: self._answered, limit, "this answer")


class VirtualFuture(LoopFuture):
    """`result` and `exception` let virtual time pass. Functions that wait for several futures are refused, because they
    would block the only thread."""

    def __init__(self, dispatcher: Dispatcher, world: VirtualWorld) -> None:
        super().__init__(dispatcher)
        self._world = world
        self._waiters = _Refusing()

    def result(self, timeout: float | None = None) -> Any:
        self._await(timeout)
        return super().result(0)

    def exception(self, timeout: float | None = None) -> BaseException | None:
        self._await(timeout)
        return super().exception(0)

    def _await(self, timeout: float | None) -> None:
        self._world.wait(self.done, timeout, "this result")


class VirtualEvent(threading.Event):
    """Lets the simulation run until it is set."""

    def __init__(self, world: VirtualWorld) -> None:
        super().__init__()
        self._world = world

    def wait(self, timeout: float | None = None) -> bool:
        return self._world.wait(self.is_set, timeout, "this event")


class _Refusing(list[Any]):
    """A future's waiters: `concurrent.futures.wait` and `as_completed` add one before they block the thread."""

    def append(self, waiter: Any) -> NoReturn:
        raise RuntimeError(
            "this group's time is virtual, and passes only in calls to it; wait() and as_completed() would sleep for "
            "ever: ask each future for its result(), or add a callback"
        )


class VirtualDispatcher(Dispatcher):
    """Runs callbacks as events of their own, one at a time for each member, as a thread for callbacks would."""

    def __init__(self, world: VirtualWorld) -> None:
        super().__init__("virtual")
        self._world = world
        self._waiting: deque[Task] = deque()
        self._busy = False

    def run(self, task: Task) -> None:
        self._waiting.append(task)
        if self._closed:
            self._run_all()
        else:
            self._world.simulation.timeline.after(0.0, self._run_all)

    def close(self) -> None:
        self._closed = True
        self._run_all()

    def join(self, timeout: float) -> None:
        """There is nothing to wait for: `close` has run every callback."""

    def _run_all(self) -> None:
        # A callback that waits lets time pass. Those queued behind it run after it.
        if self._busy:
            return
        self._busy = True
        try:
            while self._waiting:
                attempt(self._waiting.popleft())
        finally:
            self._busy = False


class _NoTransport:
    """Takes the place of the transport in a loop without sockets."""

    def abandon(self) -> None:
        """There is nothing to let go of: a forked child has a copy of everything, and disturbs no other process."""


class VirtualLoop(Loop):
    """The loop that a node's calls go through. Instead of a thread it has one process of the simulation."""

    def __init__(self, world: VirtualWorld, name: str) -> None:
        super().__init__(name, _NoTransport(), _not_built_here)  # type: ignore[arg-type]
        self.world = world
        self.dispatcher = VirtualDispatcher(world)
        self._back_off = stream(world.simulation.seed, "back off", name)

    # How callers tell the time and wait.

    def clock(self) -> float:
        return self.world.simulation.local_time(self.name)

    def wall_clock(self) -> float:
        return self.world.wall_clock_offsets[self.name] + self.world.now()

    def waiter(self) -> VirtualWaiter:
        return VirtualWaiter(self)

    def event(self) -> VirtualEvent:
        return VirtualEvent(self.world)

    def future(self) -> VirtualFuture:
        return VirtualFuture(self.dispatcher, self.world)

    def wait_for(self, waits: Waits, predicate: Callable[[], bool], seconds: float | None) -> None:
        self.world.wait(predicate, seconds, "this watch")

    def back_off(self, longest: float) -> None:
        self.world.wait(lambda: False, self._back_off.uniform(0, max(0.0, longest)))

    # What callers ask for.

    def start(self, timeout: float) -> None:
        self.world.check_thread()
        simulation = self.world.simulation
        problem = simulation.start(self.name)
        if problem is not None:
            self._problem = problem
            self._ready.set()
            raise problem
        self.process = simulation.processes[self.name]
        self._engine = self.process.replica
        self.started_at = simulation.timeline.now
        self._ready.set()

    def check(self) -> None:
        self.world.check_thread()
        super().check()

    def propose(
        self,
        maker: Maker,
        arguments: tuple[Any, ...],
        done: Callable[[Any], None],
        patience: float,
        expires_at: float = float("inf"),
    ) -> Proposal | None:
        made: list[Proposal] = []

        def propose() -> bool:
            self.check()
            proposal = self.process.propose(maker, arguments, done, expires_at)
            if proposal is not None:
                made.append(proposal)
            return proposal is not None

        return made[0] if self.world.wait(propose, patience) else None

    def read(self, read: Read) -> None:
        self.check()
        self.process.read(read)

    def call(self, function: Callable[[], Any], timeout: float) -> Any:
        """Call `function` between two turns, as on a real loop's thread."""
        self.check()
        simulation, process = self.world.simulation, self.process
        if not self.world.wait(lambda: process.dead or process.paused_until <= simulation.timeline.now, timeout):
            raise Unavailable(f"member {self.name!r} did not answer within {timeout:g} s: it is paused")
        self.check()
        result = function()
        self._want_turn()
        return result

    def post(self, function: Callable[[], None]) -> None:
        """Call `function` in the next turn; at once if there will be none."""
        if self._closed or self.process.dead:
            function()
            return
        self.process.calls.append(function)
        self._want_turn()

    def later(self, seconds: float, function: Callable[[], None]) -> None:
        simulation = self.world.simulation

        def act() -> None:
            if not self._closed and not self.process.dead:
                self.post(function)

        simulation.timeline.at(simulation.time_of(self.name, self.clock() + seconds), act)

    def executor(self, name: str) -> VirtualDispatcher:
        executor = VirtualDispatcher(self.world)
        self._executors = [*(other for other in self._executors if not other.closed), executor]
        return executor

    def when(self, condition: Callable[[], Any], deadline: float) -> Any:
        self.check()
        found: list[Any] = []

        def look() -> bool:
            value = condition()
            if value is not None:
                found.append(value)
            return value is not None or self.engine.failure is not None

        self.world.wait(look, deadline - self.clock())
        if not found and self.engine.failure is not None:
            raise fresh(self.engine.failure)
        return found[0] if found else None

    def must_not_wait(self) -> bool:
        return False  # there is one thread, and to wait is to let time pass

    def outlast(self, timeout: float | None = None) -> bool:
        return self.world.wait(lambda: self._closed, timeout, "the end of this member")

    def stop(self, timeout: float, *, end_session: bool = True) -> None:
        if self._closed:
            return
        self.world.check_thread()
        self._closed = True
        self._end_session = end_session
        self._stop_deadline = self.clock() + timeout
        if self.engine.failure is None:
            for _ in self._leave():
                pass  # its turns let time pass
        self.end(ClosedError(f"member {self.name!r} has been stopped"))

    def end(self, error: CoordError) -> None:
        """End the process, and give `error` to all callers that wait for it."""
        self._closed = True
        process = self.process
        if not process.dead:
            self.world.simulation.kill(self.name, power=False)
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
        for executor in [self.dispatcher, *self._executors]:
            executor.close()

    def _turn(self) -> None:
        """Let the process have its next turn."""
        process, turns = self.process, self.engine.counters.turns
        self._want_turn()
        self.world.wait(lambda: process.dead or self.engine.counters.turns != turns, 2 * _TURN_SECONDS)

    def _want_turn(self) -> None:
        """Ask for a turn a little later, so that time passes even if a caller asks again and again."""
        simulation = self.world.simulation
        simulation.want_turn(self.process, simulation.timeline.now + _TURN_SECONDS)


def _not_built_here(loop: Loop, rng: object) -> NoReturn:
    raise AssertionError("the simulation builds its replicas")


class _DiskWatcher(Watcher):
    """Checks that a restart finds what was written."""

    def started(self, process: Process) -> None:
        recovered = process.storage.recovered
        assert recovered is not None
        wrong = process.disk.compare(recovered)
        assert not wrong, f"the disk of member {process.name!r} holds something else than was written: {wrong}"


class VirtualBackend(MemberBackend):
    """A simulated member."""

    def __init__(self, node: Node, world: VirtualWorld) -> None:
        peers = world.simulation.addresses
        config = MemberConfig(
            name=node.name, bind=peers[node.name], peers=peers, group=node.group, options=node.options, registry=None
        )
        super().__init__(node, config)
        self._world = world

    def _make_loop(self, directory: object) -> VirtualLoop:
        return VirtualLoop(self._world, self.name)


class VirtualWorld:
    """Implements `coord.testing.group.World`."""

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
            seed, names, options, conditions=Conditions(), hardware=hardware, watcher=_DiskWatcher(), trace=trace
        )
        #: The newest process of each member.
        self.processes = self.simulation.processes
        #: The wall clock of each member, in seconds since 1970, minus the simulation's time.
        self.wall_clock_offsets = dict.fromkeys(names, _WALL_CLOCK_START)
        self._nodes: dict[str, Node] = {}
        self._thread = threading.get_ident()
        self._pauses: dict[str, Process] = {}

    def check_thread(self) -> None:
        if threading.get_ident() != self._thread:
            raise RuntimeError(
                "this group's time is virtual, and passes only in calls of the thread that made it; this is another "
                "thread: test code that has threads of its own with a group in real time"
            )

    def now(self) -> float:
        return self.simulation.timeline.now

    def start(self, name: str) -> Node:
        self._nodes[name] = node = Node(name, group=self.simulation.group, options=self.simulation.options[name])
        set_backend(node, VirtualBackend(node, self))
        return node.start()

    def kill(self, name: str) -> None:
        loop = caller_of(self._nodes[name]).running_loop()
        assert isinstance(loop, VirtualLoop)
        loop.end(ClosedError(f"member {name!r} was killed by the test"))

    def pause(self, name: str) -> bool:
        self._pauses[name] = self.processes[name]
        self.simulation.say(name, "is paused")
        self._keep_paused(name, self.processes[name])
        return True

    def _keep_paused(self, name: str, process: Process) -> None:
        if self._pauses.get(name) is process and not process.dead:
            process.paused_until = self.now() + _PAUSE_SECONDS
            self.simulation.timeline.after(_PAUSE_SECONDS / 2, self._keep_paused, name, process)

    def resume(self, name: str) -> None:
        self._pauses.pop(name, None)
        self.simulation.say(name, "is resumed")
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
        """Let events happen until `condition()` is true; False if it is not within `seconds` of virtual time."""
        self.check_thread()
        limit = _FOREVER_SECONDS if seconds is None else max(0.0, seconds)
        if self.simulation.run_until(condition, self.now() + limit):
            return True
        if seconds is None:
            raise RuntimeError(
                f"{what} was waited for without a timeout, and {_FOREVER_SECONDS:g} s of virtual time have passed: in "
                "one thread, nobody else is going to do it; plan it with after(), or give a timeout"
            )
        return False

    def close(self) -> None:
        for name, node in self._nodes.items():
            loop = caller_of(node).loop
            if isinstance(loop, VirtualLoop) and loop.running:
                loop.end(ClosedError(f"the group of member {name!r} was closed"))
