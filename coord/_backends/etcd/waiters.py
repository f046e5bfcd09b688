"""Watches etcd keys on behalf of a session's waiting lock requests.

This module also tracks which requests the writer thread must process next.

All of this module runs on the loop thread.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

from coord._backends.etcd import kv
from coord._backends.etcd.feed import Changed, WatchFeed
from coord._backends.etcd.gateway import Json
from coord.errors import CoordError

type Follow = Callable[[Json, Changed, Callable[[CoordError], None]], WatchFeed]


class _PrefixWatch:
    """The keys of one lock that start with `prefix`, as etcd last reported them."""

    feed: WatchFeed

    def __init__(self, name: str, prefix: bytes) -> None:
        self.name, self.prefix = name, prefix
        #: For each request, the keys as the writer read them.
        self.expected: dict[int, Sequence[kv.Pair]] = {}
        self.revision = 0
        self.revisions: dict[bytes, int] = {}

    def has_changed(self, request: int) -> bool:
        """Return whether a watched key has changed. This compares revisions instead of relying on events, because a
        key may change before its watch starts."""
        return any(
            pair.revision <= self.revision and self.revisions.get(pair.key) != pair.revision
            for pair in self.expected[request]
        )

    def is_behind(self, request: int) -> bool:
        """Return whether this watch lags behind the writer thread.

        The watch lags if `request` depends on a key that the writer thread has read at a newer revision. Returns False
        if the watch has not started.
        """
        return any(0 < self.revision < pair.revision for pair in self.expected[request])


class Waiters:
    """Tracks a session's waiting lock requests. Requests that depend on the same prefix share one watch."""

    def __init__(self, follow: Follow, failed: Callable[[str, CoordError], None]) -> None:
        """Create an empty tracker. `failed` is called with a lock's name when one of its watches fails. `retry`
        restarts such watches."""
        self._follow, self._failed = follow, failed
        self._watches: dict[bytes, _PrefixWatch] = {}
        self._prefixes: dict[int, set[bytes]] = {}
        #: The requests that the writer must serve, oldest first.
        self.due: dict[int, None] = {}

    def wait(self, request: int, name: str, watched: Mapping[bytes, Sequence[kv.Pair]]) -> None:
        """Watch the keys in `watched`, and mark `request` as due when one of them changes.

        If `watched` is empty, the request is added to `due` immediately.
        """
        self.due.pop(request, None)
        self._unwatch(request, self._prefixes.get(request, set()) - watched.keys())
        self._prefixes[request] = set(watched)
        for prefix, pairs in watched.items():
            if prefix not in self._watches:
                self._watches[prefix] = _PrefixWatch(name, prefix)
                self._start(self._watches[prefix])
            self._watches[prefix].expected[request] = pairs
        self._check(request)

    def remove(self, request: int) -> None:
        self.due.pop(request, None)
        self._unwatch(request, self._prefixes.pop(request, set()))

    def clear(self) -> None:
        for request in [*self._prefixes, *self.due]:
            self.remove(request)

    def retry(self) -> None:
        """Restart failed watches. Add a request to `due` if its last attempt failed, or if one of its watches is
        lagging."""
        for watch in self._watches.values():
            if watch.feed.closed:
                self._start(watch)
            # The check for dead connections compares keys, so it misses one that was created and deleted.
            self.due.update(dict.fromkeys(filter(watch.is_behind, watch.expected)))
        for request in self._prefixes:
            self._check(request)

    def _check(self, request: int) -> None:
        prefixes = self._prefixes[request]
        if not prefixes or any(self._watches[prefix].has_changed(request) for prefix in prefixes):
            self.due[request] = None

    def _start(self, watch: _PrefixWatch) -> None:
        watch.revision, watch.revisions = 0, {}
        watch.feed = self._follow(
            kv.under(watch.prefix), partial(self._changed, watch), partial(self._failed, watch.name)
        )

    def _changed(self, watch: _PrefixWatch, changes: list[kv.Pair], revision: int) -> None:
        watch.revision = revision
        for pair in changes:
            watch.revisions[pair.key] = pair.revision
            if not pair.version:
                del watch.revisions[pair.key]
        self.due.update(dict.fromkeys(filter(watch.has_changed, watch.expected)))

    def _unwatch(self, request: int, prefixes: set[bytes]) -> None:
        for prefix in prefixes:
            watch = self._watches[prefix]
            del watch.expected[request]
            if not watch.expected:
                self._watches.pop(prefix).feed.close()
