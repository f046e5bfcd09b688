"""The background thread: the only place that reads the clock and drives transport, disk and engine.

Other threads hand it work and wait with a deadline; no other thread touches what it owns. It sets everything up,
reports that it is ready, and runs turn after turn until it is told to stop. Then it ends the session, hands leadership
over and closes everything. It ends by itself when the disk fails. Other threads also read the clock and wait through
the loop, so that a test can run one in virtual time (`coord.testing.virtual`).

What must not live here: what a turn does (`coord.member.replica`), what users see (`coord.node`).
"""

from __future__ import annotations

import heapq
import itertools
import math
import random
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from coord.engine.conditions import RESPONSE_SECONDS, Call, Conditions
from coord.engine.engine import Engine
from coord.engine.proposals import Maker, Proposal
from coord.engine.reads import Read
from coord.engine.shared_thread import Guest, Turns, share
from coord.errors import ClosedError, CoordError, Unavailable
from coord.system import logs
from coord.system.clock import clock
from coord.system.forks import Guard
from coord.system.green_threads import refuse_eventlet
from coord.system.interpreter import FEW, hurry, relax
from coord.system.threads import (
    Bell,
    Dispatcher,
    Event,
    LoopFuture,
    Waiter,
    WaitFor,
    awaited,
    fresh,
    is_awaited,
    start_thread,
    wait_for,
)
from coord.transports.base import Transport
from coord.transports.dialer import Dialer

_log = logs.Log("coord.host")

#: Frames taken in one turn.
_FRAMES_PER_TURN = 256
#: A turn is due so long after the last one even when nothing happens. Only a turn that is due can be late, and by that
#: a member notices that its host starves this thread; a follower that hears its leader has no other timers.
_BEAT_SECONDS = 0.25
#: Seconds between two rounds of `Loop.chores`, at least.
_CHORES_SECONDS = 0.9
#: How long `stop` waits at most until the log handlers have everything that was logged.
_FLUSH_SECONDS = 0.5
#: While stopping, how long a turn may sleep at most.
_LEAVING_SECONDS = 0.05
#: Seconds until it is tried again to start a thread, if the system had none to give.
_NO_THREAD_SECONDS = 0.5
#: A turn that starts this much later than it was due is logged.
_LATE_SECONDS = 0.5


class Loop:
    """Owns a transport and an engine. Other threads hand it work through three small queues."""

    def __init__(
        self,
        name: str,
        transport: Transport,
        build: Callable[[Loop, random.Random], Engine],
        *,
        beat: float = _BEAT_SECONDS,
    ) -> None:
        """beat: seconds for which the thread sleeps at most."""
        self.name = name
        self.transport = transport
        self.dispatcher = Dispatcher(f"coord-callbacks-{name}")
        self.started_at = 0.0
        #: Seconds by which the last turn came after it was due.
        self.lag = 0.0
        #: Seconds that the last turn took.
        self._worked = 0.0
        #: When the next turn is due, while the thread sleeps; infinite while it does not.
        self._due = math.inf
        self._beat, self._next_beat = beat, float("inf")
        self._build: Callable[[Loop, random.Random], Engine] | None = build
        #: What has to live as long as the thread does, though nobody else may refer to it any more.
        self.keeps: object = None
        self._engine: Engine | None = None
        self._proposals: deque[Proposal] = deque()
        self._reads: deque[Read] = deque()
        self._calls: deque[Callable[[], None]] = deque()
        self._conditions = Conditions()
        #: (when, a number to tell equals apart, function). Only the loop's thread touches it.
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._timer_numbers = itertools.count()
        self._executors: list[Dispatcher] = []
        #: Called on the loop's thread about once a second, in a turn that happens anyway.
        self.chores: list[Callable[[], None]] = []
        self._chores_due = -math.inf
        #: Called once on the loop's thread when it ends, or in a forked child.
        self.at_end: list[Callable[[], None]] = []
        self._ready = Event()
        self._ended = Event()
        #: The thread has ended, or `stop` has left it behind.
        self._gone = Event()
        self._problem: BaseException | None = None
        self._stop_deadline: float | None = None
        #: More frames may wait than one turn takes.
        self._flooded = False
        #: So much is under way that nothing is gained by hurrying.
        self._many = False
        self._closed = False
        self._end_session = True
        self._workers: set[threading.Thread] = set()
        self._sweeping = threading.RLock()
        #: Held while the thread works. A fork waits for it, since the thread's locks would stay locked in the child.
        self._still = Guard()
        self._thread = threading.Thread(target=self._run, name=f"coord-{name}", daemon=True)
        #: The loop is on the thread that clients share, which goes on without it; and it has had its last turn there.
        self._shares = self._left = False
        self._bell = Bell()

    # ----------------------------------------------------------------------------------------------------------------
    # How other threads tell the time and wait.

    clock = staticmethod(clock)
    #: Sleeps on a condition that the caller holds, until a predicate is true or a number of seconds has passed. Neither
    #: `clock` nor `wait_for` keeps a reference to the loop.
    wait_for: WaitFor = staticmethod(wait_for)

    def wall_clock(self) -> float:
        """Return the seconds since 1970, for schedules. Unlike `clock`, this may jump in either direction."""
        return time.time()

    def waiter(self) -> Waiter:
        """Made before a request is sent. Unavailable on a thread that others wait for."""
        if is_awaited():
            raise Unavailable(
                f"{self.name!r} was called on a thread of coord itself, as by a finalizer that the garbage collector "
                "runs there; nothing was sent, as nobody may wait there; have another thread do it, or use put_async"
            )
        return Waiter()

    def event(self) -> threading.Event:
        return Event()

    def future(self) -> LoopFuture:
        return LoopFuture(self.dispatcher)

    def back_off(self, longest: float) -> None:
        """Let others go first, for a random time up to `longest` seconds."""
        time.sleep(random.SystemRandom().uniform(0, max(0.0, longest)))

    # ----------------------------------------------------------------------------------------------------------------
    # For other threads.

    def start(self, timeout: float) -> None:
        """Set up, and return once the member runs. Raises what went wrong; Unavailable when it took too long."""
        refuse_eventlet()
        timeout = max(timeout, RESPONSE_SECONDS)
        deadline = self.clock() + timeout
        start_thread(self._thread, deadline)
        if not self._ready.wait(max(0.0, deadline - self.clock())):
            self.stop(0.0)
            raise Unavailable(f"member {self.name!r} was not ready within {timeout:g} s: a slow disk, or a long log")
        if self._problem is not None:
            self._thread.join()
            raise self._problem

    @property
    def engine(self) -> Engine:
        assert self._engine is not None, "not started"
        return self._engine

    @property
    def running(self) -> bool:
        return self._ready.is_set() and not self._closed and self._problem is None

    def check(self) -> None:
        """Raise the reason if this member or client has stopped."""
        engine = self._engine
        if engine is not None and engine.failure is not None:
            raise fresh(engine.failure)
        if self._closed or engine is None:
            raise ClosedError(f"member {self.name!r} has been stopped; start a new one")

    def disown(self, error: CoordError) -> None:
        """In a forked child, which lacks this loop's thread: let go of its sockets, and fail all calls with `error`."""
        if self._engine is not None:
            self._engine.failure = error
        self._closed = True
        self.transport.abandon()
        for act in self.at_end:
            act()

    def propose(
        self,
        maker: Maker,
        arguments: tuple[Any, ...],
        done: Callable[[Any], None],
        patience: float,
        expires_at: float = float("inf"),
    ) -> Proposal | None:
        """Put a command on its way; None when there is no room for more within `patience` seconds. See `Proposal` for
        `done` and `expires_at`."""
        proposal = self.begin(maker, arguments, done, patience, expires_at)
        if proposal is not None:
            self._proposals.append(proposal)
            self._wake()
        return proposal

    def begin(
        self,
        maker: Maker,
        arguments: tuple[Any, ...],
        done: Callable[[Any], None],
        patience: float,
        expires_at: float = float("inf"),
    ) -> Proposal | None:
        """`propose`, but the caller has to `send` the proposal, end it or give it up."""
        engine = self._engine
        if engine is None or engine.failure is not None or self._closed:
            self.check()
        assert engine is not None
        options = engine.options
        proposal = None
        try:
            proposal = engine.numbering.begin(
                maker,
                arguments,
                done,
                most=options.max_pending,
                max_bytes=options.max_batch_bytes,
                patience=patience,
                expires_at=expires_at,
            )
        finally:
            if proposal is None and engine.numbering.lags:
                self.post(engine.numbering.advance)
        return proposal

    def send(self, proposal: Proposal) -> None:
        self._proposals.append(proposal)
        self._wake()

    def _wake(self) -> None:
        """Have the thread look at what it was given; or answer that, if the thread has ended."""
        # In a forked child, no thread would restore the switch interval.
        if not self._many and not self._closed:
            hurry(self)
        self.transport.wake()
        if self._ended.is_set():
            self._sweep()

    def disk_progressed(self) -> None:
        """Called by the thread that syncs the disk."""
        if self._engine is None or self._engine.disk_progressed():
            self.transport.wake()

    def give_up(self, proposal: Proposal) -> bool:
        """The caller stops waiting. True: the command certainly never happens."""
        unsent = proposal.give_up()
        self.post(partial(self.engine.numbering.give_up, proposal.sequence))
        return unsent

    def read(self, read: Read) -> None:
        self.check()
        self._reads.append(read)
        self._wake()

    def call(self, function: Callable[[], Any], timeout: float) -> Any:
        """Run `function` on the loop's thread and return its result, or raise its exception. Raises Unavailable if the
        thread does not respond within `timeout`, or `RESPONSE_SECONDS` if that is longer."""
        self.check()
        if threading.current_thread() is self._thread:
            return function()
        call = Call(function, self.waiter())
        self.post(call.run)
        if not call.wait(timeout):
            seconds = max(timeout, RESPONSE_SECONDS)
            raise Unavailable(f"member {self.name!r} did not answer within {seconds:g} s: its thread is starved")
        return call.result()

    def when(self, condition: Callable[[], Any], deadline: float) -> Any:
        """Wait until `condition()` is not None, and return its value; None when `deadline` has passed. The loop's
        thread calls it after each turn, at least once even if `deadline` is in the past. Raises the reason if the
        member stops meanwhile."""
        (value,) = self._await(lambda: (condition(),), max(deadline - self.clock(), RESPONSE_SECONDS)) or (None,)
        if value is not None or (left := deadline - self.clock()) <= 0:
            return value
        return self._await(condition, left)

    def _await(self, condition: Callable[[], Any], seconds: float) -> Any:
        self.check()
        waiter = self.waiter()
        entry = (condition, waiter)
        self.post(partial(self._conditions.add, entry))
        if not waiter.wait(seconds):
            self.post(partial(self._conditions.discard, entry))
        if isinstance(waiter.answer, CoordError):
            raise fresh(waiter.answer)
        return waiter.answer

    def post(self, function: Callable[[], None]) -> None:
        """Run `function` on the loop's thread soon, and wait for nothing. After the end, the caller itself runs it."""
        self._calls.append(function)
        self._wake()

    def later(self, seconds: float, function: Callable[[], None]) -> None:
        """Like `post`, but `seconds` from now; never, if the loop ends before."""
        entry = (self.clock() + seconds, next(self._timer_numbers), function)
        self.post(lambda: heapq.heappush(self._timers, entry))

    def executor(self, name: str) -> Dispatcher:
        """A new dispatcher, which runs users' code one after the other, on its own thread from the first task on."""
        executor = Dispatcher(f"coord-{name}")
        self._executors = [other for other in self._executors if not other.closed]
        self._executors.append(executor)
        return executor

    def stop(self, timeout: float, *, end_session: bool = True) -> None:
        """End the session, hand leadership over, and close everything. Returns within about `timeout` whatever happens:
        a thread that hangs in the disk is left behind, and ends once it wakes. Without `end_session`, the session stays
        open until its ttl is over."""
        self.stop_soon(timeout, end_session=end_session)
        if not is_awaited() and not self._join(clock() + timeout + 2.0):
            _log.warning("%s: its thread is still busy after %g s and is left behind", self.name, timeout + 2.0)
        if self._stop_deadline is not None and not is_awaited():
            self.dispatcher.join(max(0.0, self._stop_deadline - self.clock()))
        logs.flush(_FLUSH_SECONDS)
        self._gone.set()

    def _join(self, deadline: float) -> bool:
        """Wait for the last turn, and for the end of the thread unless other clients need it."""
        if not self._thread.is_alive() and not self._shares:
            return True
        if not self._bell.wait_for(lambda: self._left, deadline - clock()):
            return False
        if not self._shares:
            self._thread.join(max(0.0, deadline - clock()))
        return True

    def stop_soon(self, timeout: float, *, end_session: bool = True) -> None:
        """`stop`, without waiting for it."""
        if not self._closed:
            self._end_session = end_session
            self._stop_deadline = self.clock() + timeout
            self._closed = True
        # Also if it was told before: a signal handler may have interrupted that call just here.
        self.transport.wake()

    def must_not_wait(self) -> bool:
        """Whether the present thread is one of the loop's own, or runs an event loop."""
        if is_awaited() or threading.current_thread() is self.dispatcher.thread:
            return True
        asyncio = sys.modules.get("asyncio")
        return asyncio is not None and asyncio._get_running_loop() is not None

    def outlast(self, timeout: float | None = None) -> bool:
        """Wait until the thread has ended, or `stop` has left it behind; None: for ever. `check` then says why."""
        return self._gone.wait(timeout)

    def background(self, task: Callable[[], Callable[[], None]]) -> None:
        """Run `task` on a thread of its own, then what it returns on the loop's. A task that raises ends the member.
        From the loop's thread. If the system has no thread to give now, the task waits until it has."""

        def work() -> None:
            try:
                finish = task()
            except Exception as error:
                finish = partial(_raise, error)
            self._calls.append(finish)
            self._workers.discard(threading.current_thread())
            self.transport.wake()

        thread = threading.Thread(target=work, name=f"coord-snapshot-{self.name}", daemon=True)
        self._workers.add(thread)
        try:
            thread.start()
        except RuntimeError as error:
            self._workers.discard(thread)
            _log.warning("%s: no thread can be started now: %s; trying again", self.name, error)
            self.later(_NO_THREAD_SECONDS, partial(self.background, task))

    # ----------------------------------------------------------------------------------------------------------------
    # The thread.

    def _run(self) -> None:
        with awaited():
            turns = self._live()
            with suppress(StopIteration):
                seconds = next(turns)
                if isinstance(self.transport, Dialer):
                    self._shares = True
                    if share(Guest(turns, self.transport, self._moved, self._has_left, self.at_end)):
                        return
                while True:
                    seconds = turns.send(seconds)
            self._has_left(True)

    def _moved(self) -> None:
        self._thread = threading.current_thread()

    def _has_left(self, thread_ends: bool) -> None:
        self._shares = not thread_ends
        self._left = True
        self._bell.ring()

    def _live(self) -> Turns:
        try:
            self._set_up()
        except BaseException as error:
            self._problem = error if isinstance(error, Exception) else CoordError(f"start was interrupted: {error!r}")
            self._let_go()
            self._ready.set()
            return
        self._ready.set()
        engine, transport = self.engine, self.transport
        try:
            transport.poll((yield 0.0))
            while self._stop_deadline is None and engine.failure is None:
                if (seconds := self._turn()) is not None:
                    transport.poll((yield seconds))
            if engine.failure is None:
                for seconds in self._leave():
                    transport.poll((yield seconds))
        except GeneratorExit:
            raise  # in a forked child, or at the interpreter's end: nothing here is its to close
        except BaseException as error:
            # A bug in coord or below it: better a dead member than a half-alive one that still answers heartbeats.
            _log.exception("%s: stopped by an internal error", self.name)
            failure = CoordError(f"member stopped by an internal error, please report it: {error!r}")
            logs.clean_up(_log, partial(engine.end, failure))
        self._let_go()

    def _set_up(self) -> None:
        # Not seeded from anything shared: two members must not draw the same timeouts.
        rng = random.Random(int.from_bytes(random.SystemRandom().randbytes(16), "little"))
        self.transport.start()
        assert self._build is not None, "it starts once"
        self._engine = self._build(self, rng)
        # So that a client to which nobody refers any more can be told from one in use.
        self._build = None
        self._engine.counters.transport_dropped = self.transport.dropped()
        self.started_at = time.time()
        self._next_beat = clock() + self._beat
        self._turn()

    def _turn(self) -> float | None:
        """One turn of the engine. Returns the seconds to sleep at most; None: go on without a look at the transport."""
        engine, began = self._engine, clock()
        assert engine is not None
        self.lag = 0.0
        if began > self._due or began > self._next_beat:
            # The beat may have fallen due while the thread worked, and counts too.
            self._note_lag(began - min(self._due, self._next_beat))
        self._next_beat = beat = began + self._beat
        if not self._many:
            hurry(self)
        with self._still.lock:
            due = self._work()
        now = clock()
        self._worked = worked = now - began
        engine.counters.busy += worked
        if due is None:
            self._due = math.inf
            # In a flood not only frames count: connections come and go. And other clients want their turn.
            return 0.0 if self._flooded or self._shares else None
        under_way = engine.under_way
        self._many = under_way > FEW
        if self._many or not under_way:
            relax(self)
        if due > beat:
            due = beat
        self._due = due if due > now else now
        return self._due - now

    def _note_lag(self, lag: float) -> None:
        self.lag = lag
        self.engine.counters.late(lag)
        if lag > _LATE_SECONDS:
            cause = "the host keeps its interpreter or processor busy"
            if self._worked > lag / 2:
                cause = f"its last turn took {self._worked:.2f} s: it had much to do, as with a long log, or {cause}"
            _log.warning("%s: woke %.2f s late; %s", self.name, lag, cause)

    def _do_chores(self, now: float) -> None:
        self._chores_due = now + _CHORES_SECONDS
        for executor in (self.dispatcher, *self._executors):
            executor.go_on()  # the system may have had no thread to give before
        for chore in self.chores:
            chore()

    def _work(self) -> float | None:
        """Do all there is to do. Returns when the next turn is due at the latest; None: now."""
        engine, transport = self._engine, self.transport
        assert engine is not None
        while self._calls:
            count = len(self._calls)
            # Calls and timers run before `engine.turn`, and must not see the time at which the thread went to sleep.
            engine.now = clock()
            # If a thread began a write and then posted a call, the write goes before what the call submits.
            if self._proposals:
                engine.enqueue(_drain(self._proposals))
            for _ in range(count):
                self._calls.popleft()()
                if engine.failure is not None:
                    return None
        timers = self._timers
        while timers and timers[0][0] <= (now := clock()):
            engine.now = now
            heapq.heappop(timers)[2]()
        frames = transport.receive(_FRAMES_PER_TURN)
        proposals = _drain(self._proposals) if self._proposals else ()
        reads = _drain(self._reads) if self._reads else ()
        now = clock()
        due = engine.turn(now, frames, transport.events(), proposals, reads)
        if now >= self._chores_due:
            self._do_chores(now)
        if self._conditions.awaited:
            self._conditions.look()
        self._flooded = len(frames) == _FRAMES_PER_TURN
        if self._flooded or self._proposals or self._reads or self._calls or engine.failure is not None:
            return None
        return min(due, timers[0][0]) if timers else due

    def _leave(self) -> Iterator[float]:
        """End the session and hand leadership over, as long as there is time. Yields seconds to sleep."""
        engine = self.engine
        # What callers asked for before the stop goes first.
        self._turn()
        yield 0.0
        if self._end_session:
            yield from self._turn_until(lambda: not engine.close_session())
        if engine.hand_over():
            yield from self._turn_until(lambda: engine.handed_over() is not None)

    def _turn_until(self, over: Callable[[], bool]) -> Iterator[float]:
        """Run turns until `over()`, but stop when time is up or the group cannot be expected to answer."""
        assert self._stop_deadline is not None
        while not over() and self.engine.may_decide() and self.clock() < self._stop_deadline:
            seconds = self._turn()
            if not over():
                yield min(seconds or 0.0, _LEAVING_SECONDS)

    def _let_go(self) -> None:
        self._closed = True
        engine, patience = self._engine, 0.0
        if engine is not None:
            if engine.failure is None and self._stop_deadline is not None:
                patience = self._stop_deadline - self.clock()
            logs.clean_up(_log, partial(engine.end, ClosedError(f"member {self.name!r} has been stopped")))
        # From here on, callers' threads themselves run what they post.
        self._ended.set()
        for worker in list(self._workers):
            worker.join(2.0)
        close_engine = [partial(engine.close, patience)] if engine is not None else []
        executors = [executor.close for executor in (self.dispatcher, *self._executors)]
        logs.clean_up(_log, self._sweep, *self.at_end, self.transport.close, *close_engine, *executors)
        self._gone.set()

    def _sweep(self) -> None:
        """Answer what came too late. Nothing of it was sent, except as a side call."""
        error = (self._engine and self._engine.failure) or ClosedError(f"member {self.name!r} has been stopped")
        # The loop's thread and late callers may come here at the same time.
        with self._sweeping:
            for proposal in _drain(self._proposals):
                self.engine.numbering.end(proposal.sequence)
                proposal.done(proposal.error_at_end(error))
            for read in _drain(self._reads):
                read.done(error)
            while self._calls:
                self._calls.popleft()()
            self._conditions.end(error)
        relax(self)


def _raise(error: Exception) -> None:
    raise error


def _drain(items: deque[Any]) -> list[Any]:
    """Everything queued now; what other threads add meanwhile waits for the next turn."""
    if len(items) == 1:
        return [items.popleft()]
    return [items.popleft() for _ in range(len(items))]
