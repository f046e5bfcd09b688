"""Watches a range of etcd keys without missing changes, even when the client fails over to another server.

A worker thread lists the keys and sends the watch request. The loop thread then reads the connection without blocking.
"""

import math
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from coord._backends.etcd import kv
from coord._backends.etcd.gateway import FutureRevision, Gateway, Json
from coord._backends.etcd.retry import backoff
from coord._backends.etcd.stream import Stream
from coord._backends.etcd.workers import Lane
from coord._client.loop import Loop
from coord._platform.clock import clock
from coord.errors import Compacted, CoordError, OutcomeUnknown, Unavailable
from coord.transports.poller import Poller

READ_SECONDS = 60.0
#: Seconds within which a server must confirm a new watch. A watch that lasts this long also resets the backoff.
_CONFIRM_SECONDS = 10.0
#: The first and the longest delay before a reconnect, in seconds.
_RETRY_SECONDS = 0.2, 2.0

#: Called with changes, oldest first, and the revision up to which all were delivered. The first call has the keys that
#: existed at the start.
type Changed = Callable[[list[kv.Pair], int], None]


class FeedContext(NamedTuple):
    """The objects that all feeds of one client share."""

    gateway: Gateway
    loop: Loop
    poller: Poller
    lane: Lane


class WatchFeed:
    """A watch that reconnects automatically. It runs until `close` is called, or until it fails and calls `ended`.

    Callbacks run on the loop thread, and never after `close`. The feed's state belongs to the loop thread while a
    stream is open, and to the worker thread while the feed is connecting.
    """

    def __init__(
        self,
        context: FeedContext,
        span: Json,
        changed: Changed,
        ended: Callable[[CoordError], None],
        *,
        first: int | None = None,
        skips_compacted: bool = True,
        initial: bool = True,
        eager: bool = False,
    ) -> None:
        """Create a feed that has not started yet.

        first: start with the changes of this revision instead of the existing keys.
        skips_compacted: if etcd has compacted undelivered changes, deliver their net effect instead of failing with
            Compacted.
        initial: False if the first call of `changed` does not need the existing keys.
        eager: send the first watch request before listing the keys. A watch that starts at a past revision receives its
            first events up to 100 ms late, from etcd's periodic catch-up.
        """
        self._gateway, self._loop, self._poller, self._lane = context
        self._span, self._changed, self._ended = span, changed, ended
        self._first, self._skips_compacted, self._initial = first, skips_compacted and first is None, initial
        #: Applies to the first connection only.
        self._eager = eager
        #: All changes up to this revision were delivered; -1 before the start.
        self._revision = -1
        #: The revision of each key. Tracked only if `skips_compacted` is set.
        self._known: dict[bytes, int] = {}
        #: The step that the worker must run before it sends the next watch request.
        self._prepare: Callable[[], object] | None = self._begin
        #: The changes, with their revision, that a worker has found and that the loop has not delivered yet.
        self._posted: deque[tuple[int, list[kv.Pair]]] = deque()
        self._stream: Stream | None = None
        #: The events of a response that is still missing fragments.
        self._events: list[kv.Pair] = []
        self._failures = 0
        #: When the current stream was opened, and when its last message arrived.
        self._opened_at = self._last_message_at = -math.inf
        self.closed = False

    def start(self) -> None:
        if not self.closed:
            self._lane.begin(self._open, self._opened)

    def continue_from(self, previous: WatchFeed) -> None:
        """Continue where `previous`, a feed of the parent process, was at the fork. Call this before `start`."""
        self._skips_compacted, self._prepare = previous._skips_compacted, None
        self._revision, self._known = previous._revision, previous._known.copy()
        for revision, changes in previous._posted:
            self._post(revision, changes)

    def close(self) -> None:
        """Close the feed. Thread-safe, idempotent and non-blocking."""
        if not self.closed:
            self.closed = True
            self._loop.post(self._disconnect)

    def end(self, error: CoordError) -> None:
        if not self.closed:
            self.closed = True
            self._disconnect()
            self._ended(error)

    # -- silent connections

    def is_silent(self, since: float) -> bool:
        """Return whether the connection has been open and silent since the time `since`.

        Always returns False unless `skips_compacted` is set.
        """
        return (
            self._skips_compacted and self._stream is not None and max(self._opened_at, self._last_message_at) < since
        )

    def missed_changes_query(self) -> Json:
        """Return a range request that detects missed changes.

        The request counts the watched keys. If any keys have changed since the last message, it also fetches one of
        them.
        """
        return {**self._span, "keys_only": True, "limit": 1, "min_mod_revision": str(self._revision + 1)}

    def reconnect_if_behind(self, answer: Json) -> None:
        """Reconnect if the response to `missed_changes_query` shows that the feed has missed a change.

        Call this only if the feed has received no message since the query was built.
        """
        if answer.get("kvs") or int(answer.get("count", 0)) != len(self._known):
            self._reconnect()

    # -- on a worker

    def _open(self) -> Stream | None:
        if self._eager and not self.closed:
            stream = self._watch(0)
            try:
                self._begin()
            except BaseException:
                stream.close()
                raise
            self._prepare = None
            return stream
        if self._prepare is not None and not self.closed:
            self._prepare()
            self._prepare = None
        if self.closed:
            return None
        # One revision early: a compaction at exactly the first one drops its deletes, and etcd would not report that.
        return self._watch(max(1, self._revision))

    def _watch(self, start: int) -> Stream:
        request = {**self._span, "start_revision": str(start), "fragment": True, "progress_notify": True}
        return self._gateway.watch({"create_request": request})

    def _begin(self) -> None:
        if self._first is not None:
            self._begin_at(self._first)
        elif self._initial:
            self._post(*self._scan())
        elif self._skips_compacted:
            self._revision, keys = self._scan(keys_only=True)
            self._known = {pair.key: pair.revision for pair in keys}
            self._post(self._revision, [])
        else:
            self._post(self._probe(0), [])

    def _begin_at(self, first: int) -> None:
        try:
            with suppress(FutureRevision):
                self._probe(max(1, first - 1))
        except Compacted:
            self._revision = first - 1  # only a watch reports which revision is the oldest
        else:
            self._post(first - 1, [])

    def _catch_up(self) -> None:
        """List the keys again, and deliver the changes since the last known state."""
        revision, keys = self._scan(keys_only=True)
        count = sum(pair.revision > self._revision for pair in keys)
        changes: list[kv.Pair] = []
        # etcd filters the whole range again for each page, so this is only worthwhile if most keys are unchanged.
        if 0 < count <= len(keys) // 2:
            changes = self._scan(min_mod_revision=str(self._revision + 1), max_mod_revision=str(revision))[1]
        if len(changes) != count:  # also if a key has changed again between the two scans
            revision, keys = self._scan()
            changes = [pair for pair in keys if pair.revision > self._revision]
        gone = sorted(self._known.keys() - {pair.key for pair in keys})
        self._post(revision, changes + [kv.Pair(key, b"", revision, 0, 0, 0) for key in gone])

    def _scan(self, **options: object) -> tuple[int, list[kv.Pair]]:
        return kv.scan(self._gateway, {**self._span, **options}, clock() + READ_SECONDS)

    def _probe(self, revision: int) -> int:
        """Check that the keys can be read at `revision` (0 for the latest), and return etcd's current revision."""
        request = {**self._span, "count_only": True, "revision": str(revision)}
        return kv.revision_of(self._gateway.call("kv/range", request, clock() + READ_SECONDS))

    def _post(self, revision: int, changes: list[kv.Pair]) -> None:
        changes.sort(key=lambda pair: pair.revision)
        self._posted.append((revision, changes))
        self._record(changes, revision)
        self._loop.post(self._deliver_posted)

    def _record(self, changes: list[kv.Pair], revision: int) -> None:
        self._revision = revision
        for pair in changes if self._skips_compacted else ():
            if pair.version:
                self._known[pair.key] = pair.revision
            else:
                self._known.pop(pair.key, None)

    # -- on the loop's thread

    def _deliver_posted(self) -> None:
        revision, changes = self._posted.popleft()
        if not self.closed:
            self._changed(changes, revision)

    def _opened(self, result: Stream | Exception | None) -> None:
        if isinstance(result, Exception):
            self._fail(result)
        elif result is not None and self.closed:
            result.close()
        elif result is not None:
            self._stream, self._events, self._opened_at = result, [], clock()
            self._poller.watch(result.descriptor, partial(self._loop.post, self._read))
            self._loop.later(_CONFIRM_SECONDS, partial(self._check_confirmed, self._opened_at))

    def _check_confirmed(self, opened_at: float) -> None:
        if self._stream is not None and opened_at == self._opened_at:
            if self._last_message_at < opened_at:
                self._reconnect()
            else:
                self._failures = 0

    def _read(self) -> None:
        if self._stream is None:
            return
        try:
            for answer in self._stream.read():
                if self.closed:
                    return
                self._last_message_at = clock()
                self._take(answer)
                if self._stream is None:
                    return
        except (CoordError, ValueError, TypeError, KeyError) as error:  # the last three for a malformed message
            self._fail(error)

    def _take(self, answer: Json) -> None:
        compacted = int(answer.get("compact_revision", 0))
        if compacted or answer.get("canceled"):
            self._cancelled(compacted)
        elif answer.get("events") or self._events:
            self._events += [kv.pair_of(event["kv"]) for event in answer.get("events", ())]
            if not answer.get("fragment"):
                changes, self._events = [pair for pair in self._events if pair.revision > self._revision], []
                if changes:
                    self._record(changes, changes[-1].revision)
                    self._failures = 0
                    self._changed(changes, self._revision)
        elif not answer.get("created"):
            # A periodic progress notification, which every etcd sends after the events that it covers. The response to
            # a progress request can overtake them in older versions (etcd issue 15220), so this never sends one.
            self._revision = max(self._revision, kv.revision_of(answer))
        elif self._eager and kv.revision_of(answer) > self._revision:
            # The listing overtook the watch request, so this watch would miss the changes in between.
            self._disconnect()
            self.start()

    def _cancelled(self, compacted: int) -> None:
        if compacted and not self._skips_compacted:
            raise Compacted(
                f"etcd has compacted its history up to revision {compacted}, but this watch has only reached revision "
                f"{self._revision}. Read the current state, then watch from its revision.",
                revision=compacted + 1,
            )
        # etcd reports an expired login and a revoked permission in the same way. A read logs in again in the first
        # case, and raises an error in the second.
        self._prepare = self._catch_up if compacted else partial(self._probe, 0)
        self._reconnect()

    def _fail(self, error: Exception) -> None:
        if isinstance(error, Unavailable | OutcomeUnknown):
            self._reconnect()
        else:
            self.end(error if isinstance(error, CoordError) else CoordError(f"An etcd watch failed: {error!r}"))

    def _reconnect(self) -> None:
        self._disconnect()
        if not self.closed:
            if self._failures and self._prepare is None:
                # Only a request makes the gateway leave a failed server, and an idle client sends few.
                self._prepare = partial(self._probe, 0)
            self._failures += 1
            self._loop.later(backoff(self._failures, *_RETRY_SECONDS), self.start)

    def _disconnect(self) -> None:
        stream, self._stream = self._stream, None
        if stream is not None:
            self._eager = False
            self._poller.forget(stream.descriptor)
            stream.close()
