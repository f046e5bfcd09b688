"""The procedure that stops coordinators: for `stop`, for a plugin and for an exit.

`advance` ends the application's work and its open blocks by the first deadline. The backend then closes by the second.
If anything is still running, the session is left open, so that no lock passes on under that code. The session then ends
when it expires, or as soon as a member on the same machine finds that the process has exited.

Signal handlers and several threads may stop one coordinator, so every step is idempotent.
"""

import math
import os
from abc import abstractmethod
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field

from coord._client.stop_state import StopPhase
from coord._features.calls.caller import Caller, CallerVar
from coord._features.locks import closing, open_work
from coord._features.stopping import reports
from coord._lifecycle.lifecycle import Lifetimes
from coord._platform.clock import clock
from coord._process import stop_limits
from coord._process.exit_threads import despite_duplicate_signals
from coord.errors import CoordError

#: When the grace period of the exit started, by process ID, because a forked child has its own exit.
exit_started_at: dict[int, float] = {}


def advance(callers: Iterable[Caller], phase: StopPhase, timeout: float | None = None) -> bool:
    """Take the coordinators to `phase` together, and return whether all the code that it waits for has ended.

    timeout: the seconds for all waits together. With None, they get the rest of the grace period.
    """
    # During a start there is no work yet. If it fails, the candidates keep waiting for the next attempt.
    stops = [_Stop(caller, phase, timeout) for caller in callers if caller.has_started]
    try:
        for stop in stops:
            stop.signal_work()
        for stop in stops:
            stop.await_work_and_calls()
    finally:
        if phase is StopPhase.DRAINING:
            for stop in stops:
                stop.loop.stop_state.end_drain()
    if phase is StopPhase.CLOSING:
        for stop in stops:
            stop.phase = phase
            stop.signal_work()  # another thread may have started a campaign during those waits
        for stop in stops:
            stop.await_work()
        for stop in stops:
            closing.signal_blocks(stop.caller)
        for stop in stops:
            stop.await_blocks()
    return all(stop.has_ended for stop in stops)


class Stoppable(Lifetimes):
    """A backend, which adds the last step of a stop."""

    _caller: Caller
    #: Whether closing may include leaving an elastic group.
    is_elastic = False

    @property
    def stop_seconds(self) -> float:
        return stop_limits.LEAVE_SECONDS if self.is_elastic else stop_limits.CLOSE_SECONDS

    def stop(self, timeout: float | None = None) -> None:
        """Abort a start, or else call `end_lifetime` and prevent a restart until that has returned."""
        self._caller.lifecycle.stop(timeout)

    def end_lifetime(self, timeout: float | None) -> None:
        caller = self._caller
        now = clock if (loop := caller.loop) is None else loop.clock
        started = now()
        if caller.has_started:
            open_work.exempt_enclosing(caller)  # another thread may be stopping the coordinator too
        has_ended = advance([caller], StopPhase.CLOSING, timeout)
        if timeout is None:
            deadline = max(started + self.stop_seconds, now() + stop_limits.CLOSE_SECONDS)
        else:
            deadline = max(started + timeout, now() + min(timeout, stop_limits.FINAL_SECONDS))
        self._close(deadline, end_session=has_ended)

    @abstractmethod
    def _close(self, deadline: float, *, end_session: bool) -> None:
        """Stop the background thread, and any member in this process, by `deadline` on the loop's clock."""


def advance_for_exit(backends: list[Stoppable], phase: StopPhase) -> None:
    """Call `advance` for one step of an exit. The first step starts the grace period, which all steps share."""
    deadline = exit_started_at.setdefault(os.getpid(), clock()) + stop_limits.GRACE_SECONDS
    callers = [backend._caller for backend in backends]
    is_drain = phase is StopPhase.DRAINING  # no exit handler has run yet, so it needs no `LAST_SECONDS`
    despite_duplicate_signals(lambda: advance(callers, phase, max(0.0, deadline - clock()) if is_drain else None))


def stop_for_exit(running: Callable[[], list[Stoppable]], *, keeps_locks: bool = False) -> None:
    """Stop all running coordinators, which share both deadlines.

    keeps_locks: leave the session open if any lock is still held, even outside a block.
    """
    advance_for_exit(running(), StopPhase.CLOSING)
    backends = running()  # the work may have started another coordinator
    if keeps_locks:
        deadline = clock() + stop_limits.FINAL_SECONDS
        for backend in backends:
            _keep_held_locks(backend._caller, max(0.0, deadline - clock()))
    now = clock()
    # An elastic member is last, because it may use up all the time. The others must leave it half.
    others_deadline = now + stop_limits.CLOSE_SECONDS / (2 if any(each.is_elastic for each in backends) else 1)
    deadline = max(now + stop_limits.CLOSE_SECONDS, exit_started_at[os.getpid()] + stop_limits.LEAVE_SECONDS)
    for backend in sorted(backends, key=lambda each: each.is_elastic):
        _stop_by(backend, deadline if backend.is_elastic else others_deadline)


def _stop_by(backend: Stoppable, deadline: float) -> None:
    despite_duplicate_signals(lambda: backend.stop(max(0.0, deadline - clock())))


def _keep_held_locks(caller: Caller, timeout: float) -> None:
    """Wait for the releases in flight. Any lock that remains then counts as work that has not finished."""
    if caller.has_started and (loop := caller.running_loop()).running:
        with suppress(CoordError):  # the loop has ended meanwhile
            if not loop.when(lambda: not loop.local.requests.held or None, loop.clock() + timeout):
                _PROGRESS.get(caller).timed_out.add(StopPhase.FINISHING)


@dataclass
class _Progress:
    """The state that all calls of `advance` share in one lifetime of a coordinator."""

    #: When a plugin or an exit signalled the work. A later call continues that grace period.
    started_at: float | None = None
    #: The phases whose wait has used up its time. A later call does not repeat that wait.
    timed_out: set[StopPhase] = field(default_factory=set)


_PROGRESS: CallerVar[_Progress] = CallerVar(_Progress, per_lifetime=True)


class _Stop:
    """The steps of one coordinator in one call of `advance`."""

    def __init__(self, caller: Caller, phase: StopPhase, timeout: float | None) -> None:
        self.caller = caller
        self.loop = caller.running_loop()
        self._work = caller.background_work()
        #: The current phase. The work finishes before CLOSING begins.
        self.phase = min(phase, StopPhase.FINISHING)
        self._progress = progress = _PROGRESS.get(caller)
        #: False once a wait has left something running.
        self.has_ended = StopPhase.FINISHING not in progress.timed_out
        now = self.loop.clock()
        self._started_at = now if progress.started_at is None else progress.started_at
        if phase < StopPhase.CLOSING:
            progress.started_at = self._started_at
        if timeout is None:
            waited_in_exit = clock() - exit_started_at.get(os.getpid(), math.inf)
            timeout = stop_limits.grace(max(now - self._started_at, waited_in_exit))
        self._deadline = now + timeout

    def signal_work(self) -> None:
        """Enter the phase, which rejects new runs, and signal the background work."""
        caller = self.caller
        with caller.jobs.condition:
            self.loop.stop_state.enter(self.phase)
        closed = [work.begin_close(self.phase) for work in self._work]
        if self.phase is StopPhase.DRAINING and any(closed):
            reports.warn_if_children_keep_running(caller)

    def await_work(self) -> None:
        """Wait for the background work. Work that is itself calling `stop` counts as running."""
        if not self.has_ended:
            return
        self.has_ended = self._has_work_ended()
        is_drain = self.phase is StopPhase.DRAINING
        if not self.has_ended:
            # An exit handler may still end the work that a drain leaves running.
            if not is_drain and self.loop.clock() >= self._deadline:
                self._progress.timed_out.add(StopPhase.FINISHING)
        elif is_drain:
            self._progress.started_at = None  # exit handlers may start other jobs much later

    def _has_work_ended(self) -> bool:
        has_ended = True
        for work in reversed(self._work):
            has_ended &= work.wait_stopped(self.phase, self._started_at, self._deadline)
        return has_ended

    def await_work_and_calls(self) -> None:
        """Also wait for `leader_only` calls while they can still acquire locks. Those that remain count as blocks.

        The time for a call starts with this wait, so it overlaps the work of the coordinators that follow.
        """
        halfway = (self.loop.clock() + self._deadline) / 2  # the application's teardown and the blocks need the rest
        self.await_work()
        if StopPhase.CLOSING not in self._progress.timed_out:
            closing.await_calls(self.caller, halfway)

    def await_blocks(self) -> None:
        timed_out = self._progress.timed_out
        deadline = self.loop.clock() if StopPhase.CLOSING in timed_out else self._deadline
        if running := closing.await_blocks(self.caller, deadline):
            self.has_ended = False
            if StopPhase.CLOSING not in timed_out:  # another stop may have given up during the wait
                timed_out.add(StopPhase.CLOSING)
                reports.warn_about_blocks(self.caller, running)
