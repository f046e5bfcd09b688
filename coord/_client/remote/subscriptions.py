"""A client's subscriptions to key changes and election leaders. Delivery is ordered and gap-free across members.

Each subscription tracks its position and sends it to each newly attached member, which resumes from there. If the
member has only the current keys and no longer has the history, this module computes the difference from the keys and
revisions that the client knows. Changes go to a `Watch`, as on a member, or to a copy of the keys for keepers and
cached reads. All code in this module runs on the loop thread.
"""

import weakref
from collections.abc import Callable
from itertools import count
from typing import Any, Protocol

from coord._client.prefixes import PrefixIndex
from coord._client.view import LeaderInfo, leader_info_of
from coord._client.watches import DELETE, PUT, Watch
from coord._consensus.machine.config_store import ConfigStore
from coord._consensus.machine.records import KeyChange, KeyRecord, Row
from coord._consensus.security.permissions import not_allowed
from coord._consensus.wire.client_messages import (
    FORBIDDEN,
    WATCHES,
    WATCHES_MAX,
    Busy,
    HolderUpdate,
    KeyRow,
    Observe,
    Unwatch,
    WatchAck,
    WatchPosition,
    WatchRequest,
    WatchUpdate,
)
from coord.errors import Compacted, CoordError, IdentityError, QueueFull

#: The position of a new subscription that starts by receiving all current keys.
BEGINNING: WatchPosition = (0, "", True)


class Sink(Protocol):
    """The receiver of a subscription's changes."""

    @property
    def wanted(self) -> bool:
        """Whether the changes still have a consumer."""
        ...

    def begin(self, changes: list[KeyChange], revision: int | None) -> None:
        """Receive the initial keys as of `revision`.

        If the subscription starts at a past revision, `changes` is empty and `revision` is None.
        """
        ...

    def changed(self, changes: list[KeyChange], revision: int | None) -> None:
        """Receive the next batch of changes. After this batch, all changes up to `revision` have been delivered.

        `revision` is None if the batch ends partway through a revision.
        """
        ...

    def jumped(self, changes: list[KeyChange], revision: int) -> bool:
        """Receive only the net changes up to `revision`. Intermediate changes have been skipped.

        Return False to end the subscription if the sink needs every change.
        """
        ...

    def end(self, error: CoordError) -> None: ...


class KeySubscription:
    """A subscription to the keys with one prefix.

    Invariant: `known` has the revision of every key with the prefix at `place`. It is None if the subscription began in
    the past, because the keys of that time are not known.
    """

    def __init__(self, number: int, prefix: str, place: WatchPosition, sink: Sink) -> None:
        self.number = number
        self.prefix = prefix
        self.place = place
        self.sink = sink
        self.ready = False
        #: When the subscription was last sent to the member. None if not sent yet, and infinite once it is answered.
        self.sent_at: float | None = None
        self.known: dict[str, int] | None = {} if place[2] else None
        #: The rows received so far while the member is sending all current keys.
        self._found: dict[str, KeyRow] = {}

    @property
    def is_answered(self) -> bool:
        """Whether the attached member has answered the last request for this subscription."""
        return self.sent_at == float("inf")

    def continue_from(self, previous: KeySubscription) -> None:
        """Take over the state of an earlier subscription.

        `previous` must have started, and must have ended at this subscription's position.
        """
        self.ready, self.known, self._found = True, previous.known, previous._found

    def start_over(self) -> None:
        """Request all keys again and report each as changed, because revisions are not comparable across groups."""
        self.place, self._found = BEGINNING, {}
        if self.known is not None:
            self.known = dict.fromkeys(self.known, -1)

    def take(self, message: WatchUpdate) -> bool:
        """Process a message from the attached member. Return False if the subscription has ended."""
        if not self._fits(message):
            return True
        self.place = message.upto
        if not message.reset:
            return self._take_changes(message)
        if message.after[1] == "":
            self._found = {}
        self._found.update((row[0], row) for row in message.rows)
        if message.upto[1] == "":
            return self._take_all(message.upto[0])
        if not self.ready and isinstance(self.sink, WatchSink):
            self.sink.mark_loading()
        return True

    def _fits(self, message: WatchUpdate) -> bool:
        revision, _, resetting = self.place
        if message.reset and message.after[1] == "":
            return message.upto[0] > revision or (resetting and message.upto[0] == revision)
        return message.after == self.place

    def _take_changes(self, message: WatchUpdate) -> bool:
        changes = [_change(row) for row in message.rows]
        if self.known is not None:
            for change in changes:
                if change.kind == PUT:
                    self.known[change.key] = change.revision
                else:
                    self.known.pop(change.key, None)
        if not self.ready:
            self.ready = True
            self.sink.begin([], None)
        self.sink.changed(changes, message.upto[0] if message.upto[1] == "" else None)
        return True

    def _take_all(self, revision: int) -> bool:
        found, self._found = self._found, {}
        known = self.known
        if known is None:
            self.sink.end(_compacted(self.prefix, revision))
            return False
        puts = [_change(row) for key, row in found.items() if known.get(key) != row[2]]
        gone = [KeyChange(DELETE, key, None, revision, True) for key in sorted(known) if key not in found]
        self.known = {key: row[2] for key, row in found.items()}
        changes = sorted(puts, key=lambda change: change.revision) + gone
        if self.ready:
            if not self.sink.jumped(changes, revision):
                self.sink.end(_compacted(self.prefix, revision))
                return False
            return True
        self.ready = True
        self.sink.begin(changes, revision)
        return True


class WatchSink:
    """Delivers changes to a `Watch`. A watch with no callback is weakly referenced, so it can be garbage collected."""

    def __init__(
        self, watch: Watch, initial: bool, conflates: bool, on_started: Callable[[Any], None] | None, lost: Any
    ) -> None:
        """Create the sink.

        on_started: called once, with None when the watch starts or with the error if it cannot start. Pass None if the
            watch has already started.
        lost: called on any thread when the watch is garbage collected.
        """
        self._find: Callable[[], Watch | None] = (
            (lambda: watch) if watch.has_callback else weakref.ref(watch, lambda _: lost())
        )
        self._initial = initial
        self._conflates = conflates
        self._on_started = on_started

    @property
    def wanted(self) -> bool:
        watch = self._find()
        return watch is not None and not watch.closed

    def mark_loading(self) -> None:
        """Record that a part of the initial keys has arrived."""
        if (watch := self._find()) is not None:
            watch.is_loading = True

    def _finish_loading(self) -> None:
        watch = self._find()
        if watch is not None and watch.is_loading:
            watch.is_loading = False
            watch.put(())  # wakes a reader that has already taken all events

    def begin(self, changes: list[KeyChange], revision: int | None) -> None:
        watch = self._find()
        if watch is not None and self._initial:
            watch.put(changes, bounded=False)
        self._finish_loading()
        self._report_start(None)

    def changed(self, changes: list[KeyChange], revision: int | None) -> None:
        watch = self._find()
        if watch is not None and changes:
            watch.put(changes)

    def jumped(self, changes: list[KeyChange], revision: int) -> bool:
        if not self._conflates:
            return False
        self.changed(changes, revision)
        self._finish_loading()  # a forked child may have inherited a loading watch
        return True

    def end(self, error: CoordError) -> None:
        watch = self._find()
        # The caller may already have received a watch that is still loading.
        if watch is not None and (self._on_started is None or watch.is_loading):
            watch.end(error)
        self._report_start(error)

    def _report_start(self, result: Any) -> None:
        on_started, self._on_started = self._on_started, None
        if on_started is not None:
            on_started(result)


class KeyMirror:
    """A local copy of the keys under one prefix. Any thread may read the copy once it has been fully loaded."""

    def __init__(self, changed: Callable[[], None], ended: Callable[[CoordError], None]) -> None:
        """Create an empty copy. `changed` is called on the loop thread after the initial load and after each change."""
        self.copy = ConfigStore()
        #: `copy` includes everything up to this revision; below 0: it is not complete, or no longer kept up to date.
        self.applied_revision = -1
        #: A read of `copy` shows nothing newer than this revision. It rises before `copy` changes.
        self.changed_at = 0
        self.wanted = True
        self._changed = changed
        self._ended = ended
        self._pending: dict[str, KeyChange] = {}
        #: (revision, expiry time) of keys that this client has renewed at a revision that the copy has not reached.
        self._renewed: dict[str, tuple[int, int]] = {}

    def begin(self, changes: list[KeyChange], revision: int | None) -> None:
        assert revision is not None, "a copy must start with the full set of keys"
        self.changed(changes, revision)

    def changed(self, changes: list[KeyChange], revision: int | None) -> None:
        for change in changes:
            self._pending[change.key] = change
        if revision is not None:
            self._commit(revision)

    def jumped(self, changes: list[KeyChange], revision: int) -> bool:
        self._pending = {}
        self.changed(changes, revision)
        return True

    def end(self, error: CoordError) -> None:
        self.applied_revision = -1
        self._ended(error)

    def renewed(self, key: str, revision: int, expires_at: int) -> None:
        """Record this client's renewal of `key` at `revision`. The member does not report renewals as changes."""
        self._renewed[key] = revision, expires_at
        self._renew(self.applied_revision)

    def _renew(self, applied_revision: int) -> None:
        for key, (revision, expires_at) in list(self._renewed.items()):
            if revision <= applied_revision:
                del self._renewed[key]
                if (row := self.copy.row(key)) is not None and row[1] == revision:
                    self.copy.renew(key, row, expires_at)

    def includes(self, revision: int) -> bool:
        return self.applied_revision >= max(0, revision)

    @property
    def store(self) -> ConfigStore | None:
        return self.copy if self.applied_revision >= 0 else None

    def _commit(self, applied_revision: int) -> None:
        """Apply the pending changes to the local copy in one atomic step, so that readers never see a partial
        revision."""
        pending, self._pending = self._pending, {}
        if pending or self.applied_revision < 0:
            self.changed_at = applied_revision
        writes: list[tuple[str, Row | None, Row | None]] = []
        revision = self.copy.revision
        for key, change in pending.items():
            before = self.copy.row(key)
            after = None if change.record is None else tuple(change.record)
            if before is not None or after is not None:
                writes.append((key, before, after))  # type: ignore[arg-type]
            revision = max(revision, change.revision)
        if writes:
            self.copy.commit(min(revision, applied_revision), writes, self.copy.sizes_after(writes)[0])
        self._renew(applied_revision)
        self.applied_revision = applied_revision
        self._changed()


class Observed:
    """A subscription to the leader of one election."""

    def __init__(
        self,
        number: int,
        name: str,
        on_change: Callable[[LeaderInfo | None], None],
        ended: Callable[[CoordError], None],
    ) -> None:
        self.number = number
        self.name = name
        self.on_change = on_change
        self.ended = ended
        self.index = 0
        self.ready = False
        self.sent_at: float | None = None


class Subscriptions:
    """All subscriptions of one client."""

    def __init__(self, send: Callable[[Any], bool], record_index: Callable[[int], None], retry_after: float) -> None:
        """Start with no subscriptions.

        `send` sends a message to the attached member. `record_index` is called with each log index that the
        member reports.
        """
        self._send = send
        self._record_index = record_index
        self._retry_after = retry_after
        self._numbers = count(1)
        self._streams: dict[int, KeySubscription] = {}
        self._observed: dict[int, Observed] = {}
        #: Subscriptions that the member has not answered yet. After it answers, the member resends lost messages
        #: itself.
        self._unanswered: dict[int, KeySubscription | Observed] = {}
        #: The subscription numbers of the application's watches, by prefix. Any thread may search this index.
        self.watched: PrefixIndex[int] = PrefixIndex()
        self._error: CoordError | None = None

    def __len__(self) -> int:
        return len(self._streams) + len(self._observed)

    # -- subscribing and unsubscribing

    def watch(self, prefix: str, place: WatchPosition, sink: Sink) -> KeySubscription | None:
        """Subscribe to the keys with `prefix`. If the client has stopped, notify the sink and return None."""
        if self._error is not None:
            sink.end(self._error)
            return None
        stream = KeySubscription(next(self._numbers), prefix, place, sink)
        self._streams[stream.number] = self._unanswered[stream.number] = stream
        if isinstance(sink, WatchSink):
            self.watched.add(prefix, stream.number)
        return stream

    def observe(
        self, name: str, on_change: Callable[[LeaderInfo | None], None], ended: Callable[[CoordError], None]
    ) -> Callable[[], None]:
        if self._error is not None:
            ended(self._error)
            return lambda: None
        observed = Observed(next(self._numbers), name, on_change, ended)
        self._observed[observed.number] = self._unanswered[observed.number] = observed
        return lambda: self.drop(observed.number)

    def drop(self, number: int) -> None:
        """End a subscription. Idempotent."""
        if self._remove(number):
            self._send(Unwatch(number))

    def detach(self, number: int) -> KeySubscription | None:
        """Remove and return a key subscription, without notifying the member or the sink."""
        stream = self._streams.get(number)
        self._remove(number)
        return stream

    def _remove(self, number: int) -> bool:
        self._unanswered.pop(number, None)
        if (stream := self._streams.pop(number, None)) is not None:
            self.watched.discard(stream.prefix, number)
            return True
        return self._observed.pop(number, None) is not None

    def resend(self, each: KeySubscription | Observed) -> None:
        """Send the subscription again.

        The member answers immediately, even if none of the subscribed keys have changed.
        """
        each.sent_at, self._unanswered[each.number] = None, each

    # -- messages from the attached member

    def member_lost(self) -> None:
        """Mark every subscription to be resent to the next member."""
        for stream in self._streams.values():
            self.resend(stream)
        for observed in self._observed.values():
            self.resend(observed)

    def start_over(self, goes_back: bool) -> None:
        """Resume all subscriptions in another group. Call this after `member_lost`.

        Set `goes_back` if the new group's revisions are lower than those seen so far, which ends the application's
        watches.
        """
        for stream in list(self._streams.values()):
            if isinstance(stream.sink, KeyMirror):
                stream.sink.applied_revision = -1
            elif goes_back and stream.ready:
                self._remove(stream.number)
                stream.sink.end(IdentityError("The group was recreated, so its revisions restarted. Open a new watch."))
            stream.start_over()
        for observed in self._observed.values():
            observed.index = 0

    def to_send(self, now: float) -> None:
        """Send the subscriptions that the attached member has not received or answered."""
        for each in self._unanswered.values():
            if each.sent_at is None or now >= each.sent_at + self._retry_after:
                each.sent_at = now
                if isinstance(each, KeySubscription):
                    self._send(WatchRequest(each.number, each.prefix, each.place))
                else:
                    self._send(Observe(each.number, each.name))

    def _answered(self, each: KeySubscription | Observed) -> None:
        each.sent_at = float("inf")
        self._unanswered.pop(each.number, None)

    def on_changes(self, message: WatchUpdate) -> None:
        stream = self._streams.get(message.number)
        if stream is None:
            self._send(Unwatch(message.number))
            return
        self._answered(stream)
        # Do not record a position that is only the subscription's start, because the group may not have reached it.
        # Record any other position before another thread can read the changes and then query an older state.
        if message.rows or message.upto[0] > stream.place[0]:
            self._record_index(message.upto[0])
        if not stream.sink.wanted or not stream.take(message):
            self.drop(stream.number)
            return
        self._send(WatchAck(stream.number, stream.place))

    def on_holder_update(self, message: HolderUpdate, defer: Callable[..., None]) -> None:
        observed = self._observed.get(message.number)
        if observed is None:
            self._send(Unwatch(message.number))
            return
        self._answered(observed)
        self._send(WatchAck(message.number, (max(message.index, observed.index), "", False)))
        if observed.ready and message.index <= observed.index:
            return
        observed.ready, observed.index = True, message.index
        self._record_index(message.index)
        # Notify the granted callers first, so that this process is already leading when an observer sees it elected.
        defer(observed.on_change, leader_info_of(message.holder))

    def shed(self, message: Busy, now: float) -> None:
        """Handle the member's rejection of a subscription.

        For example, the subscription may be forbidden, or the client may have reached its limit on watches.
        """
        each = self._streams.get(message.number) or self._observed.get(message.number)
        if each is None:
            return
        each.sent_at, self._unanswered[each.number] = now, each
        error: CoordError | None = None
        if message.reason == FORBIDDEN:
            what = f"watch {each.prefix!r}" if isinstance(each, KeySubscription) else f"observe {each.name!r}"
            error = not_allowed(what)
        elif message.reason == WATCHES and not each.ready:
            error = QueueFull(f"This client has reached the limit of {WATCHES_MAX} watches. Close some first.")
        if error is not None:
            self._remove(message.number)
            if isinstance(each, KeySubscription):
                each.sink.end(error)
            else:
                each.ended(error)

    def deadline(self) -> float:
        """Return when the next subscription is due to be sent or resent."""
        due = float("inf")
        for each in self._unanswered.values():
            due = min(due, 0.0 if each.sent_at is None else each.sent_at + self._retry_after)
        return due

    def end(self, error: CoordError) -> None:
        self._error = error
        streams, observed = list(self._streams.values()), list(self._observed.values())
        self._streams, self._observed, self._unanswered = {}, {}, {}
        for stream in streams:
            stream.sink.end(error)
        for each in observed:
            each.ended(error)


def _change(row: KeyRow) -> KeyChange:
    key, value, revision, created, version, session, expires_at = row
    if value is None:
        return KeyChange(DELETE, key, None, revision, False)
    return KeyChange(PUT, key, KeyRecord(value, revision, created, version, session, expires_at, 0), revision, False)


def _compacted(prefix: str, revision: int) -> Compacted:
    return Compacted(
        f"Some changes under {prefix!r} up to revision {revision} are no longer available, because they are too old or "
        "too numerous. Read the current state, then watch from its revision.",
        revision=revision,
    )
