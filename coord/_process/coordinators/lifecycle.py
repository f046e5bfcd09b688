"""The lifecycle of a restartable handle: lazy startup, restarts, and continuing in a forked child.

A run lasts from a start to a stop, in one process. A restart and a fork both prepare the next run with
`Caller.reset_run`.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Protocol

from coord._client.outage import Outage
from coord._features.calls.caller import Caller
from coord._platform import forks
from coord._platform.clock import clock
from coord._platform.logs import Log
from coord._platform.threads import Bell, start_thread, wait_for, wait_in_slices
from coord._process import delayed, startups, uwsgi
from coord._process.shutdown import FINISH_SECONDS
from coord.errors import ClosedError, CoordError, PermanentError, RetryableError, Unavailable

_log = Log("coord.host")

#: The timeout in seconds for a stop that was requested during a start.
_STOP_SECONDS = 5.0
#: The first and the longest pause between two attempts to start in the background, in seconds.
_RETRY_MIN, _RETRY_MAX = 1.0, 30.0


class RestartableBackend(Protocol):
    """The part of a backend that starts and stops each run of a coordinator."""

    def begin_run(self, timeout: float) -> None:
        """Start a run, and call `Caller.started`. If startup fails, leave nothing running."""

    def end_run(self, timeout: float | None) -> None:
        """Stop the current run, if there is one. Idempotent."""

    def forget_run(self, forked: bool) -> None:
        """Drop the state of the previous run, and take a new identity."""


class _DeferredStart:
    """One attempt to start a coordinator on first use. All calls that arrive meanwhile wait for it."""

    thread: threading.Thread

    def __init__(self) -> None:
        self.has_ended, self.ended = False, Bell()
        self.error: Exception | None = None
        #: The latest deadline of those calls. An error after that time would go unnoticed, so it is logged.
        self.awaited_until = 0.0


def _needs_repair(error: Exception) -> bool:
    """Return whether a start failed because of a mistake, as opposed to an outage that may end by itself."""
    return isinstance(error, PermanentError) or not isinstance(error, RetryableError | TimeoutError | ConnectionError)


class Lifecycle:
    """Decides when a coordinator runs. Implements `coord._features.calls.caller.Starter`."""

    def __init__(self, caller: Caller, runs: RestartableBackend, *, lazy: bool, attach: bool, timeout: float) -> None:
        """Set up the lifecycle.

        lazy: start the coordinator on first use.
        attach: keep a running coordinator running in forked children.
        timeout: the seconds after which a start on first use fails.
        """
        self._caller, self._runs, self._attaches, self._timeout = caller, runs, attach, timeout
        #: `stop` was called, and `start` has not been called since.
        self._stopped = False
        #: The parent of this forked child had started the coordinator, so the application treats it as running.
        self._inherited = False
        self._forget_threads()
        caller.starter, caller.start_pending = self, lazy
        forks.register(caller)
        #: This coordinator has been reported as still running in uWSGI's master.
        self._stays_in_master = False
        if uwsgi.is_master():
            forks.register_at_fork(before=self._leave_uwsgi_master)

    def _forget_threads(self) -> None:
        #: The id of the thread that is starting the coordinator, or 0.
        self._starting = 0
        #: The latest start. It outlasts `_starting`, because it includes the stop that follows an abort.
        self._startup: startups.Startup | None = None
        self._attaching = False
        #: The start on first use that is in progress, if any. A dict, so that `setdefault` picks one atomically.
        self._deferred: dict[None, _DeferredStart] = {}
        #: The mistakes that `_report` has logged since the last successful start.
        self._outage = Outage()
        #: One item for each call of `stop` in progress.
        self._stops: list[None] = []
        self._stop_ended = Bell()
        #: The lock for starts, which its first user creates: gevent may patch `threading` after a fork.
        self._locks: dict[str, threading.RLock] = {}

    @contextmanager
    def _startup_lock(self, timeout: float) -> Iterator[float]:
        """Take the startup lock, so that only this thread can start the coordinator.

        Yields the deadline at which the timeout expires.
        """
        deadline, lock = clock() + timeout, self._locks.setdefault("start", threading.RLock())
        if not wait_in_slices(partial(lock.acquire, True), max(0.0, timeout)):
            raise self._busy("starting", timeout)
        try:
            yield deadline
        finally:
            lock.release()

    def start(self, timeout: float) -> None:
        """Start or restart the coordinator, unless it is running."""
        forks.run_missed_hooks()
        self._caller.serving.inherited = False
        if uwsgi.defers_start() and not self._caller.serving.explicit:
            self._leave_to_workers()
            return
        uwsgi.check_threads()
        self._caller.serving.request()
        with self._startup_lock(timeout) as deadline:
            if self._stopped and not self._starting:
                self._await_stops(deadline, timeout)
                self._begin(deadline, restart=True)
            elif self._caller.loop is None and not self._starting:
                self._begin(deadline)
        self._caller.running_loop().check()

    def _await_stops(self, deadline: float, timeout: float) -> None:
        if not self._stop_ended.wait_for(lambda: not self._stops, deadline - clock()):
            raise self._busy("stopping", timeout)

    def _leave_to_workers(self) -> None:
        """Make each forked child behave as if this process had started the coordinator."""
        self.reopen()
        self._inherited = True
        _log.debug("%s starts in uWSGI's workers, because its threads are not safe in the master.", self._caller.name)

    def _leave_uwsgi_master(self) -> None:
        """Disconnect before the master forks a worker. At a reload, the master closes all file descriptors while its
        threads are running, and ZeroMQ then aborts the process."""
        caller = self._caller
        if not uwsgi.is_master() or caller.loop is None or caller.start_pending or self._stopped:
            return
        if self._attaches and caller.serving.exemption() is not None and not caller.loses_state_at_stop():
            self.stop(_STOP_SECONDS)
            self._leave_to_workers()
        elif not self._stays_in_master:
            self._stays_in_master = True
            _log.warning(
                "%s keeps running in uWSGI's master, so a reload may crash the master. It has a watch, a lock or "
                "other state from loading the application. Pass --lazy-apps to uWSGI.",
                caller.name,
            )

    def reopen(self) -> None:
        if self._stopped:
            # A stop during a start is left to the starting thread, which still uses the state of that run.
            timeout = self._timeout + _STOP_SECONDS + FINISH_SECONDS
            with self._startup_lock(timeout) as deadline:
                self._await_stops(deadline, timeout)
                if self._stopped:
                    self._stopped = False
                    self._reset_run(forked=False)
        self._caller.start_pending |= self._caller.loop is None

    def start_if_waiting(self, seconds: float) -> bool:
        caller = self._caller
        if caller.start_pending and self._starting != threading.get_ident() and not self._await_deferred(seconds):
            return False
        if self._stopped and caller.loop is None:
            raise ClosedError(f"{caller.name!r} has been stopped. Call start(), or use it in a with statement.")
        return True

    def _await_deferred(self, seconds: float) -> bool:
        """Start the coordinator on another thread, so that calls with short timeouts do not abort each attempt."""
        uwsgi.check_threads()
        deadline, new, name = clock() + seconds, _DeferredStart(), self._caller.name
        new.thread = threading.Thread(target=self._run_deferred, args=(new,), name=f"coord-start-{name}", daemon=True)
        try:
            if (start := self._deferred.setdefault(None, new)) is new:
                start_thread(new.thread, min(deadline, clock() + self._timeout))
        except BaseException:
            if self._deferred.get(None) is new:
                self._deferred.pop(None, None)
            raise
        start.awaited_until = max(start.awaited_until, deadline)
        if not wait_for(start.ended, lambda: start.has_ended, deadline - clock()):
            return False
        start.thread.join()
        if start.error is not None:
            raise start.error
        return True

    def _run_deferred(self, start: _DeferredStart) -> None:
        pid = os.getpid()
        try:
            self._start_if_pending()
        except Exception as error:
            start.error = error
            if clock() > start.awaited_until > 0 and not self._stopped and os.getpid() == pid:
                self._report(error, "and will try again at its next use")
        finally:
            if self._deferred.get(None) is start:
                self._deferred.pop(None, None)
            start.has_ended = True
            start.ended.ring()

    def _report(self, error: Exception, next_step: str) -> None:
        """Log the failure of a start that no call is waiting for."""
        name = self._caller.name
        if not self._outage.is_new(repr(error)):
            return
        if not _needs_repair(error):
            _log.warning("%s: cannot start, %s: %s", name, next_step, error)
        else:
            # coord's own errors include the remedy. For any other error, the traceback is the only clue.
            log = _log.error if isinstance(error, CoordError) else _log.exception
            log("%s: cannot start, and runs no background work until this is fixed: %s", name, error)

    def _start_if_pending(self) -> None:
        with self._startup_lock(self._timeout) as deadline:
            if self._caller.start_pending and not self._stopped:
                self._begin(deadline)

    def stop(self, timeout: float | None) -> None:
        """Stop the coordinator. A start in progress is aborted, and its thread then completes the stop."""
        forks.run_missed_hooks()
        caller = self._caller
        if os.getpid() != caller.pid:
            return  # it belongs to the parent
        self._stops.append(None)
        try:
            self._stopped, self._inherited = True, False
            if self._starting and caller.start_pending:
                assert self._startup is not None
                self._startup.abort(timeout)
                return
            caller.start_pending = False
            self._runs.end_run(timeout)
            if caller.loop is None:
                caller.reset_run(forked=False)  # ends the watches that were waiting for the start
        finally:
            self._stops.pop()
            self._stop_ended.ring()

    def _begin(self, deadline: float, *, restart: bool = False) -> None:
        """Start a run. If startup fails, restore the previous state and keep the registrations pending."""
        self._startup = startups.Startup(self._caller.name)
        with self._startup.running():
            self._begin_or_restore(self._startup, deadline, restart)

    def _begin_or_restore(self, startup: startups.Startup, deadline: float, restart: bool) -> None:
        caller = self._caller
        was_pending, was_stopped, pid = caller.start_pending, self._stopped, os.getpid()
        self._starting, caller.start_pending = threading.get_ident(), True
        try:
            # Renew only after setting the flags, so that a concurrent `stop` defers to this thread and leaves the new
            # run intact.
            if restart:
                self._stopped = False
                self._reset_run(forked=False)
            if self._stopped:
                startup.aborted.set()  # the stop came too early to find this start
            startups.check()
            self._runs.begin_run(round(max(0.0, deadline - clock()), 2))  # rounded for error messages
            self._outage.end(caller.name)
        except BaseException:
            if os.getpid() != pid:
                raise  # a greenlet continues in a forked child, whose state belongs to another run
            if caller.start_pending:
                caller.loop, caller.start_pending = None, was_pending
            self._stopped |= was_stopped or caller.loop is not None
            raise
        finally:
            if os.getpid() == pid:
                self._starting = 0
                if self._stopped:
                    self.stop(_STOP_SECONDS)

    def _reset_run(self, forked: bool) -> None:
        self._inherited = False  # so that carrying a registration over does not count as a use
        self._runs.forget_run(forked)
        self._caller.reset_run(forked)

    def _busy(self, what: str, timeout: float) -> Unavailable:
        return Unavailable(f"Another call is still {what} {self._caller.name!r} after {timeout:g} s. Retry later.")

    # -- in a forked child

    def continue_in_child(self) -> None:
        caller = self._caller
        self._forget_threads()
        running = caller.loop is not None and not caller.start_pending and not self._stopped
        if running and not self._attaches:
            return
        inherited = running or self._inherited
        self._reset_run(forked=True)
        caller.start_pending = (caller.start_pending or running) and not self._stopped
        self._inherited = caller.serving.inherited = inherited
        forks.register(caller)
        if inherited and (caller.activities(served=True) or caller.activities(served=False)):
            delayed.call_later(forks.SETTLE_SECONDS, self._resume_activities)

    def attach_soon(self) -> None:
        if self._inherited and not uwsgi.forks_without_hooks():
            self.connect_soon()

    def connect_soon(self) -> None:
        if self._caller.start_pending and not self._attaching:
            self._attaching = True
            threading.Thread(target=self._attach, name=f"coord-attach-{self._caller.name}", daemon=True).start()

    @property
    def is_idle(self) -> bool:
        return not (self._attaching or self._starting or self._stopped)

    def _resume_activities(self) -> None:
        caller = self._caller
        if not caller.start_pending:
            return
        serves = bool(caller.activities(served=True)) and caller.serving.exemption() is None
        others = caller.activities(served=False)
        if serves or (others and not forks.is_multiprocessing_child()):
            self.attach_soon()
        elif others and not self._starting:
            # Such a child usually does a task for its parent. It should not become a leader or run the member unasked.
            _log.warning(
                "%s: background work is paused until this multiprocessing child uses its coordinator: %s. "
                "Call start() in the child to resume the work, or stop() if the child does not need it.",
                *(caller.name, ", ".join(others)),
            )

    def _attach(self) -> None:
        caller, pause = self._caller, _RETRY_MIN
        while caller.start_pending and not self._stopped:
            try:
                self._start_if_pending()
            except Exception as error:
                if not self._stopped:
                    self._report(error, "and keeps retrying")
                    self._stop_ended.wait_for(lambda: self._stopped, pause)
                    pause = min(2 * pause, _RETRY_MAX)
        self._attaching = False
        if not self._stopped:
            self.connect_soon()  # a call after the last check has relied on this thread
