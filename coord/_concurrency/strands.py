"""Runs a procedure that waits, either on a thread of its own or together with others on a shared thread.

The procedure is a generator. It yields a `Wait`, or a function that may block, whose exception is raised at the
`yield`. `run` performs these steps on the current thread. `SharedThread` runs the procedure as a *strand*, which has
its own context and `strand_id`, but needs no thread while it waits.
"""

import math
import queue
import threading
from collections.abc import Callable, Generator
from contextlib import suppress
from contextvars import Context
from functools import partial

from coord._concurrency.callback_scope import call_in_scope, callback_scope
from coord._concurrency.threads import new_strand_id, running_strand
from coord._logs.logs import Log
from coord._platform.clock import clock
from coord._platform.interrupts import reraise_interrupt
from coord._platform.own_threads import new_thread

_log = Log("coord.host")

type Step = Callable[[], object]
type Procedure[T] = Generator[Step, None, T]


class Wait:
    """A step that lasts until `is_over` returns true. That is checked after each `notify`, and every `seconds`."""

    def __init__(self, is_over: Callable[[], bool], seconds: float = 3600.0) -> None:
        self.is_over = is_over
        self.seconds = seconds
        self.wake: Callable[[], None] = lambda: None

    def notify(self, *ignored: object) -> None:
        """Report that `is_over` may have become true. Thread-safe, and never blocks."""
        self.wake()

    def __call__(self) -> None:
        """Block the current thread until the wait is over."""
        woken: queue.SimpleQueue[None] = queue.SimpleQueue()
        self.wake = partial(woken.put, None)
        while not self.is_over():
            with suppress(queue.Empty):
                woken.get(timeout=self.seconds)


def run[T](procedure: Procedure[T]) -> T:
    """Run `procedure` on the current thread, and return its result."""
    try:
        step = next(procedure)
        while True:
            step = _perform(procedure, step)
    except StopIteration as end:
        result: T = end.value
        return result


def _perform(procedure: Procedure[object], step: Step) -> Step:
    """Call `step`, and return the procedure's next step."""
    try:
        step()
    except BaseException as error:
        return procedure.throw(error)
    return next(procedure)


class _Strand:
    def __init__(self, procedure: Procedure[None]) -> None:
        self._procedure = _in_scope(procedure)
        self._context = Context()
        self._id = new_strand_id()

    def advance(self, step: Step = lambda: None) -> Step | None:
        """Call `step`, and return the next step, or None at the end."""
        with running_strand(self._id):
            try:
                return self._context.run(_perform, self._procedure, step)
            except StopIteration:
                return None


def _in_scope(procedure: Procedure[None]) -> Procedure[None]:
    try:
        with callback_scope():
            yield from procedure
    except BaseException as error:  # one strand must not end the shared thread
        _log.failure(error, "A leader or shard function has ended with an exception.")


class SharedThread:
    """Runs any number of strands on one thread, which exists only while there is a strand.

    The thread has its own timer, because a strand must also end after the coordinator's loop has stopped.
    """

    def __init__(self, name: str) -> None:
        self._name = f"coord-{name}"
        self._calls: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        #: Guards `_started`, the number of strands that the current thread was given.
        self._lock = threading.RLock()
        self._started = 0
        #: Only that thread uses the attributes below.
        self._ended = 0
        self._waits: dict[_Strand, Wait] = {}
        self._check_at = math.inf

    def start(self, procedure: Procedure[None]) -> bool:
        """Start `procedure` as a strand. Return False, and leave it unstarted, if no thread can be started."""
        with self._lock:
            if not self._started and not self._start_thread(self._serve):
                return False
            self._started += 1
        self._calls.put(partial(self._resume, _Strand(procedure)))
        return True

    def _start_thread(self, function: Callable[[], None]) -> bool:
        try:
            new_thread(function, name=self._name).start()
        except RuntimeError as error:
            reraise_interrupt(error)
            return False
        return True

    def _serve(self) -> None:
        while True:
            self._serve_next()
            with self._lock:
                if self._started == self._ended:
                    self._started = self._ended = 0
                    self._check_at = math.inf
                    return

    def _serve_next(self) -> None:
        if (seconds := self._check_at - clock()) <= 0:
            self._check_at = math.inf
            for strand in list(self._waits):
                self._check(strand)
            return
        try:
            call = self._calls.get(timeout=None if seconds == math.inf else seconds)
        except queue.Empty:
            return
        call()

    def _check(self, strand: _Strand) -> None:
        if (wait := self._waits.get(strand)) is None:
            return
        if wait.is_over():
            del self._waits[strand]
            self._resume(strand)
        else:
            self._check_at = min(self._check_at, clock() + wait.seconds)

    def _resume(self, strand: _Strand) -> None:
        self._schedule(strand, strand.advance())

    def _schedule(self, strand: _Strand, step: Step | None) -> None:
        if step is None:
            self._ended += 1
        elif isinstance(step, Wait):
            self._waits[strand] = step
            step.wake = partial(self._calls.put, partial(self._check, strand))
            step.wake()
        elif not self._start_thread(block := partial(self._block, strand, step)):
            block()  # at the thread limit, the other strands must wait

    def _block(self, strand: _Strand, step: Step) -> None:
        self._calls.put(partial(self._schedule, strand, strand.advance(partial(call_in_scope, step))))
