"""Watches, which deliver config map changes to a reader in order and without gaps.

The loop thread adds events to each watch and never waits for a reader, so each watch has a bounded buffer. A conflating
watch keeps one event per key, and any other watch keeps a fixed number of events. If the reader of a non-conflating
watch falls too far behind, it gets `Compacted`. Events are never skipped silently.
"""

import weakref
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from coord._client.prefixes import PrefixIndex
from coord._concurrency.threads import Bell, WaitFor, wait_for
from coord.errors import Compacted, CoordError, Unavailable

PUT, DELETE = "put", "delete"

#: The maximum number of events that a non-conflating watch buffers.
BACKLOG = 10_000


@dataclass(slots=True, frozen=True)
class Event:
    """A change to one key. `value` is None for a delete. Otherwise, it is a copy that you may keep or modify."""

    #: "put" or "delete".
    kind: str
    key: str
    value: Any
    #: The revision of the change. For a key that existed when the watch started, the revision of its last write.
    revision: int


class Watch:
    """An iterator of events that is also a context manager. Any thread may call `close` to end it.

    If the watch has no callback, iterate over it. Iteration blocks until an event arrives, and stops after `close` or
    after `timeout` seconds without an event. It raises `Compacted` if a non-conflating watch falls too far behind, and
    `ClosedError` if the member was stopped. If the watch has a callback, do not iterate over it. Each event is passed
    to the callback on a callback thread.

    After a `with` block, no call of the callback starts. The exit waits for a running call for up to `default_timeout`,
    or without a limit if the term of the enclosing leader or shard function is ending. It does not wait inside that
    callback, on an event loop, after KeyboardInterrupt or SystemExit, or for a callback that resigns or stops.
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
        omits: tuple[str, ...] = (),
    ) -> None:
        self.prefix = prefix
        self.exact = exact
        #: The prefixes whose keys are not reported.
        self._omits = omits
        self._conflate = conflate
        self._timeout = timeout
        self._decode = decode
        self._notify = notify
        #: After an error, the watch is over only when its callback has taken all events, and not immediately.
        self.drains = notify is not None
        self._on_close = on_close
        self._on_exit: Callable[[object], None] = lambda error: None
        self._wait_for = wait_for
        #: The following fields need no lock, because only one thread adds changes, and each read step is atomic.
        self._bell = Bell()
        self._latest: OrderedDict[str, Any] = OrderedDict()
        self._backlog: deque[Any] = deque()
        #: The initial events, which precede both buffers. The iterator gives each event to only one reader.
        self._first: Iterator[Any] = iter(())
        self._error: CoordError | None = None
        self._closed = False
        #: `notify` was called, and `take` has not returned None since.
        self._notified = False
        #: Changes before this revision are skipped. 0 means that none are skipped.
        self.first_revision = 0
        # Only some of the existing keys have arrived. They become events when the rest has arrived too.
        self.is_loading = False
        #: The reason why the watch ended (only the first entry counts), and the callbacks still to be notified.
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

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        self.close()
        self._on_exit(error)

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
        """Whether a slow reader receives only the latest change to each key."""
        return self._conflate

    # For coord itself, not for users.

    def when_over(self, tell: Callable[[CoordError | None], None]) -> None:
        """Register a callback that runs once when the watch ends, or immediately if the watch has already ended.

        The callback may run on any thread. It receives the error that ended the watch, or None.
        """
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
        """Skip changes before `revision`, including those that have not arrived yet."""
        self.first_revision = revision

    def begin_with(self, changes: Iterator[Any]) -> None:
        """Provide the watch's initial events as an iterator. Use this when there are too many existing keys to add in a
        single call.

        Call this before the first `put`. `changes` must be thread-safe.
        """
        self._first = changes
        self._wake_readers()

    def would_miss(self, before: int) -> bool:
        """Return whether installing a snapshot would make this watch miss changes.

        `before` is the revision before the snapshot is installed.
        """
        return not self._conflate or before + 1 < self.first_revision

    def put(self, changes: Iterable[Any], *, bounded: bool = True) -> None:
        """Add changes, oldest first. Pass `bounded=False` for the initial keys, which may exceed the buffer limit."""
        if self._closed or self._error is not None:
            return
        for change in changes:
            if change.revision < self.first_revision:
                continue
            if (self.exact and change.key != self.prefix) or change.key.startswith(self._omits):
                continue
            if self._conflate:
                # Move the key to the end, so that the reader never sees revisions decrease.
                self._latest.pop(change.key, None)
                self._latest[change.key] = change
            elif bounded and len(self._backlog) >= BACKLOG:
                self._error = Compacted(
                    f"The watch of {self.prefix!r} fell more than {BACKLOG} events behind. Read the current state, "
                    "then watch from its revision.",
                    revision=change.revision,
                )
                break
            else:
                self._backlog.append(change)
        self._wake_readers()

    def end(self, error: CoordError) -> None:
        self._error = self._error or error
        self._wake_readers()

    def abort(self, error: CoordError) -> None:
        """End the watch with `error`, and discard any unread events."""
        self._drop_events()
        self._notified = False
        self.end(error)

    def notify_again(self) -> None:
        """Schedule the callback again in a forked child, which does not inherit the pending callback task."""
        self._notified = False
        self._wake_readers()

    def _drop_events(self) -> None:
        self._first = iter(())
        self._latest.clear()
        self._backlog.clear()

    @property
    def is_over(self) -> bool:
        """Whether the watch has been closed or has reported the error that ended it."""
        return bool(self._over)

    @property
    def has_callback(self) -> bool:
        return self._notify is not None

    def take(self) -> Event | None:
        """Return the next event to pass to a callback.

        If no event is available, return None. `notify` is then called when an event arrives. If an error ended the
        watch, raise that error after all events have been taken.
        """
        change = self._next()
        if change is None:
            # Later changes trigger a new notification. Check again for a change that arrived just before this point.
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

    def _wake_readers(self) -> None:
        """Wake the readers. Call `notify` only once until the buffer is drained, so that a slow callback never has more
        than one pending task."""
        self._bell.ring()
        if self._notify is not None and not self._notified:
            self._notified = True
            self._notify()
        if not self.drains and self._error is not None:
            self._finish(self._error)

    def _wait(self) -> Any:
        change = None

        def is_ready() -> bool:
            # Take the change immediately. If another reader takes it first, this reader keeps waiting.
            nonlocal change
            if change is None:
                change = self._next()
            return change is not None or self._closed or self._error is not None

        self._wait_for(self._bell, is_ready, self._timeout)
        was_loading = self.is_loading  # read first, because it is cleared after the keys have been added
        if not is_ready() and was_loading:
            raise still_loading(self.prefix)
        if change is None and self._error is not None and not self._closed:
            raise self._error
        return change

    def _next(self) -> Any:
        """Return the oldest unread change, or None. Changes are read in revision order."""
        if not self._closed:
            for change in self._first:
                if (self.exact and change.key != self.prefix) or change.key.startswith(self._omits):
                    continue
                if not self._conflate or change.key not in self._latest:
                    return change
            with suppress(IndexError):
                return self._backlog.popleft()
            with suppress(KeyError):
                return self._latest.popitem(last=False)[1]
        return None


def on_exit(watch: Watch, fn: Callable[[object], None]) -> None:
    """Call `fn` after a `with` block has closed `watch`. It receives the block's exception, or None."""
    watch._on_exit = fn


def has_unread_changes(watch: Watch) -> bool:
    """Return whether changes are waiting in the buffers of `watch`. Any thread may call this."""
    return bool(watch._latest or watch._backlog)


def still_loading(prefix: str) -> Unavailable:
    """Return the error for a reader whose timeout expires too early. Ending its iteration would imply "no keys"."""
    return Unavailable(
        f"The existing keys under {prefix!r} have not all arrived within the watch's timeout. The watch is still "
        "open and loading them. Iterate again, or pass a longer timeout."
    )


class Watches:
    """All watches of one member. Only the loop thread may use this class, but any thread may call `discard`.

    A watch without a callback is held by a weak reference, so `for event in cfg.watch(): break` does not leak it.
    """

    def __init__(self) -> None:
        #: Watches by ID. No lock is needed, because each access from another thread is atomic. Copy it with
        #: `list`, because `tuple` is atomic only with the GIL.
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
        """Deliver each change to the watches whose prefix matches its key."""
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
        """End the watches that would miss changes after a snapshot is installed.

        The snapshot moves the state directly from revision `before` to revision `after`.

        Watches receive only the difference between the two states. That is not enough for a watch that needs every
        change. It is also not enough for a watch that starts after `before`, whose reader may know keys that this
        member never had and would miss their deletion.
        """
        for look_up in list(self._watches.values()):
            watch = look_up()
            if watch is not None and watch.first_revision <= after and watch.would_miss(before):
                self.discard(watch)
                watch.end(
                    Compacted(
                        f"Some changes since revision {max(before + 1, watch.first_revision)} are unavailable, because "
                        f"this member fell behind and installed a snapshot at revision {after}. Read the current "
                        "state, then watch from its revision.",
                        revision=after,
                    )
                )

    def end(self, error: CoordError) -> None:
        self._error = error
        watches = [look_up() for look_up in list(self._watches.values())]
        self._watches.clear()
        for watch in watches:
            if watch is not None:
                watch.end(error)

    def __len__(self) -> int:
        return len(self._watches)
