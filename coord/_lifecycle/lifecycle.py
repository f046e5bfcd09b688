"""Decides when a coordinator runs.

A lifetime lasts from a start to a stop, in one process. A `Node` or a `Client` has only one. A handle from `coord.open`
or `coord.from_env` is restartable: it may also start on first use, after a stop, and in a forked child.

     NEW ------------ start ------------+
      |                                 v
      | lazy=True, reopen     +----> STARTING ------ success ------> RUNNING
      v                       |       ^   |                             |
    WAITING -- first use, ----+       |   +-- stop --> ABORTING         | stop, exit
      ^        start            start |                   |             |
      |                               |    the start ends |             |
      +---------- reopen --------- STOPPED <--------------+-------------+

A failed start returns to the state in which it began. A stop also leads from `NEW` and `WAITING` to `STOPPED`. Plugins
call `reopen`. A `Node` or `Client` is never `WAITING`, and cannot start again once it has had a loop, so a start that
fails after creating the loop leaves it `STOPPED`.

A fork changes nothing in the parent. In the child, `Lifecycle.continue_in_child` chooses the state, and
`Caller.reset_lifetime` carries watches and background work over to the next lifetime.
"""

import math
import os
import threading
from collections.abc import Callable
from enum import IntEnum, auto
from functools import partial
from typing import Protocol

from coord._client.loop import Loop
from coord._concurrency.threads import Bell, is_awaited, wait_in_slices
from coord._durations import deadline_after, time_left
from coord._lifecycle.serving import Serving
from coord._lifecycle.start_threads import StartThreads
from coord._logs.logs import Log
from coord._logs.warn_once import WarnOnce
from coord._platform import forks
from coord._platform.clock import clock
from coord._platform.interrupts import call_locked
from coord._process import delayed, server, startups, uwsgi
from coord._process.stop_limits import CLOSE_SECONDS, GRACE_SECONDS
from coord.errors import ClosedError, ConfigurationError, Unavailable

_log = Log("coord.host")

#: The default limit of one attempt to start, in seconds. A call with a longer, finite timeout makes further attempts.
_ATTEMPT_SECONDS = 30.0


class State(IntEnum):
    #: Calls raise ClosedError until `start`.
    NEW = auto()
    #: The next use starts the coordinator.
    WAITING = auto()
    STARTING = auto()
    #: `stop` was called during the start.
    ABORTING = auto()
    #: The start has succeeded. If the loop fails later, calls raise its error.
    RUNNING = auto()
    #: `stop` has been called, and may still be waiting for running work.
    STOPPED = auto()
    #: The lifetime belongs to the parent process, and calls raise ForkedError.
    FORKED = auto()


_PENDING = frozenset({State.WAITING, State.STARTING, State.ABORTING})
_ON_STARTED = {State.STARTING: State.RUNNING, State.ABORTING: State.STOPPED}
_ON_STOP = {
    State.NEW: State.STOPPED,
    State.WAITING: State.STOPPED,
    State.STARTING: State.ABORTING,
    State.RUNNING: State.STOPPED,
}
#: The transitions in a forked child that gets its own lifetimes. The thread of a pending start does not exist there.
_ON_FORK = {State.STARTING: State.WAITING, State.ABORTING: State.STOPPED, State.RUNNING: State.WAITING}


class Lifetimes(Protocol):
    """The part of a backend that starts and stops each lifetime of a coordinator."""

    def begin_lifetime(self, timeout: float) -> None:
        """Start a lifetime, and call `Caller.started`. If startup fails, leave nothing running."""

    def end_lifetime(self, timeout: float | None) -> None:
        """End the current lifetime, if there is one. Idempotent."""

    def forget_lifetime(self, forked: bool) -> None:
        """Drop the previous lifetime's state, and take a new identity. Only a restartable coordinator needs this."""
        return None

    def has_logged(self, error: Exception) -> bool:
        """Return whether the backend has logged the outage that made a start fail, and will log its end."""
        return False


class StartGuard:
    """Fails a start by raising an error. This base class allows every start."""

    def before_start(self) -> None:
        """Check a start before the backend has done anything."""

    def before_use(self, loop: Loop) -> None:
        """Check a start that has reached its member, before any background work begins."""


class GroupChoice:
    """Chooses between the real group and a test run's temporary group. This base class always uses the real group."""

    def data_dir(self) -> str:
        """Return the data directory of the temporary group, or "" if a start would use the real group."""
        return ""

    def apply(self) -> bool:
        """Install the backend for the lifetime that is starting. Return whether its group is temporary."""
        return False

    def select_real(self) -> bool:
        """Use the real group for all later lifetimes. Return whether the latest lifetime has used the temporary one."""
        return False


class _Caller(forks.ForkAware, Protocol):
    """The part of `coord._features.calls.caller.Caller` that has the state of the current lifetime."""

    name: str
    pid: int
    loop: Loop | None
    serving: Serving
    declares_work: bool

    def running_loop(self) -> Loop: ...
    def reset_lifetime(self, forked: bool) -> None: ...
    def loses_state_at_stop(self) -> bool: ...
    def activities(self, *, served: bool) -> list[str]: ...


class Lifecycle:
    """The state of one coordinator. `stop` takes no lock, because a signal handler may call it during a start."""

    #: Set by the backend.
    backend: Lifetimes

    def __init__(self, caller: _Caller) -> None:
        self._caller = caller
        self.state = State.NEW
        self.is_restartable = False
        self.guard = StartGuard()
        self.group_choice = GroupChoice()
        self._attaches = False
        #: The parent of this forked child had started the coordinator, so the application treats it as running.
        self._inherited = False
        self._master_warning = WarnOnce()
        self._forget_threads()

    def _forget_threads(self) -> None:
        #: The latest start. It includes the stop that follows an abort.
        self._startup: startups.Startup | None = None
        #: One item for each call of `stop` in progress.
        self._stops: list[None] = []
        self._stop_ended = Bell()
        #: The lock for starts. It is created on first use, because gevent may patch `threading` after a fork.
        self._locks: dict[str, threading.RLock] = {}
        self._threads = StartThreads(self, self._stop_ended)

    def make_restartable(self, *, lazy: bool, attach: bool, timeout: float = _ATTEMPT_SECONDS) -> None:
        """Allow several lifetimes.

        lazy: start the coordinator on first use.
        attach: keep a running coordinator running in forked children.
        timeout: the seconds after which a start on first use fails.
        """
        self.is_restartable = True
        self._attaches = attach
        self._timeout = timeout
        self.state = State.WAITING if lazy else State.NEW
        forks.register(self._caller)
        if uwsgi.is_master():
            forks.register_at_fork(before=self._leave_uwsgi_master)

    def _move(self, transitions: dict[State, State]) -> State:
        """Apply the transition for the current state, if there is one, and return the resulting state."""
        following = {state: transitions.get(state, state) for state in State}
        # This statement calls no function, so neither a thread nor a signal handler can run within it.
        # That is why State is an IntEnum: a plain Enum computes its hash in Python.
        state = self.state = following[self.state]
        return state

    @property
    def name(self) -> str:
        return self._caller.name

    @property
    def start_pending(self) -> bool:
        """Whether the next use starts the coordinator, or waits for the thread that is starting it."""
        return self.state in _PENDING and self.is_restartable

    @property
    def is_stopped(self) -> bool:
        return self.state in (State.ABORTING, State.STOPPED)

    @property
    def is_idle(self) -> bool:
        """Whether the coordinator has not started, and is not about to start."""
        return self.state in (State.NEW, State.WAITING) and not self._threads.is_retrying

    @property
    def _is_inside_start(self) -> bool:
        return self._startup is not None and self._startup.is_on_this_thread

    # -- starting

    def start(self, timeout: float) -> None:
        """Implement `Coordinator.start`."""
        caller = self._caller
        if self.is_restartable:
            self._start_or_restart(timeout)
        elif caller.loop is None:
            # The coordinator has had no lifetime yet, although it may have been stopped, or created before a fork.
            caller.pid = os.getpid()
            self.state = State.NEW
            self._begin(State.NEW, timeout)
        else:
            caller.running_loop().check()
            raise ConfigurationError(f"{self.name!r} is already started. If you need a second one, create another.")

    def _start_or_restart(self, timeout: float) -> None:
        forks.run_missed_hooks()
        serving = self._caller.serving
        serving.has_only_inherited = False
        if uwsgi.defers_start() and not serving.explicit:
            self._leave_to_workers()
            return
        uwsgi.check_threads()
        if self.group_choice.select_real() and self.state is not State.WAITING:
            self.stop(None)
        serving.request()
        self._between_lifetimes(timeout, self._begin_unless_running)
        self._caller.running_loop().check()

    def _begin_unless_running(self, timeout: float) -> None:
        state = self.state
        if state in (State.NEW, State.WAITING, State.STOPPED) and not self._is_inside_start:
            self._begin(state, timeout)

    def attempt_start(self) -> None:
        """Make one attempt on this thread, for `StartThreads`."""
        self._between_lifetimes(self._timeout, partial(self._begin, State.WAITING))

    def has_logged(self, error: Exception) -> bool:
        return self.backend.has_logged(error)

    def retries_start_within(self, seconds: float) -> bool:
        """Return whether a call with this timeout would have to start the coordinator, and would retry in an outage."""
        return self.start_pending and _ATTEMPT_SECONDS < seconds < math.inf

    def start_on_use(self, seconds: float) -> bool:
        """Start a coordinator that is waiting for its first use. Return False if it is still starting after `seconds`.

        Raises ClosedError if a restartable coordinator was stopped, and any error of the start.
        """
        attempt = self._threads.attempt_repeatedly if self.retries_start_within(seconds) else self._threads.attempt
        if self.start_pending and not self._is_inside_start and not attempt(seconds, self._timeout):
            return False
        if self.is_restartable and self.is_stopped and self._caller.loop is None:
            raise ClosedError(f"{self.name!r} has been stopped. Call start(), or use it in a with statement.")
        return True

    def outlast_outage(self, is_wanted: Callable[[], bool] = lambda: True) -> bool:
        """Start a coordinator that is waiting for its first use, and retry for as long as its group is unavailable.

        Returns False if a stop has prevented the start, or if `is_wanted()` has become false. In the latter case, the
        current attempt continues, because other calls may share it. Raises any error that is not an outage.
        """
        forks.run_missed_hooks()
        if not self.start_pending or self._is_inside_start or is_awaited():
            return True
        try:
            self._threads.outlast_outage(is_wanted, self._timeout)
        except ClosedError, Unavailable:
            if not self._is_stopped_before_start:
                raise
        return is_wanted() and not self._is_stopped_before_start

    @property
    def _is_stopped_before_start(self) -> bool:
        # A start that fails late also ends in STOPPED, but keeps its loop.
        return self.state is State.ABORTING or (self.is_stopped and self._caller.loop is None)

    def connect_soon(self) -> None:
        """Start a waiting coordinator in the background, and retry until it runs or is stopped. Never blocks."""
        self._threads.keep_trying()

    def reopen(self) -> None:
        """Make a restartable coordinator start at its next use, even if it has been stopped or is not lazy.

        Blocks only while an earlier stop has yet to complete, and raises Unavailable if that takes too long.
        """
        if not self.is_restartable:
            return
        if self.is_stopped:
            self._between_lifetimes(
                self._timeout + CLOSE_SECONDS + GRACE_SECONDS, lambda seconds: self._reset_if_stopped()
            )
        self._move({State.NEW: State.WAITING})

    def _reset_if_stopped(self) -> None:
        if self.state is State.STOPPED:
            self.state = State.NEW
            self._reset_lifetime(forked=False)

    def _between_lifetimes(self, timeout: float, act: Callable[[float], None]) -> None:
        """Wait for any start or stop in progress, then call `act` with the rest of `timeout`. Excludes other starts."""
        deadline = deadline_after(clock(), timeout)

        def act_after_stops() -> None:
            if not self._stop_ended.wait_for(lambda: not self._stops or self._is_inside_start, deadline - clock()):
                raise Unavailable(f"Another call is still stopping {self.name!r} after {timeout:g} s. Retry later.")
            act(time_left(deadline, clock()))

        lock = self._locks.setdefault("start", threading.RLock())
        if not wait_in_slices(partial(call_locked, lock, act_after_stops), max(0.0, timeout)):
            raise Unavailable(f"Another call is still starting {self.name!r} after {timeout:g} s. Retry later.")

    def _begin(self, origin: State, timeout: float) -> None:
        """Start a lifetime, unless the coordinator has left the state `origin` meanwhile."""
        server.guard_boot()
        startup = self._startup = startups.Startup(self.name)
        with startup.running():
            try:
                if self._move({origin: State.STARTING}) is not State.STARTING:
                    return
                if origin is State.STOPPED:
                    self._reset_lifetime(forked=False)
                startups.check()
                if not self.group_choice.apply():
                    self.guard.before_start()
                with uwsgi.starting_coordinator():
                    self.backend.begin_lifetime(timeout)
            except BaseException:
                # The state may belong to a later start of a Node, or to a forked child in which a greenlet continues.
                if self._startup is startup:
                    self._on_failure(origin)
                raise
            self._threads.outage.end(self.name)
            if self.is_stopped:  # the abort came too late
                self.stop(CLOSE_SECONDS)

    def on_started(self) -> None:
        if (loop := self._caller.loop) is not None:
            self.guard.before_use(loop)
        self._move(_ON_STARTED)
        if uwsgi.is_host() and loop is not None:
            loop.periodic_tasks.append(self._check_uwsgi_options)  # work may be declared or served after the start
            loop.periodic_tasks.append(uwsgi.restore_exit_hook)

    def _check_uwsgi_options(self) -> None:
        if self._caller.declares_work and self._caller.serving.active:
            uwsgi.check_stop_options()

    def _on_failure(self, origin: State) -> None:
        """Return to `origin`, where the registrations wait for the next attempt, unless this start has used them up."""
        if self.start_pending:
            self._caller.loop = None
        following = origin if self._caller.loop is None else State.STOPPED
        self._move({State.STARTING: following, State.ABORTING: State.STOPPED, State.RUNNING: State.STOPPED})
        if self.is_stopped and self.is_restartable:
            self.stop(CLOSE_SECONDS)

    def _reset_lifetime(self, forked: bool) -> None:
        self._inherited = False  # so that carrying a registration over does not count as a use
        self.backend.forget_lifetime(forked)
        self._caller.reset_lifetime(forked)

    # -- stopping

    def stop(self, timeout: float | None) -> None:
        """Implement `Coordinator.stop`. A start in progress is aborted, and its thread then completes the stop."""
        forks.run_missed_hooks()
        caller = self._caller
        if os.getpid() != caller.pid:
            return  # the coordinator belongs to the parent
        self._stops.append(None)
        try:
            self._inherited = False
            # A Node or a Client accepts calls as soon as it has a loop, so that loop gets an ordinary stop.
            if self._move(_ON_STOP) is State.ABORTING and (self.is_restartable or caller.loop is None):
                assert self._startup is not None
                self._startup.abort(timeout)
                return
            self.backend.end_lifetime(timeout)
            if self.is_restartable and caller.loop is None:
                caller.reset_lifetime(forked=False)  # ends the watches that were waiting for the start
        finally:
            self._stops.pop()
            self._stop_ended.ring()

    # -- forks

    def continue_in_child(self) -> None:
        """Prepare the coordinator to run in a forked child, if it is configured to do so. Called by the fork hook."""
        caller = self._caller
        self._forget_threads()
        was_running = self.state in (State.RUNNING, State.FORKED)
        if not self.is_restartable or (was_running and not self._attaches):
            self.state = State.FORKED
            return
        inherited = was_running or self._inherited
        self._reset_lifetime(forked=True)
        self._move(_ON_FORK)
        self._inherited = inherited
        caller.serving.has_only_inherited = inherited
        forks.register(caller)
        if inherited and (caller.activities(served=True) or caller.activities(served=False)):
            delayed.call_later(forks.SETTLE_SECONDS, self._resume_activities)

    def attach_soon(self) -> None:
        """Connect in the background if the parent of this forked child had started the coordinator. Never blocks."""
        if self._inherited and not uwsgi.forks_without_hooks():
            self.connect_soon()

    def _resume_activities(self) -> None:
        caller = self._caller
        serves = bool(caller.activities(served=True)) and caller.serving.decision().serves
        others = caller.activities(served=False)
        if serves or (others and not forks.is_multiprocessing_child()):
            self.attach_soon()
        elif others and self.state is State.WAITING:
            # Such a child usually does a task for its parent. It should not become a leader or run the member unasked.
            _log.warning(
                "%s: background work is paused until this multiprocessing child uses its coordinator: %s. "
                "Call start() in the child to resume the work, or stop() if the child does not need it.",
                self.name,
                ", ".join(others),
            )

    def _leave_to_workers(self) -> None:
        """Make each forked child behave as if this process had started the coordinator."""
        self.reopen()
        self._inherited = True
        _log.debug("%s starts in uWSGI's workers, because its threads are not safe in the master.", self.name)

    def _leave_uwsgi_master(self) -> None:
        """Disconnect before the master forks a worker. At a reload, the master closes all file descriptors while its
        threads are running, and ZeroMQ then aborts the process."""
        caller = self._caller
        if not uwsgi.is_master() or self.state is not State.RUNNING:
            return
        if self._attaches and not caller.serving.decision().serves and not caller.loses_state_at_stop():
            self.stop(CLOSE_SECONDS)
            self._leave_to_workers()
        elif self._master_warning.is_first():
            _log.warning(
                "%s keeps running in uWSGI's master, so a reload may crash the master. It has a watch, a lock or "
                "other state from loading the application. Pass --lazy-apps to uWSGI.",
                self.name,
            )
