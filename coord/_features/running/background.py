"""The interface through which a stop ends background work, without knowing its kind."""

from typing import Protocol

from coord._client.stop_state import StopPhase


class BackgroundWork(Protocol):
    """All work of one kind in one coordinator, such as its leader hooks. Both methods must be idempotent."""

    def begin_close(self, phase: StopPhase) -> bool:
        """Start no more work, and signal the running work. Return whether there was anything to close. Never blocks."""

    def wait_stopped(self, phase: StopPhase, started_at: float, deadline: float) -> bool:
        """Wait until `deadline`, and return whether the work has ended. Work that is calling `stop` counts as running.

        started_at: when the grace period started. Both times are on the loop's clock.
        """
