"""Delays the cancellation of an async leader or shard function, so that it can finish its step. See `cancel_after`."""

import asyncio
import threading
import weakref
from collections.abc import Callable
from datetime import timedelta

from coord._concurrency.event_loops import running_event_loop, when_set
from coord._concurrency.threads import ReentrantEvent
from coord._durations import in_seconds
from coord._features.elections.leadership import Leadership
from coord._features.locks.hold import lost_event
from coord._features.locks.hold_state import state_of
from coord.errors import ConfigurationError

#: The open steps that belong to the application's own tasks. Iterate over a copy, because other threads change the set.
_in_tasks: set[LastStep] = set()


def check_cancel_after(cancel_after: float | timedelta) -> float:
    """Validate the argument, and return it in seconds."""
    seconds = in_seconds(cancel_after, "cancel_after")
    if not isinstance(seconds, int | float) or isinstance(seconds, bool) or not 0 <= seconds <= 86_400:
        raise ConfigurationError(f"cancel_after={cancel_after!r} is invalid. Pass a number of seconds from 0 to 86400.")
    return float(seconds)


class LastStep:
    """The time between `stopping` and the cancellation of one call. The call must be a task of its term."""

    def __init__(self, leadership: Leadership, seconds: float) -> None:
        """Start watching `leadership`. On an event loop, the step belongs to the current task."""
        self.leadership = leadership
        #: Set when the call must be cancelled. That is never before `stopping`.
        self.over: threading.Event = ReentrantEvent() if seconds else leadership.stopping
        self._seconds = seconds
        self._unsubscribes: list[Callable[[], None]] = []
        self._task: Callable[[], object] = lambda: None
        if seconds:
            if running_event_loop() is not None and (task := asyncio.current_task()) is not None:
                self._task = weakref.ref(task)
                _in_tasks.add(self)
            self._unsubscribes.append(when_set(lost_event(leadership), self._on_lost))
            self._unsubscribes.append(when_set(leadership.stopping, self._on_stopping))

    def skip(self) -> None:
        """Cancel the call as soon as `stopping` is set, because the call itself is about to wait for its term's end."""
        self._seconds = 0.0
        if state_of(self.leadership).stopping.peek():
            self.over.set()

    def close(self) -> None:
        """Stop watching. Idempotent."""
        _in_tasks.discard(self)
        while self._unsubscribes:
            self._unsubscribes.pop()()

    def _on_stopping(self) -> None:
        state = state_of(self.leadership)
        if self._seconds and state.is_held():
            # The event loop may be blocked, and a timer that it set later would extend the time.
            state.loop.later(self._seconds, self.over.set)
        else:
            self.over.set()

    def _on_lost(self) -> None:
        if state_of(self.leadership).stopping.peek():  # otherwise `_on_stopping` follows
            self.over.set()


def steps_of_task() -> list[LastStep]:
    """Return the open steps of the current task."""
    task = asyncio.current_task()
    return [step for step in _in_tasks.copy() if step._task() is task is not None]
