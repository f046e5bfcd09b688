"""Events that report when a caller finds them set, and flags that create such an event only on demand."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

from coord._concurrency.threads import ReentrantEvent

if TYPE_CHECKING:
    from threading import Event as _Base
else:
    _Base = object  # gevent may replace `threading.Event` between the imports of the mixin and of the other base class


class ObservedEvent(_Base):
    """A mixin that calls `on_seen`, on the caller's thread, whenever `is_set` or `wait` returns True."""

    on_seen: Callable[[], None]
    #: Called before a `wait` that will block.
    on_block: Callable[[], None] | None = None

    def is_set(self) -> bool:
        if is_set := super().is_set():
            self.on_seen()
        return is_set

    def peek(self) -> bool:
        """Return whether the event is set, without calling `on_seen`."""
        return super().is_set()

    def wait(self, timeout: float | None = None) -> bool:
        if self.on_block is not None and (timeout is None or timeout > 0) and not super().is_set():
            self.on_block()
        if is_set := super().wait(timeout):
            self.on_seen()
        return is_set


class ObservedReentrantEvent(ObservedEvent, ReentrantEvent):
    """The observed event of a loop that runs in real time."""

    if hasattr(ReentrantEvent, "rawlink"):  # gevent's events can be checked in further ways

        def ready(self) -> bool:
            return self.is_set()

        isSet = ready

        def unlink(self, callback: object) -> None:
            """Remove a callback, as `gevent.wait` does before it returns."""
            super().unlink(callback)  # type: ignore[misc]
            self.is_set()


class Flag:
    """A flag that is set once. Most holds never need an event for theirs, and events are expensive to create."""

    is_set = False
    #: An event that the application has assigned in place of the own one.
    replacement: threading.Event | None = None
    _event: threading.Event | None = None
    _listener: Callable[[], object] | None = None

    @property
    def is_watched(self) -> bool:
        """Whether the flag has ever had an event or a listener."""
        return (self.replacement or self._event or self._listener) is not None

    def when_set(self, listener: Callable[[], object]) -> Callable[[], None]:
        """Call `listener` at least once when the flag or its own event is set. Return a function that unsubscribes.

        This needs no event, but works only while `is_watched` is false.
        """
        self._listener = listener
        if self.is_set:
            listener()
        return partial(setattr, self, "_listener", lambda: None)

    def peek(self) -> bool:
        """Return whether the flag is set, or its event was set directly. The event does not report this check."""
        event = self.replacement or self._event
        if event is None or self.is_set:
            return self.is_set
        return event.peek() if isinstance(event, ObservedEvent) else event.is_set()

    @contextmanager
    def listening(self, listener: Callable[[], None]) -> Iterator[None]:
        """Call `listener` if the existing event is set during the block. A wait in virtual time polls instead."""
        event = self.replacement or self._event
        listeners = event.listeners if isinstance(event, ReentrantEvent) else []
        listeners.append(listener)
        try:
            yield
        finally:
            listeners.remove(listener)

    def set(self) -> None:
        self.is_set = True
        for event in self._event, self.replacement:
            if event is not None:
                event.set()
        self._notify()

    def _notify(self) -> None:
        if (listener := self._listener) is not None:
            listener()

    def event(self, new_event: Callable[[], ObservedEvent], on_seen: Callable[[], None]) -> threading.Event:
        """Return the event that follows this flag. Only the first call uses the arguments."""
        if (known := self.replacement or self._event) is not None:
            return known
        new = new_event()
        new.on_seen = on_seen
        if self._listener is not None and isinstance(new, ReentrantEvent):
            new.listeners.append(self._notify)  # the application may set the event itself
        if self.is_set:  # before another thread can see the event
            new.set()
        # The first thread wins, without a mutex that a signal handler could interrupt.
        event: threading.Event = vars(self).setdefault("_event", new)
        if self.is_set:  # `set` may have found no event meanwhile
            event.set()
        return event
