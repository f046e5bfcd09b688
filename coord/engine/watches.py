"""Watches: each gives one reader the changes of the config map, in order, without a gap.

The loop's thread puts events into each watch and never waits for a reader. So what a watch holds is bounded: one event
for each key when it conflates, a fixed number when it does not. If the reader of a watch that does not conflate falls
too far behind, it gets `Compacted`; no event is skipped silently.

What must not live here: where changes come from (`coord.machine.history`), threads that run callbacks
(`coord.api.watching`).
"""

from __future__ import annotations

import weakref
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Protocol

from coord.engine.prefixes import PrefixIndex
from coord.errors import Compacted, CoordError
from coord.system.threads import Bell, WaitFor, wait_for

PUT, DELETE = "put", "delete"

#: Events a watch that does not conflate holds for its reader.
BACKLOG = 10_000


@dataclass(slots=True, frozen=True)
class Event:
    """One key changed. `value` is None for a delete, and yours to keep."""

    #: "put" or "delete".
    kind: str
    key: str
    value: Any
    #: The revision of the change; for a key that was there when the watch began, that of its last write.
    revision: int


class Change(Protocol):
    """What the replicated state says of one change."""

    @property
    def key(self) -> str: ...
    @property
    def revision(self) -> int: ...


class Watch:
    """An iterator of events, and a context manager; `close` ends it, also from another thread.

    Without a callback, iterate: it blocks until there is an event, and stops after `close`, or after `timeout` seconds
    without one. It raises `Compacted` when it does not conflate and fell too far behind, `ClosedError` when its member
    was stopped. With a callback there is nothing to iterate: each event is passed to it, on a thread for callbacks.
    """

    def __init__(
        self,
        prefix: str,
        *,
        conflate: bool,
        timeout: float | None,
        decode: Callable[[Any], Event],
        notify: Callable[[], None] | None,
        on_close: Callable[[Watch], None],
        wait_for: WaitFor = wait_for,
        exact: bool = False,
    ) -> None:
        self.prefix = prefix
        self._exact = exact
        self._conflate = conflate
        self._timeout = timeout
        self._decode = decode
        self._notify = notify
        #: After an error, the watch is over only when its callback has taken all events, and not immediately.
        self.drains = notify is not None
        self._on_close = on_close
        self._wait_for = wait_for
        #: No lock guards what follows: one thread puts changes in, and each step of those that take them is whole.
        self._bell = Bell()
        self._latest: OrderedDict[str, Any] = OrderedDict()
        self._backlog: deque[Any] = deque()
        #: What comes before both of them. `chain` gives each to one reader only, without a lock.
        self._first: Iterator[Any] = iter(())
        self._error: CoordError | None = None
        self._closed = False
        #: `notify` was called, and `take` has not returned None since.
        self._notified = False
        #: Older changes are left out; 0: none are.
        self.first_revision = 0
        #: Why it is over, once it is; the first counts. And who is still to be told so.
        self._over: list[CoordError | None] = []
        self._when_over: list[Callable[[CoordError | None], None]] = []

    def __iter__(self) -> Iterator[Event]:
        return self

    def __next__(self) -> Event:
        change = self._wait()
        if change is None:
            raise StopIteration
        return self._decode(change)

    def __enter__(self) -> Watch:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """End the watch. Idempotent; never blocks."""
        self._closed = True
        self._drop_events()
        self._bell.ring()
        self._on_close(self)
        self._finish(None)

    @property
    def closed(self) -> bool:
        return self._closed

    @property
    def conflates(self) -> bool:
        """Whether a slow reader gets the latest change of each key only."""
        return self._conflate

    # For coord itself, not for users.

    def when_over(self, tell: Callable[[CoordError | None], None]) -> None:
        """Call `tell` once, on any thread, with the error that has ended the watch, or None; also if it is over now."""
        self._when_over.append(tell)
        if self._over:
            self._finish(self._over[0])

    def _finish(self, error: CoordError | None) -> None:
        if not self._over:
            self._over.append(error)
        try:
            tell = self._when_over.pop()
        except IndexError:
            return
        tell(self._over[0])

    def begin_at(self, revision: int) -> None:
        """Leave out changes before `revision`, even those that are still to come."""
        self.first_revision = revision

    def begin_with(self, changes: Iterator[Any]) -> None:
        """Before anything is put: the keys that are there when the watch begins, too many to be put at once. `changes`
        must be safe to read from several threads."""
        self._first = changes
        self._tell()

    def would_miss(self, before: int) -> bool:
        """Whether the difference between revision `before` and a later one would hide changes from this watch."""
        return not self._conflate or before + 1 < self.first_revision

    def put(self, changes: Iterable[Any], *, bounded: bool = True) -> None:
        """Add changes, oldest first. Not `bounded`: the keys that are there when the watch begins, however many."""
        if self._closed or self._error is not None:
            return
        for change in changes:
            if change.revision < self.first_revision:
                continue
            if self._exact and change.key != self.prefix:
                continue
            if self._conflate:
                # Moved to the end, so that revisions never fall.
                self._latest.pop(change.key, None)
                self._latest[change.key] = change
            elif bounded and len(self._backlog) >= BACKLOG:
                self._error = Compacted(
                    f"the watch of {self.prefix!r} fell more than {BACKLOG} events behind; read the present state, "
                    "then watch from its revision",
                    revision=change.revision,
                )
                break
            else:
                self._backlog.append(change)
        self._tell()

    def end(self, error: CoordError) -> None:
        self._error = self._error or error
        self._tell()

    def abort(self, error: CoordError) -> None:
        """Like `end`, but drop the events that were not read."""
        self._drop_events()
        self._notified = False
        self.end(error)

    def notify_again(self) -> None:
        """Call `notify` in a forked child, where the task that was to take the events does not exist."""
        self._notified = False
        self._tell()

    def _drop_events(self) -> None:
        self._first = iter(())
        self._latest.clear()
        self._backlog.clear()

    @property
    def is_over(self) -> bool:
        """Whether the watch was closed, or its end was reported."""
        return bool(self._over)

    @property
    def has_callback(self) -> bool:
        return self._notify is not None

    def take(self) -> Event | None:
        """The next event, for a callback. None: there is none now, and `notify` will be called for the next one. When
        nothing is left, raises the error that ended the watch."""
        change = self._next()
        if change is None:
            # Whatever comes from now on is told anew; so look once more for what came just before.
            self._notified = False
            error = self._error
            change = self._next()
        if change is None:
            if error is not None and not self._closed:
                self._finish(error)
                raise error
            return None
        self._notified = True
        return self._decode(change)

    def _tell(self) -> None:
        """Wake readers. Call `notify` once until everything is taken: however slow the callback, there is one task for
        it."""
        self._bell.ring()
        if self._notify is not None and not self._notified:
            self._notified = True
            self._notify()
        if not self.drains and self._error is not None:
            self._finish(self._error)

    def _wait(self) -> Any:
        change = None

        def has_news() -> bool:
            # Takes the change at once: another reader of this watch may be quicker, and this one then waits on.
            nonlocal change
            if change is None:
                change = self._next()
            return change is not None or self._closed or self._error is not None

        self._wait_for(self._bell, has_news, self._timeout)
        if change is None and self._error is not None and not self._closed:
            raise self._error
        return change

    def _next(self) -> Any:
        """The oldest change not yet read. Order of reading is order of revision."""
        if not self._closed:
            for change in self._first:
                if self._exact and change.key != self.prefix:
                    continue
                if not self._conflate or change.key not in self._latest:
                    return change
            with suppress(IndexError):
                return self._backlog.popleft()
            with suppress(KeyError):
                return self._latest.popitem(last=False)[1]
        return None


class Watches:
    """All watches of one member. Only the loop's thread touches them, except for `discard`.

    A watch without a callback is useless once nobody iterates it, so it is not kept alive:
    `for event in cfg.watch(): break` leaves nothing behind.
    """

    def __init__(self) -> None:
        #: By id. No lock guards it, see `coord.system.threads`: each access from another thread is one step.
        self._watches: dict[int, Callable[[], Watch | None]] = {}
        self._index: PrefixIndex[int] = PrefixIndex()
        #: (prefix, id) of watches that were discarded, for the loop's thread to remove from `_index`.
        self._discarded: deque[tuple[str, int]] = deque()
        self._error: CoordError | None = None

    def add(self, watch: Watch) -> None:
        if self._error is not None:
            watch.end(self._error)
            return
        self._sweep()
        prefix, number = watch.prefix, id(watch)
        self._index.add(prefix, number)
        self._watches[number] = (
            (lambda: watch) if watch.has_callback else weakref.ref(watch, lambda gone: self._remove(prefix, number))
        )
        if watch.closed:
            self.discard(watch)

    def discard(self, watch: Watch) -> None:
        self._remove(watch.prefix, id(watch))

    def _remove(self, prefix: str, number: int) -> None:
        if self._watches.pop(number, None) is not None:
            self._discarded.append((prefix, number))

    def _sweep(self) -> None:
        while self._discarded:
            self._index.discard(*self._discarded.popleft())

    def publish(self, changes: list[Any]) -> None:
        """Give each watch the changes of keys with its prefix."""
        self._sweep()
        wanted: dict[int, list[Any]] = {}
        for change in changes:
            for number in self._index.matching(change.key):
                wanted.setdefault(number, []).append(change)
        for number, some in wanted.items():
            look_up = self._watches.get(number)
            if look_up is not None and (watch := look_up()) is not None:
                watch.put(some)

    def jumped(self, before: int, after: int) -> None:
        """A snapshot took the state from revision `before` to `after`, and watches get the difference between the two.
        That is not enough for a watch that wants every change, nor for one that was to begin later than `before`: its
        reader may know keys that this member never had, and would never hear that they are gone. These watches end."""
        for look_up in tuple(self._watches.values()):
            watch = look_up()
            if watch is not None and watch.first_revision <= after and watch.would_miss(before):
                self.discard(watch)
                watch.end(
                    Compacted(
                        f"not all changes since revision {max(before + 1, watch.first_revision)} are known: this "
                        f"member had fallen behind, and a snapshot took it to {after}; read the present state, then "
                        "watch from its revision",
                        revision=after,
                    )
                )

    def end(self, error: CoordError) -> None:
        self._error = error
        watches = [look_up() for look_up in tuple(self._watches.values())]
        self._watches.clear()
        for watch in watches:
            if watch is not None:
                watch.end(error)

    def __len__(self) -> int:
        return len(self._watches)
