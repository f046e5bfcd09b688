"""The progress of one coordinator's stop. `coord._features.finishing` takes the steps.

Signal handlers call `stop`, so the record has no mutex, and its phase is derived from facts that are only ever set.
The drain is the exception. It has its own flag, so that its end cannot undo a stop that has started meanwhile.
"""

from __future__ import annotations

from enum import IntEnum, auto

from coord._platform.threads import ReentrantEvent


class StopPhase(IntEnum):
    """Each phase also has the restrictions of the phases before it."""

    RUNNING = auto()
    #: An exit is waiting for the background work. Leader and shard functions have `stopping` set, and new runs of jobs
    #: are rejected. The coordinator is RUNNING again afterwards, because the application's exit handlers may use it.
    DRAINING = auto()
    #: The same as DRAINING, but permanently, and every candidate is closed. Locks can still be acquired.
    FINISHING = auto()
    #: New locks and campaigns raise ClosedError, and open blocks are signalled and awaited. The backend then closes.
    CLOSING = auto()


class StopState:
    """The facts about a stop. Any thread may read or set them."""

    def __init__(self) -> None:
        self.is_draining = False
        self.is_finishing = False
        self.is_closing = False
        #: Set when the open blocks have been signalled. It is also set when the loop ends without a stop.
        self.signalled = ReentrantEvent()
        #: When a plugin or an exit first waited for the work. A later `stop` continues that grace period.
        self.grace_started_at: float | None = None
        #: When the running work was first signalled. An exit waits for that work in several steps.
        self.work_signalled_at: float | None = None
        #: A wait for the work, or for the open blocks, has used up its time. Later steps do not repeat that wait.
        self.has_work_timed_out = False
        self.have_blocks_timed_out = False

    @property
    def phase(self) -> StopPhase:
        is_draining = self.is_draining  # read first, because the drain may end just after a stop has started
        if self.is_closing:
            return StopPhase.CLOSING
        if self.is_finishing:
            return StopPhase.FINISHING
        return StopPhase.DRAINING if is_draining else StopPhase.RUNNING

    @property
    def is_ending_work(self) -> bool:
        """Whether jobs, leader functions and shard functions must end, and no new ones may start."""
        return self.phase >= StopPhase.DRAINING
