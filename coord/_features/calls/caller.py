"""The request path shared by all handles: the caller's thread sends a request, waits, and interprets the response."""

import math
import os
import threading
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Literal, NoReturn, Protocol, runtime_checkable

from coord._client.conditions import RESPONSE_SECONDS
from coord._client.loop import Loop
from coord._client.proposals import EXPIRED, WITHDRAWN, Maker
from coord._client.stop_state import StopPhase
from coord._client.view import ConfigReader, ConsensusView, GroupView, timeout_error
from coord._concurrency.threads import copy_error
from coord._consensus.machine.commands import WINDOW
from coord._durations import deadline_after, in_seconds, remainder, whole_wait
from coord._features.calls import steps
from coord._features.calls.config_writes import check_max_age, check_revision
from coord._features.calls.status import Status
from coord._features.running import lost_terms
from coord._features.running.background import BackgroundWork
from coord._lifecycle.lifecycle import Lifecycle, State
from coord._lifecycle.serving import Serving
from coord._platform import forks
from coord._platform.clock import clock
from coord._platform.statements import InterruptSafeCondition
from coord.errors import (
    ClosedError,
    CoordError,
    ErrorKind,
    ForkedError,
    OutcomeUnknown,
    QueueFull,
    Unavailable,
    Unsupported,
    kind_of,
    not_ready,
    with_kind,
)
from coord.options import Options

type Feature = Literal["cluster", "registers", "transactions"]


class Registration(Protocol):
    """A handle or callback that keeps state for one lifetime of its coordinator. A restart or a fork starts another."""

    def _carry_over(self, forked: bool) -> None:
        """Drop the state of the previous lifetime, and pass any work that must resume to `Caller.when_started`.

        forked: true in a child's fork hook, and false after a stop. In the fork hook, locks of other threads may be
            held forever, so the method must not block or call the application.
        """


@runtime_checkable
class _Inheritable(Protocol):
    """A registration with state that a forked child continues, but a restart does not."""

    def _ends_at_stop(self) -> bool:
        """Return whether the registration currently has such state."""


@runtime_checkable
class _Diagnosing(Protocol):
    """An engine that knows why it cannot answer requests."""

    @property
    def problem(self) -> str: ...


class Jobs:
    """The running jobs of one coordinator, for which a stop waits."""

    def __init__(self) -> None:
        #: Guards the other attributes. A stop starts while holding it, so each run is either awaited or rejected.
        self.condition = InterruptSafeCondition()
        #: The ids of the threads that are running jobs, by run.
        self.threads: dict[object, int] = {}
        #: For each run, the name of its lock, and the thread or task that executes its function.
        self.executing: set[tuple[str, object]] = set()

    @contextmanager
    def awaited(self) -> Iterator[None]:
        """Make `stop` wait for the current thread until the `with` block ends."""
        run = object()
        with self.condition:
            self.threads[run] = threading.get_ident()
        try:
            yield
        finally:
            with self.condition:
                del self.threads[run]
                self.condition.notify_all()


class Caller:
    """Sends requests to the group on behalf of a coordinator's handles. Features keep their state in a `CallerVar`."""

    #: The view through which handles read the group's state. Set once there is a loop.
    view: GroupView
    #: On a client, the function that sends a write inline. See `coord._features.calls.inline_caller`.
    inline_write: steps.InlineWrite | None = None

    def __init__(
        self, name: str, group: str, options: Options, status: Callable[[], Status], owner: str | None = None
    ) -> None:
        """Create a caller.

        status: returns the coordinator's status.
        owner: the name of the session's owner. Defaults to `name`.
        """
        self.group = group
        self.options = options
        self.default_timeout = options.default_timeout
        self.status = status
        #: Features that the backend lacks, each with the message of its error.
        self.unsupported: Mapping[Feature, str] = {}
        #: The backend has one write in flight at a time, so a burst of writes delays all later ones.
        self.writes_serially = False
        self.rename(name, owner if owner is not None else name)
        self.lifecycle = Lifecycle(self)
        self._registrations: forks.WeakOrderedSet[Registration] = forks.WeakOrderedSet()
        self._kept: set[Registration] = set()
        #: The values of each `CallerVar` that outlasts a lifetime.
        self._lasting_values: dict[object, Any] = {}
        self.serving = Serving()
        #: The application has declared a schedule, a leader hook or a shard function.
        self.declares_work = False
        #: Returns the work that a stop ends. `Coordinator` sets this.
        self.background_work: Callable[[], list[BackgroundWork]] = list
        self._reset()

    def rename(self, name: str, owner: str) -> None:
        """Set the coordinator's name and its session owner's name. Call this only before the coordinator starts."""
        self.name, self.owner = name, owner

    def register(self, registration: Registration, *, keep: bool = False) -> None:
        """Keep `registration` active after each restart and fork. It is referenced weakly unless `keep` is true."""
        self._registrations.add(registration)
        if keep:
            self._kept.add(registration)

    def reset_lifetime(self, forked: bool) -> None:
        """Reset to the unstarted state after a stop or fork, and carry the registrations over to the next lifetime."""
        registrations = self._registrations.all()
        self._reset()
        for registration in registrations:
            registration._carry_over(forked)

    def loses_state_at_stop(self) -> bool:
        """Return whether a restart would end something: a hold, a watch, a membership or an ephemeral key."""
        if self._owns_state or ((loop := self.loop_with_engine) is not None and loop.local.requests.held):
            return True
        return any(isinstance(each, _Inheritable) and each._ends_at_stop() for each in self._registrations.all())

    def _reset(self) -> None:
        #: `keep_running` has been called.
        self._owns_state = False
        #: A read has timed out while it waited for the start. Each attempt to start has a new loop.
        self.has_failed_start = False
        self.pid = os.getpid()
        self.loop: Loop | None = None
        #: Functions to call once there is a loop, each with its `activity` and `served`.
        self._waiting_for_start: deque[tuple[Callable[[Loop], None], str, bool]] = deque()
        self.serving.reset()
        self.jobs = Jobs()
        #: The values of each `CallerVar` that is reset for each lifetime.
        self._lifetime_values: dict[object, Any] = {}

    def when_started(self, act: Callable[[Loop], None], activity: str = "", *, served: bool = False) -> None:
        """Call `act` with the background loop as soon as the coordinator is running. Does not block.

        activity: names the work, such as "election 'leader'", if it must run even when the application makes no calls.
            A forked child attaches in the background for such work.
        served: the work runs only in a process that serves. See `coord._lifecycle.serving`.
        """
        self.declares_work |= served
        if self.has_started:
            act(self.running_loop())
            return
        self._waiting_for_start.append((act, activity, served))
        if self.has_started:
            self._call_waiting()  # another thread has started the coordinator meanwhile
            return
        self.lifecycle.attach_soon()
        if served:
            self.serving.expect_start(self._check_started)

    def cancel_at_start(self, act: Callable[[Loop], None]) -> None:
        """Undo `when_started` for the functions that equal `act` and have not been called yet."""
        for waiting in self._waiting_for_start.copy():
            if waiting[0] == act:
                with suppress(ValueError, IndexError):  # another thread is starting the coordinator
                    self._waiting_for_start.remove(waiting)

    def _check_started(self) -> None:
        """Start the coordinator, check again later or warn, if it has background work but was never started or used."""
        work = self.activities(served=True)
        serving = self.serving
        if not work or serving.test_kit or not self.lifecycle.is_idle:
            return
        if serving.explicit and serving.decision().serves:
            self.lifecycle.connect_soon()
        elif serving.is_loading:
            serving.expects_start = False
            serving.expect_start(self._check_started)
        else:
            serving.report_unstarted(self.name, work)

    def activities(self, *, served: bool) -> list[str]:
        """Return the names of the activities that are waiting for the coordinator to start. See `when_started`."""
        return sorted({name for _, name, kind in self._waiting_for_start.copy() if name and kind == served})

    def at_each_start(self, act: Callable[[Loop], None], activity: str = "") -> None:
        """Call `act` like `when_started`, and again after each restart and in each forked child."""
        self.when_started(act, activity)
        self.register(_AtEachStart(self, act, activity), keep=True)

    @property
    def has_started(self) -> bool:
        """Whether the current lifetime has a loop that calls can use without waiting. That loop may have ended."""
        return self.loop is not None and not self.lifecycle.start_pending

    @property
    def loop_with_engine(self) -> Loop | None:
        """The loop, or None until it has an engine. This is for code that must not wait for a start."""
        loop = self.loop
        return loop if loop is not None and loop.has_engine else None

    @property
    def stop_phase(self) -> StopPhase:
        return StopPhase.RUNNING if (loop := self.loop) is None else loop.stop_state.phase

    @property
    def is_deferred(self) -> bool:
        """Whether the next call may block while it starts the coordinator, as with `lazy=True` or after a fork."""
        return self.lifecycle.start_pending or self.pid != os.getpid()

    def try_start(self, timeout: float | timedelta | None) -> tuple[bool, float | None]:
        """Start the coordinator if its startup was deferred until first use. Every call with a timeout does this first.

        Returns whether it started in time, and what is left of `timeout`. The special timeouts 0 and -1 are returned
        unchanged. After a timeout, the start continues in the background. Raises the error of a failed start.
        """
        timeout = in_seconds(timeout)
        if os.getpid() != self.pid:
            forks.run_missed_hooks()
        if not self.lifecycle.start_pending:
            return True, timeout
        seconds, started_at = math.inf if timeout == -1 else self._seconds(timeout), clock()
        started = self.lifecycle.start_on_use(max(seconds, RESPONSE_SECONDS))
        left = remainder(max(0.01, seconds - (clock() - started_at)), seconds)
        return started, timeout if seconds in (0, math.inf) else left

    def await_start(self, timeout: float | timedelta | None) -> float | None:
        """Like `try_start`, but return only the remaining timeout, and raise Unavailable if the start takes longer."""
        if not self.lifecycle.start_pending and self.pid == os.getpid():
            return None if timeout is None else in_seconds(timeout)
        started, left = self.try_start(timeout)
        if not started:
            raise self.still_starting()
        return left

    def await_group(self, timeout: float | timedelta | None) -> float | None:
        """Like `await_start`, for the application's writes. Without a timeout, they wait while a server is loading."""
        if timeout is None and self.serving.calls_outlast_outage():
            self.lifecycle.outlast_outage(self.serving.calls_outlast_outage)
            timeout = math.inf if self.serving.calls_outlast_outage() else None
        return self.await_start(timeout)

    def still_starting(self) -> Unavailable:
        engine: object = loop.engine if (loop := self.loop) is not None and loop.running else None
        why = ". Its member may be paused, or may be loading its data"
        if isinstance(engine, _Diagnosing):
            why = f": {engine.problem or 'the server has not responded'}"
        return not_ready(
            f"The call timed out and had no effect, because {self.name!r} is still starting{why}. The start continues "
            "in the background. Retry, or call start() first."
        )

    def start_if_waiting(self) -> None:
        """Like `await_start` with the default timeout, but also raise ClosedError if the coordinator was stopped."""
        self.await_start(None)
        self.lifecycle.start_on_use(0.0)

    def keep_running(self) -> None:
        """Keep the coordinator running even if the application drops all references to it.

        Call this when the coordinator's session owns state that must persist.
        """
        self._owns_state = True
        self.when_started(self._own_keys)

    def _own_keys(self, loop: Loop) -> None:
        loop.keep_alive = self
        loop.local.own.has_keys = True

    def started(self) -> None:
        """Call the functions that were waiting for startup. Called once the loop is running."""
        self.lifecycle.on_started()
        self._call_waiting()

    def _call_waiting(self) -> None:
        loop = self.running_loop()
        while self._waiting_for_start:
            with suppress(IndexError):  # another thread has taken the last function
                self._waiting_for_start.popleft()[0](loop)

    def running_loop(self) -> Loop:
        """Return the loop. Raises ForkedError or ClosedError if there is no usable loop."""
        if self.lifecycle.start_pending or self.loop is None or os.getpid() != self.pid:
            self.start_if_waiting()
            if os.getpid() != self.pid:
                raise self._forked()
        if self.loop is None:
            raise ClosedError(f"Coordinator {self.name!r} is not started. Call start(), or use it in a with statement.")
        return self.loop

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            f"{self.name!r} and its handles belong to this process and cannot be pickled or copied. Pass names or "
            "Hold.sequencer instead, and create a separate coordinator in the other process."
        )

    def _release_in_child(self) -> None:
        """Release the loop in a forked child, after which `loop.check` raises ForkedError.

        The child inherits all file descriptors but no background thread, and must not keep the port bound after the
        parent exits.
        """
        loop = self.loop
        if loop is not None:
            loop.disown(self._forked())
        self.lifecycle.continue_in_child()

    def _forked(self) -> ForkedError:
        return ForkedError(
            f"{self.name!r} was created in process {self.pid} and is used in its forked child {os.getpid()}, which "
            "has no background thread; nothing was sent. Use coord.from_env, which survives a fork, or start a "
            "coordinator in each child, for example in gunicorn's post_fork hook or Celery's worker_process_init."
        )

    def require(self, feature: Feature) -> None:
        if feature in self.unsupported:
            raise Unsupported(self.unsupported[feature])

    def consensus(self, feature: Feature) -> ConsensusView:
        """Return the view for a feature that needs members. Raise Unsupported if the group has none."""
        if not isinstance(self.view, ConsensusView):
            raise Unsupported(self.unsupported[feature])
        return self.view

    def clock(self) -> float:
        """Return the loop's time, which may be virtual. Unlike the loop, this is available before the start."""
        return clock() if (loop := self.loop) is None else loop.clock()

    def deadline(self, loop: Loop, timeout: float | timedelta | None) -> float:
        return loop.clock() + self._seconds(timeout)

    def shared_deadline(self, loop: Loop, timeout: float | timedelta | None) -> float:
        """Return the deadline of a call that makes several requests. Give each request its `time_left`."""
        return deadline_after(loop.clock(), self._seconds(timeout))

    def read_deadline(self, loop: Loop, timeout: float | None) -> float:
        """Return the deadline for a linearizable read.

        A sole voter can confirm a read without another process, so it gets time to respond even with `timeout=0`.
        """
        return loop.clock() + max(self._seconds(timeout), RESPONSE_SECONDS if loop.engine.is_sole_voter else 0.0)

    def require_time(self, timeout: float | timedelta | None) -> None:
        """Raise Unavailable if the timeout is 0, which leaves no time to wait for the outcome of a request."""
        if (seconds := self._seconds(timeout)) == 0:
            self.await_start(timeout)
            self.running_loop().check()
            raise self.no_answer(True, seconds)

    def await_session(self, deadline: float) -> None:
        """Wait until the next attempt to open the session succeeds or fails. Do nothing if it is already open.

        A command that is sent before then takes effect if a later attempt succeeds, so it could not be reported as
        refused. Returns immediately if no leader is known, and at `deadline` if there is no outcome.

        Raises QuotaExceeded if the group rejects the session.
        """
        loop = self.running_loop()
        own = loop.local.own
        if own.is_open:
            return
        previous = own.refusal
        lost_terms.when(
            loop, lambda: own.is_open or own.refusal is not previous or not self.view.is_ready() or None, deadline
        )
        if (refusal := own.refusal) is not None:
            raise copy_error(refusal)

    def _seconds(self, timeout: float | timedelta | None) -> float:
        seconds = self.default_timeout if timeout is None else in_seconds(timeout)
        is_number = type(seconds) is float or (isinstance(seconds, int | float) and not isinstance(seconds, bool))
        if not is_number or not seconds >= 0:
            raise ValueError(
                f"timeout={timeout!r} is invalid. Pass a non-negative number of seconds, or None for the default of "
                f"{self.default_timeout:g} s."
            )
        return seconds

    def config(self) -> ConfigReader:
        """Return a reader of the local copy of the config map, which may be out of date."""
        # Skip `running_loop`, whose `getpid` call takes longer than the read itself. In a forked child, `check` raises
        # ForkedError. A restartable coordinator may have to start first.
        loop = None if self.lifecycle.is_restartable else self.loop
        (loop or self.running_loop()).check()
        return self.view.config

    def config_as_of(
        self,
        linearizable: bool,
        timeout: float | timedelta | None,
        max_age: float | timedelta | None = None,
        min_revision: int | None = None,
    ) -> ConfigReader:
        """Return a config reader for the options of `ConfigMap.get`. Without any, it reads the local copy."""
        is_default = not linearizable and timeout is None and max_age is None and min_revision is None
        if is_default and not self.lifecycle.start_pending:
            return self.config()
        timeout, max_age = self.check_read(timeout, max_age, min_revision)
        return self.view.config_as_of(linearizable, timeout, max_age, min_revision)

    def check_read(
        self, timeout: float | timedelta | None, max_age: float | timedelta | None, min_revision: int | None
    ) -> tuple[float | None, float | None]:
        """Await the start, and validate the arguments of a read. Return the timeout and `max_age` in seconds."""
        timeout, loop = self.await_start(timeout), self.running_loop()
        self._seconds(timeout)
        loop.check()
        if max_age is not None:
            check_max_age(max_age := in_seconds(max_age, "max_age"))
        if min_revision is not None:
            check_revision(min_revision)
        return timeout, max_age

    def propose(self, maker: Maker, arguments: tuple[Any, ...], timeout: float | timedelta | None) -> Any:
        """Send a command and return the state machine's reply.

        Raises Unavailable if the command will never take effect, and OutcomeUnknown if it was sent but timed out.
        """
        timeout, loop = self.await_start(timeout), self.running_loop()
        replies: list[Any] = []
        steps.run(steps.write(self, loop, maker, arguments, timeout, replies, loop.waiter, self.inline_write, False))
        return replies[-1]

    def write(self, maker: Maker, arguments: tuple[Any, ...], timeout: float | timedelta | None) -> Any:
        """Propose a config write. If undecided transactions have locked its keys, wait for them and retry the write."""
        timeout, loop = self.await_start(timeout), self.running_loop()
        replies: list[Any] = []
        steps.run(steps.write(self, loop, maker, arguments, timeout, replies, loop.waiter, self.inline_write))
        return replies[-1]

    def propose_async(
        self, maker: Maker, arguments: tuple[Any, ...], timeout: float | timedelta | None, convert: Callable[[Any], Any]
    ) -> Future[Any]:
        """Propose a command and return a future. `convert` runs on the loop's thread and turns the reply into the
        result."""
        timeout, loop = self.await_start(timeout), self.running_loop()
        future, seconds = loop.future(), self._seconds(timeout)
        done = _Completion(self, future, convert, timeout)
        if (refusal := loop.local.own.refusal) is not None:
            loop.check()
            done(refusal)
        elif steps.propose_until(loop, maker, arguments, done, loop.clock() + seconds) is None:
            raise self.queue_full()
        return future

    def confirm_reads(self, timeout: float | None) -> None:
        """Wait until the local state includes every write that was committed before this call."""
        loop = self.running_loop()
        # A leader's lease makes most of these reads immediate, so check it before creating the generator.
        if loop.clock() >= loop.engine.reads_until:
            steps.run(steps.confirm_reads(self, loop, timeout, loop.waiter))

    def no_answer(self, unsent: bool, timeout: float | None) -> CoordError:
        """Return the exception for a call that got no response. `unsent` means that it definitely had no effect."""
        seconds = self.default_timeout if timeout is None else timeout
        if seconds > lost_terms.TRAPPED_SECONDS and lost_terms.is_trapped(self.loop):
            return self.cut_short(unsent)
        error = self.view.no_answer(unsent, seconds)
        whole = whole_wait(seconds)
        if timeout == 0 and isinstance(error, Unavailable) and self.view.is_ready():
            used = f"The earlier steps of the call have used its timeout of {whole:g} s. " if whole else ""
            return not_ready(used + _NO_TIME, error.leader)
        if is_last_moment(seconds) and self._knows_no_cause(error):
            why = f"the call's earlier steps and waits left only {float(seconds):.3f} s for its last request"
            error.args = timeout_error(unsent, whole, why, None).args
        refusal = None if (loop := self.loop_with_engine) is None else loop.local.own.refusal
        if refusal is not None and isinstance(error, OutcomeUnknown):
            return OutcomeUnknown(f"{error}. {refusal}", leader=error.leader)
        return error

    def _knows_no_cause(self, error: CoordError) -> bool:
        """Return whether the missing response is the only sign of a fault. A start cannot be ready before its end."""
        is_timeout = isinstance(error, OutcomeUnknown) or kind_of(error) == ErrorKind.NO_ANSWER
        return is_timeout and (self.lifecycle.state is State.STARTING or self.view.is_ready())

    def cut_short(self, unsent: bool) -> CoordError:
        """Return the exception of `no_answer` for a former leader's call that has timed out early."""
        error = self.view.no_answer(unsent, lost_terms.TRAPPED_SECONDS)
        error.args = (f"{str(error).rstrip('.')}. {_CUT_SHORT}",)
        return with_kind(None, error)  # the call has not used up its timeout

    def queue_full(self) -> QueueFull:
        """Return the exception for a write that exceeds this process's limit on pending writes."""
        waiting, max_pending = self.running_loop().engine.unanswered, self.options.max_pending
        limit = (
            f"max_pending={max_pending}"
            if max_pending <= WINDOW
            else f"{WINDOW}, counted from the oldest pending write"
        )
        return QueueFull(
            f"The write was refused and had no effect. This process has {waiting} pending writes, and the limit is "
            f"{limit}. Retry when some writes have completed."
        )


class CallerVar[T]:
    """A feature's variable that has a separate value in each coordinator, like trio's RunVar.

    Access takes no lock, so it is safe in fork hooks and signal handlers.
    """

    def __init__(self, create: Callable[[], T], *, per_lifetime: bool) -> None:
        """Declare a variable.

        create: returns the initial value, and must have no side effects. Threads that race for the first use may each
            call it, and then all get the same value.
        per_lifetime: discard the value at a restart and in a forked child, before any `Registration` is carried over.
        """
        self._create = create
        self._per_lifetime = per_lifetime

    def get(self, caller: Caller) -> T:
        values: dict[object, T] = caller._lifetime_values if self._per_lifetime else caller._lasting_values
        return values[self] if self in values else values.setdefault(self, self._create())

    def set(self, caller: Caller, value: T) -> None:
        (caller._lifetime_values if self._per_lifetime else caller._lasting_values)[self] = value


@dataclass(slots=True, eq=False, repr=False)
class _Completion:
    """Completes a future with a reply, on the loop's thread.

    This is one object where a `partial` would be four, which reduces garbage collection time when many writes are in
    flight.
    """

    caller: Caller
    future: Future[Any]
    convert: Callable[[Any], Any]
    timeout: float | None

    def __call__(self, reply: Any) -> None:
        try:
            if reply is EXPIRED or reply is WITHDRAWN:
                raise self.caller.no_answer(reply is WITHDRAWN, self.timeout)
            if isinstance(reply, CoordError):
                raise copy_error(reply)
            result = self.convert(reply)
        except Exception as error:
            self.future.set_exception(error)
        else:
            self.future.set_result(result)


@dataclass(eq=False, repr=False)
class _AtEachStart:
    caller: Caller
    act: Callable[[Loop], None]
    activity: str

    def _carry_over(self, forked: bool) -> None:
        self.caller.when_started(self.act, self.activity)


class HasCaller(Protocol):
    """The part of a coordinator that its handles use."""

    @property
    def _caller(self) -> Caller: ...


def is_last_moment(timeout: float) -> bool:
    """Return whether a request had so little of its call's time that even a healthy group may not have responded."""
    return timeout < min(RESPONSE_SECONDS, whole_wait(timeout) / 2)


def caller_of(coordinator: HasCaller | Caller) -> Caller:
    """Return the `Caller` of `coordinator`. Handles that create other handles pass the `Caller` itself."""
    return coordinator if isinstance(coordinator, Caller) else coordinator._caller


_CUT_SHORT = "The timeout was shortened, because the calling function has lost its leadership or shard."
_NO_TIME = "No time is left to wait for a response from the group. The call had no effect. Retry with a longer timeout."
