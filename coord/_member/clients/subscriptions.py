"""Notifies clients when a watched key changes, or when an observed election has a change of leader.

A member stores only the position of each watch. It reads the next changes from the state and its history when the
client has room for them, so a slow client costs nothing. Such a client falls behind, and once its position has left the
history, it receives all current keys instead. Clients acknowledge their position, and unacknowledged changes are resent
after a timeout.

A write costs nothing for watches of other keys. However, a client that switches members can resume a watch only from a
position that is still in the new member's history. So a member periodically *advances* all watches by sending each
client the current revision. It does this when it takes a snapshot, because a restarted member's history starts there,
and before the previous advance leaves the history.

Positions (`WatchPosition`) are defined in `coord._consensus.wire.client_messages`. The client's side is in
`coord._client.remote.subscriptions`.
"""

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple

from coord._client.prefixes import PrefixIndex
from coord._consensus.machine.lock_table import LockEvent
from coord._consensus.machine.records import KeyChange
from coord._consensus.wire.client_messages import (
    FORBIDDEN,
    PAGE_BYTES,
    ROWS_MAX,
    WATCH,
    WATCHES,
    WATCHES_MAX,
    HolderUpdate,
    KeyRow,
    Observe,
    Unwatch,
    WatchAck,
    WatchPosition,
    WatchRequest,
    WatchUpdate,
)
from coord._member.clients.connections import AttachedClient, Connections
from coord._member.clients.queries import ROW_BYTES, key_row, page
from coord._member.queries import election_leader
from coord._member.snapshots import Snapshots
from coord._member.state import ReplicaState
from coord._member.status import ReplicaStatus

#: Maximum unacknowledged messages and bytes in flight for one watch.
_MESSAGES_MAX = 8
_BYTES_MAX = 4 * PAGE_BYTES
#: Initial and maximum number of heartbeats before unacknowledged messages are resent. The delay doubles each time.
_RETRY_HEARTBEATS, _RETRY_HEARTBEATS_MAX = 4, 64

#: Maximum number of messages cached for other watches of the same prefix while the state is unchanged.
_CACHED_MAX = 256
#: Watches are advanced once this fraction of the history has been replaced.
_TURNOVER = 0.5


class _WatchMessage(NamedTuple):
    """The contents of one watch message."""

    rows: list[KeyRow]
    #: The position of a watch after this message.
    upto: WatchPosition
    #: Bytes of the rows.
    size: int
    #: Whether the rows are the first page of all current keys, in which case the client starts from scratch.
    is_reset: bool = False


class _Subscription:
    """The delivery state of one key watch or election observation."""

    __slots__ = ("client", "number", "in_flight", "retry_heartbeats", "retry_at", "seen", "rewound_at")

    def __init__(self, client: AttachedClient, number: int, now: float) -> None:
        self.client = client
        self.number = number
        #: The last position that the client has acknowledged.
        self.seen: WatchPosition = (0, "", False)
        #: (position, bytes) of each unacknowledged message, oldest first.
        self.in_flight: deque[tuple[WatchPosition, int]] = deque()
        self.retry_heartbeats = _RETRY_HEARTBEATS
        self.retry_at = float("inf")
        self.rewound_at = now

    @property
    def is_settled(self) -> bool:
        """Whether the client has received and acknowledged all updates."""
        return not self.in_flight


class _KeyWatch(_Subscription):
    """A watch on all keys with a given prefix.

    Invariant: `sent` is the last position in `in_flight`, or `seen` if that is empty. No key with the prefix changed
    between `sent` and `scanned`. If `is_current` is set, none changed up to the last published revision either.
    """

    __slots__ = ("is_current", "oldest_position", "prefix", "scanned", "sent")

    def __init__(self, client: AttachedClient, message: WatchRequest, now: float) -> None:
        super().__init__(client, message.number, now)
        self.prefix = message.prefix
        self.seen = self.sent = self.scanned = message.place
        self.is_current = False
        #: A position in the client's `Downlink` that is not before the end of the oldest unacknowledged message.
        self.oldest_position = 0

    @property
    def is_settled(self) -> bool:
        return self.is_current and not self.in_flight

    @property
    def is_delivering(self) -> bool:
        """Whether the oldest unacknowledged message may still be queued on a slow link."""
        downlink = self.client.downlink
        return bool(self.in_flight) and downlink is not None and downlink.is_delivering(self.oldest_position)


class _LockWatch(_Subscription):
    """A client's subscription to changes of a lock's holder."""

    __slots__ = ("holder", "name")

    def __init__(self, client: AttachedClient, message: Observe, now: float) -> None:
        super().__init__(client, message.number, now)
        self.name = message.name
        #: The holder that was last sent, or "" before the first message.
        self.holder: tuple[str, int, bytes] | str | None = ""


class SubscriptionService:
    """Manages the watches of all clients that are attached to one member."""

    def __init__(
        self, replica: ReplicaState, status: ReplicaStatus, snapshots: Snapshots, connections: Connections
    ) -> None:
        self._status, self._snapshots = status, snapshots
        self._replica = replica
        self._connections = connections
        self._watches: dict[tuple[bytes, int], _KeyWatch] = {}
        self._by_prefix: PrefixIndex[_KeyWatch] = PrefixIndex()
        #: The revision of the last `publish`.
        self._published = 0
        #: All watches are advanced at this time, at this `ChangeHistory.turnover`, and at a snapshot after this log
        #: index.
        self._advance_at, self._advance_by, self._advanced_index = 0.0, 0.0, 0
        self._locks: dict[tuple[bytes, int], _LockWatch] = {}
        #: Includes every subscription that is not settled, so that the others cost nothing. `housekeep` prunes it.
        self._active: dict[_KeyWatch | _LockWatch, None] = {}
        #: Requests that wait while the member is loading its first data.
        self._held: dict[tuple[bytes, int], Callable[[], None]] = {}
        #: Observations by the lock's name.
        self._by_name: dict[str, dict[_LockWatch, None]] = {}
        #: The next message by prefix, position and page size. Watches share it until the state changes.
        self._cache: dict[tuple[str, WatchPosition, int], _WatchMessage | None] = {}
        #: The log index as of which `_cache` is valid.
        self._cache_index = -1

    def __len__(self) -> int:
        return len(self._watches) + len(self._locks)

    # ----------------------------------------------------------------------------------------------------------------
    # Messages from clients.

    def watch(self, client: AttachedClient, message: WatchRequest) -> None:
        """Start or restart a watch."""
        known = self._watches.get((client.route, message.number))
        if known is not None and known.is_delivering and (known.prefix, known.seen) == (message.prefix, message.place):
            return
        self._end(client, message.number)
        if client.permissions is not None and client.permissions.denies_watch(message.prefix):
            self._connections.refuse(client, WATCH, message.number, FORBIDDEN)
        elif self._admit(client, message.number, partial(self.watch, client, message)):
            if not self._watches:
                self._published = self._replica.machine.store.revision
                self._plan_advance()
            watch = self._watches[client.route, message.number] = _KeyWatch(client, message, self._replica.now)
            self._by_prefix.add(watch.prefix, watch)
            # If the client has requested all keys, an empty message would mean that there are none.
            wants_all_keys = message.place[2]
            if not self._feed(watch) and not wants_all_keys:
                self._send(watch, _WatchMessage([], watch.scanned, 0))

    def observe(self, client: AttachedClient, message: Observe) -> None:
        """Start or restart observing an election for the client."""
        self._end(client, message.number)
        if client.permissions is not None and client.permissions.denies_observing(message.name):
            self._connections.refuse(client, WATCH, message.number, FORBIDDEN)
        elif self._admit(client, message.number, partial(self.observe, client, message)):
            lock = _LockWatch(client, message, self._replica.now)
            self._locks[client.route, message.number] = lock
            self._by_name.setdefault(lock.name, {})[lock] = None
            self._send_holder(lock)

    def seen(self, client: AttachedClient, message: WatchAck) -> None:
        """Handle a `WatchAck` message, which either acknowledges a position or reports that later messages were
        lost."""
        place = (client.route, message.number)
        watch: _Subscription | None = self._watches.get(place) or self._locks.get(place)
        if watch is None:
            return
        sent = [number for number, (there, _) in enumerate(watch.in_flight) if there == message.place]
        if sent:
            for _ in range(sent[-1] + 1):
                client.unacked_bytes -= watch.in_flight.popleft()[1]
            watch.seen = message.place
            watch.retry_heartbeats = _RETRY_HEARTBEATS
            self._set_retry(watch)
        elif isinstance(watch, _KeyWatch) and message.place != watch.sent:
            self._rewind(watch, message.place)
        if isinstance(watch, _KeyWatch):
            self._feed(watch)
        self.resume(client)

    def resume(self, client: AttachedClient) -> None:
        """Send the changes that were waiting for room in the client's window."""
        if not client.awaits_window:
            return
        client.awaits_window = False
        for number in list(client.watches):
            watch = self._watches.get((client.route, number))
            if watch is not None and self._feed(watch):
                # Move it to the end, so that a busy watch does not starve the others.
                del client.watches[number]
                client.watches[number] = None
            if client.awaits_window:
                break

    def unwatch(self, client: AttachedClient, message: Unwatch) -> None:
        """End a watch or observation."""
        self._end(client, message.number)

    def forget(self, client: AttachedClient) -> None:
        """End all watches and observations of the client."""
        for number in list(client.watches):
            self._end(client, number)

    def _admit(self, client: AttachedClient, number: int, retry: Callable[[], None]) -> bool:
        """Return whether the watch may start now. If it has to wait for this member's data, `retry` is called later."""
        if len(client.watches) >= WATCHES_MAX:
            self._connections.refuse(client, WATCH, number, WATCHES)
            return False
        client.watches[number] = None
        if self._status.is_loading(self._replica.now):
            self._held[client.route, number] = retry
            return False
        return True

    def _release(self) -> None:
        if not self._status.is_loading(self._replica.now):
            for retry in list(self._held.values()):
                retry()

    def _end(self, client: AttachedClient, number: int) -> None:
        client.watches.pop(number, None)
        self._held.pop((client.route, number), None)
        watch = self._watches.pop((client.route, number), None)
        if watch is not None:
            self._by_prefix.discard(watch.prefix, watch)
            self._clear(watch)
            self._active.pop(watch, None)
        lock = self._locks.pop((client.route, number), None)
        if lock is not None:
            self._active.pop(lock, None)
            named = self._by_name[lock.name]
            del named[lock]
            if not named:
                del self._by_name[lock.name]

    # ----------------------------------------------------------------------------------------------------------------
    # Methods that the replica calls.

    def publish(self, changed: bool, events: Iterable[LockEvent]) -> None:
        """Send updates to clients after the state has advanced."""
        if self._watches:
            if changed or self._replica.machine.store.revision != self._published:
                self._publish_keys()
            if self._is_advance_due():
                self._advance()
        if self._by_name:
            for name in {event.name for event in events if event.name in self._by_name}:
                for lock in self._by_name[name]:
                    self._send_holder(lock)
        if self._held:
            self._release()

    def _publish_keys(self) -> None:
        machine = self._replica.machine
        changes = machine.changes_since(self._published)
        concerned = dict.fromkeys(
            self._watches.values()
            if changes is None
            else (watch for change in changes for watch in self._by_prefix.matching(change.key))
        )
        for watch in concerned:
            self._resume(watch)
        self._published = machine.store.revision
        for watch in concerned:
            self._feed(watch)

    def _is_advance_due(self) -> bool:
        replica = self._replica
        return (
            replica.now >= self._advance_at
            or self._snapshots.started_index > self._advanced_index
            or self._turnover() >= self._advance_by
        )

    def _advance(self) -> None:
        self._plan_advance()
        for watch in self._watches.values():
            self._feed(watch)
            if watch.is_current and watch.scanned != watch.sent:
                self._send(watch, _WatchMessage([], watch.scanned, 0))

    def _plan_advance(self) -> None:
        self._advance_at = self._replica.now + self._replica.options.session_ttl
        self._advance_by = self._turnover() + _TURNOVER
        self._advanced_index = self._snapshots.started_index

    def _turnover(self) -> float:
        machine = self._replica.machine
        return machine.history.turnover(machine.store.revision)

    def is_observed(self, name: str) -> bool:
        """Return whether a client observes the lock `name`."""
        return name in self._by_name

    def is_busy(self) -> bool:
        return bool(self._watches or self._locks or self._held)

    def is_idle(self) -> bool:
        """Return whether every subscriber has received and acknowledged all updates."""
        return not self._held and all(watch.is_settled for watch in self._active)

    def housekeep(self) -> None:
        """Resend unacknowledged messages and advance the watches. Called once per heartbeat."""
        now = self._replica.now
        self._release()
        for watch in list(self._active):
            if isinstance(watch, _LockWatch):
                if now >= watch.retry_at:
                    self._back_off(watch)
                    watch.holder = ""
                    self._send_holder(watch)
            elif now >= watch.retry_at and not watch.is_delivering:
                self._back_off(watch)
                self._rewind(watch, watch.seen)
                self._feed(watch)
            elif not watch.is_current:
                self._feed(watch)
        if self._watches and self._is_advance_due():
            self._advance()
        self._active = {watch: None for watch in self._active if not watch.is_settled}

    def _back_off(self, watch: _Subscription) -> None:
        watch.retry_heartbeats = min(2 * watch.retry_heartbeats, _RETRY_HEARTBEATS_MAX)

    def _set_retry(self, watch: _Subscription) -> None:
        retry_delay = watch.retry_heartbeats * self._replica.options.heartbeat
        watch.retry_at = self._replica.now + retry_delay if watch.in_flight else float("inf")
        if isinstance(watch, _KeyWatch) and watch.client.downlink is not None:
            watch.oldest_position = watch.client.downlink.position

    # ----------------------------------------------------------------------------------------------------------------
    # Locks.

    def _send_holder(self, lock: _LockWatch) -> None:
        holder = election_leader(self._replica, lock.name)
        known = None if holder is None else holder[:3]
        if known == lock.holder:
            return
        lock.holder = known
        self._active[lock] = None
        index = self._replica.machine.applied_index
        # Only the newest holder counts, so at most one message waits for an acknowledgement.
        lock.in_flight.clear()
        lock.in_flight.append(((index, "", False), 0))
        self._set_retry(lock)
        self._connections.send(lock.client, HolderUpdate(lock.number, index, holder))

    # ----------------------------------------------------------------------------------------------------------------
    # Keys.

    def _feed(self, watch: _KeyWatch) -> bool:
        """Send as many changes as the client's flow control window allows. Return whether any were sent."""
        fed = False
        self._active[watch] = None
        self._resume(watch)
        while self._has_room(watch):
            found = self._next(watch)
            if found is None:
                watch.is_current = True
                break
            fed = True
            self._send(watch, found)
        return fed

    def _resume(self, watch: _KeyWatch) -> None:
        """Advance `watch.scanned` past the changes already published.

        None of the skipped changes match the watch's prefix.
        """
        if watch.is_current:
            watch.is_current = False
            watch.scanned = (max(watch.scanned[0], self._published), "", False)

    def _has_room(self, watch: _KeyWatch) -> bool:
        client = watch.client
        if client.unacked_bytes >= self._replica.options.max_client_bytes or not client.page_bytes(self._replica.now):
            client.awaits_window = True
            return False
        in_flight = watch.in_flight
        return len(in_flight) < _MESSAGES_MAX and sum([size for _, size in in_flight]) < _BYTES_MAX

    def _send(self, watch: _KeyWatch, found: _WatchMessage) -> None:
        upto = found.upto
        after = (upto[0], "", True) if found.is_reset else watch.sent
        watch.sent = watch.scanned = upto
        watch.in_flight.append((upto, found.size))
        watch.client.unacked_bytes += found.size
        self._connections.send(watch.client, WatchUpdate(watch.number, after, upto, found.rows))
        if len(watch.in_flight) == 1:
            self._set_retry(watch)

    def _clear(self, watch: _KeyWatch) -> None:
        watch.client.unacked_bytes -= sum([size for _, size in watch.in_flight])
        watch.in_flight.clear()
        watch.retry_at = float("inf")

    def _rewind(self, watch: _KeyWatch, place: WatchPosition) -> None:
        """Rewind the watch to position `place`, so that later changes are sent again. Repeated requests for the same
        position are ignored for a short time."""
        now = self._replica.now
        if place == watch.seen and now < watch.rewound_at + _RETRY_HEARTBEATS * self._replica.options.heartbeat:
            return
        watch.rewound_at = now
        self._clear(watch)
        watch.seen = watch.sent = watch.scanned = place
        watch.is_current = False

    def _next(self, watch: _KeyWatch) -> _WatchMessage | None:
        """Return the next message. If no key with the prefix has changed, advance `scanned` and return None."""
        machine = self._replica.machine
        if self._cache_index != machine.applied_index or len(self._cache) > _CACHED_MAX:
            self._cache_index = machine.applied_index
            self._cache.clear()
        # Round down to a power of two, so that clients with similar windows share the message.
        room = 1 << (watch.client.page_bytes(self._replica.now).bit_length() - 1)
        cache_key = (watch.prefix, watch.scanned, room)
        if cache_key in self._cache:
            found = self._cache[cache_key]
        else:
            found = self._cache[cache_key] = self._find(watch, room)
        if found is None:
            watch.scanned = (max(watch.scanned[0], machine.store.revision), "", False)
        return found

    def _find(self, watch: _KeyWatch, room: int) -> _WatchMessage | None:
        machine = self._replica.machine
        revision, key, reset = watch.scanned
        if reset:
            return self._full_page(watch.prefix, revision, key, room)
        changes = machine.changes_since(revision - 1 if key else revision)
        if changes is None:
            return self._full_page(watch.prefix, 0, "", room)
        prefix = watch.prefix
        wanted = [change for change in changes if change.key.startswith(prefix)] if prefix else changes
        if key:
            wanted = [change for change in wanted if change.revision > revision or change.key > key]
        if not wanted:
            return _WatchMessage([], (revision, "", False), 0) if key else None
        return _message_of(wanted, max(revision, machine.store.revision), room)

    def _full_page(self, prefix: str, revision: int, after: str, room: int) -> _WatchMessage:
        """Return the next page of keys that start with `prefix`, as of `revision`.

        If `after` is "" or `revision` is no longer in the history, start over. In that case, return the first page at
        the current revision.
        """
        found = page(self._replica, prefix, after, revision, room, values=True) if after else None
        is_reset = found is None
        if found is None:
            revision = self._replica.machine.store.revision
            found = page(self._replica, prefix, "", revision, room, values=True)
            assert found is not None, "the current revision must always be available"
        rows, left = found
        upto = (revision, rows[-1][0], True) if left and rows else (revision, "", False)
        return _WatchMessage(rows, upto, sum([_size(row) for row in rows]), is_reset)


def _message_of(changes: list[KeyChange], newest: int, room: int) -> _WatchMessage:
    """Return a message with as many changes as fit, ordered by revision and then by key."""
    rows: list[KeyRow] = []
    total = 0
    for change in sorted(changes, key=lambda change: (change.revision, change.key)):
        record = change.record
        row = (change.key, None, change.revision, 0, 0, 0, 0) if record is None else key_row(change.key, record)
        size = _size(row)
        # A small window does not split a transaction that fits into a full page.
        limit = PAGE_BYTES if rows and rows[-1][2] == change.revision else room
        if rows and (total + size > limit or len(rows) >= ROWS_MAX):
            last = rows[-1]
            # The revision of the last row may have more changes.
            return _WatchMessage(rows, (last[2], last[0] if change.revision == last[2] else "", False), total)
        rows.append(row)
        total += size
    return _WatchMessage(rows, (newest, "", False), total)


def _size(row: KeyRow) -> int:
    return ROW_BYTES + len(row[0]) + (0 if row[1] is None else len(row[1]))
