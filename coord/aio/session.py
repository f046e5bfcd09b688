"""A coordinator's session for asyncio."""

from collections.abc import Callable
from datetime import timedelta
from functools import partial

from coord._concurrency.event_loops import running_event_loop
from coord._durations import in_seconds
from coord._features import session
from coord.aio.bridge import Bridge


class Session(session.Session):
    """The asyncio version of `coord.Session`. None of its methods are coroutines.

    Until a lazy handle or a forked child has started, the state is SUSPENDED, and reading `id` blocks until startup
    completes. Await `Coordinator.wait_ready` first to avoid this.
    """

    def __init__(self, bridge: Bridge) -> None:
        super().__init__(bridge.caller)
        self._bridge = bridge

    @property
    def state(self) -> str:
        """The current state: VALID, JEOPARDY, SUSPENDED or EXPIRED."""
        return self.SUSPENDED if self._deferred(self._bridge.caller.running_loop) else super().state

    def remaining(self) -> float:
        """Return how many more seconds this session is guaranteed to keep its locks."""
        return 0.0 if self._deferred(self._bridge.caller.running_loop) else super().remaining()

    def on_change(self, fn: Callable[[str], object]) -> Callable[[str], object]:
        """Call `fn(state)` after each state change, in order, and return `fn`. `fn` may be a coroutine function."""
        self._bridge.sync.session.on_change(self._bridge.callbacks.queued(fn, "on_change"))
        return fn

    def beat(self, within: float | timedelta | None = None) -> None:
        """Send an application heartbeat. The next heartbeat must follow within `within` seconds."""
        beat = partial(self._bridge.sync.session.beat, in_seconds(within, "within"))
        if not self._deferred(beat):
            beat()

    def _deferred(self, first_use: Callable[[], object]) -> bool:
        """Run the `first_use` function on a thread if calling it directly could block the event loop.

        That can happen when the coordinator has yet to be started. Return whether the call was handed to a thread.
        """
        deferred = self._bridge.caller.is_deferred and running_event_loop() is not None
        if deferred:
            self._bridge.submit(first_use)
        return deferred
