"""Ends the iteration of a leader or shard function over a watch or an observation, once the function must stop.

The function cannot check `stopping` while it waits for an event. The iteration raises an error, because the code after
a loop that ends normally may assume that its event came. Tasks need no such check, because they are cancelled.

The error skips the code after the loop, so it comes only once the subscription has gone quiet. Until then, the loop may
still end by itself: at its next regular event, at an awaited reply, or because another thread closes the subscription.
"""

import math
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial

from coord._client.stop_state import StopPhase
from coord._concurrency.threads import Waitable, wake
from coord._features.calls.caller import Caller
from coord._features.locks.during_stop import wait_for_update
from coord._features.running import lost_terms
from coord._features.running.enclosing import RunningWork, WorkHold, enclosing_works, shortening_works
from coord._features.running.recording import record_stopping_seen
from coord._features.usage import misuse
from coord.errors import ClosedError, CoordError, ErrorKind, LeadershipLost, kind_of, with_kind

#: Seconds without an event after which a subscription counts as quiet. After a slow wait, the limit is twice as long,
#: which is the default grace period of a stop.
QUIET_SECONDS = 10.0


class Iteration:
    """The waits of one watch or observation. Create it on the thread that opens the subscription."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        #: The holds whose work had to stop before the subscription was opened. That work is cleaning up, and may wait.
        self._exempt = [hold for work in enclosing_works() if (hold := work.hold) and _must_stop(work, hold)]
        #: The length of the latest *slow* wait, which is one that took over half of `QUIET_SECONDS`, or 0.
        self._slow_seconds = 0.0

    def wait(self, waits: Waitable, is_ready: Callable[[], bool], seconds: float | None) -> object:
        """Wait like `wait_for_update`. Without a timeout, also raise an error if an enclosing function must stop."""
        works = shortening_works() if seconds in (None, math.inf) else []
        # A function that has seen that it must stop is cleaning up, or has caught the error and must not spin.
        holds = {
            work: hold
            for work in works
            if (hold := work.own_hold()) and hold not in self._exempt and work.thread not in hold.losses.threads
        }
        if not holds:
            return wait_for_update(self._caller, waits, is_ready, seconds)

        def find_stopped() -> RunningWork | None:
            return next((work for work, hold in holds.items() if _must_stop(work, hold)), None)

        clock = self._caller.running_loop().clock
        started = clock()
        with ExitStack() as stack:
            for hold in holds.values():
                stack.enter_context(hold.stopping.listening(partial(wake, waits)))
            is_over = wait_for_update(self._caller, waits, lambda: is_ready() or find_stopped() is not None, None)
        if (work := find_stopped()) is not None:
            # Later events do not postpone the error, or a busy loop that never checks `stopping` would never end.
            if work.interrupt_at is None:
                work.interrupt_at = interrupt_time(started, clock(), self._slow_seconds)
            wait_for_update(self._caller, waits, is_ready, max(0.0, work.interrupt_at - clock()))
            if not is_ready():
                record_stopping_seen(holds[work])
                is_early = is_event_near(clock() - started, self._slow_seconds)
                kind = ErrorKind.ITERATION_STOPPED_EARLY if is_early else ErrorKind.ITERATION_STOPPED
                raise with_kind(kind, _error_of(holds[work]))
        self._slow_seconds = latest_slow_wait(clock() - started, self._slow_seconds)
        return is_over


def interrupt_time(started: float, signalled: float, slow_seconds: float) -> float:
    """Return when to interrupt a wait that started at `started`, if its function has had to stop since `signalled`."""
    return max(started + QUIET_SECONDS * (2 if slow_seconds else 1), signalled + lost_terms.TRAPPED_SECONDS)


def is_event_near(waited: float, slow_seconds: float) -> bool:
    """Return whether the next event, expected after `slow_seconds`, might have come within a stop's grace period."""
    return abs(slow_seconds - waited) < 2 * QUIET_SECONDS


def latest_slow_wait(waited: float, slow_seconds: float) -> float:
    """Return the length of the latest slow wait, after a further wait of `waited` seconds."""
    return waited if waited > QUIET_SECONDS / 2 else slow_seconds


def warn_if_early(error: BaseException, name: str) -> None:
    """Warn if `error`, which has ended the function for `name`, interrupted a loop that might have ended by itself.

    coord cannot know whether that loop was followed by cleanup, or whether its next event was about to arrive.
    """
    if isinstance(error, CoordError) and kind_of(error) == ErrorKind.ITERATION_STOPPED_EARLY:
        misuse.warn(
            "iteration",
            "The function for %r had to stop, so its loop over a watch or an observation was ended, although an event "
            "might have followed soon. Any code after that loop did not run. If that code must run, put it in a "
            "`finally` clause. Ignore this warning if you have done so, or if nothing follows the loop.",
            name,
        )


def _must_stop(work: RunningWork, hold: WorkHold) -> bool:
    return hold.was_lost if work.kind.may_finish else hold.stopping.peek()


def _error_of(hold: WorkHold) -> CoordError:
    remedy = "Let this error end the function, or catch it to clean up."
    if isinstance(caller := hold.caller, Caller) and caller.stop_phase >= StopPhase.DRAINING:
        return ClosedError(f"The iteration was interrupted, because {caller.name!r} is stopping. {remedy}")
    state = "was lost" if hold.was_lost else "is being given up"
    return LeadershipLost(f"The iteration was interrupted, because {hold.subject} {state}. {remedy}")
