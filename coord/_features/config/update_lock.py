"""The lock at which processes queue to update a contested key. `turns` has the queue within each process."""

from collections.abc import Generator
from contextlib import closing
from typing import Any

from coord._consensus.names import update_lock
from coord._features.calls.caller import Caller
from coord._features.calls.steps import Steps, WaitStep, run
from coord._features.config.turns import STALL_SECONDS, Turn
from coord._features.locks.lock import Acquisition, Lock, abandon, optional
from coord._features.locks.lost_waits import guarded
from coord._features.locks.timeouts import gate_notice
from coord._features.running import lost_terms
from coord._features.running.enclosing import call_for
from coord._logs.logs import blocking_logger
from coord.errors import CoordError

_log = blocking_logger("coord.config")

#: Seconds between two checks of the holder. They are also the signs of progress for the process's own queue.
_CHECK_SECONDS = STALL_SECONDS / 2


class UpdateLock:
    """The lock of one update. It only reduces retries, so a caller that cannot get it still writes."""

    def __init__(self, caller: Caller, key: str) -> None:
        self._caller, self._key = caller, key
        self._lock: Lock | None = None
        self.is_held = False

    def acquire(self, turn: Turn, deadline: float) -> None:
        """Wait for the lock while it changes holders, for at most half of the remaining time."""
        caller = self._caller
        loop = caller.running_loop()
        seconds = (deadline - loop.clock()) / 2  # leaves time for the write
        if seconds <= 0 or gate_notice(caller):
            return
        self._lock = optional(Lock(caller, update_lock(self._key), fenced=True))
        try:
            acquisition = Acquisition(self._lock, True, seconds, None)
            steps = self._until_stalled(acquisition.steps(lambda loop: loop.waiter()), turn)
            call_for(None, lambda: run(guarded(caller, steps)))
            self.is_held = acquisition.hold is not None
        except CoordError as error:
            self.release()
            _log.info("Could not acquire the update lock %r: %s", self._lock.name, error)

    def release(self) -> None:
        """Release the lock or withdraw the request. Idempotent, and never blocks."""
        if self._lock is not None:
            abandon(self._lock)

    def _until_stalled(self, steps: Steps, turn: Turn) -> Steps:
        """Run the steps of the acquisition, but end their waits if the lock keeps one holder for `STALL_SECONDS`."""
        result = None
        with closing(steps):
            while True:
                try:
                    step = steps.send(result)
                except StopIteration:
                    return
                if type(step) is WaitStep:
                    result = yield from self._wait(step, turn)
                else:
                    result = yield step

    def _wait(self, step: WaitStep[Any], turn: Turn) -> Generator[Any, Any, bool]:
        loop, tokens = self._caller.running_loop(), None
        moved_at = loop.clock()
        deadline = moved_at + step.seconds
        while not (yield WaitStep(step.waiter, min(_CHECK_SECONDS, deadline - loop.clock()))):
            if (left := deadline - loop.clock()) <= 0 or lost_terms.is_trapped(loop):
                return False
            facts = self._caller.view.lock(update_lock(self._key), min(left, STALL_SECONDS))
            before, tokens = tokens, [hold.token for hold in facts.holders]
            if before not in (None, tokens):
                moved_at = loop.clock()
            elif loop.clock() >= moved_at + STALL_SECONDS:
                return False
            turn.report_progress()
        return True
