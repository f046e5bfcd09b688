"""The phase of one coordinator's stop. `coord._features.stopping.procedure` takes the steps."""

from enum import IntEnum, auto

from coord._concurrency.threads import ReentrantEvent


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
    """Any thread may read or change the phase. There is no mutex, because signal handlers call `stop`."""

    def __init__(self) -> None:
        self.phase = StopPhase.RUNNING
        #: Set when the open blocks have been signalled. It is also set when the loop ends without a stop.
        self.signalled = ReentrantEvent()

    def enter(self, phase: StopPhase) -> None:
        """Enter `phase`, unless the stop has already passed it."""
        self._move({each: max(each, phase) for each in StopPhase})

    def end_drain(self) -> None:
        """Return to RUNNING, unless a stop has started during the drain."""
        self._move({each: each for each in StopPhase} | {StopPhase.DRAINING: StopPhase.RUNNING})

    def _move(self, following: dict[StopPhase, StopPhase]) -> None:
        # This statement calls no function, so neither a thread nor a signal handler can run within it.
        self.phase = following[self.phase]
