"""Manages a client's etcd watches (feeds). Runs on the loop thread.

This module also checks idle connections for missed changes.

A proxy can keep a dead connection open. Replacing every silent watch would make etcd reread its history since that
watch's last message, so a read first checks whether the keys have changed.
"""

from collections.abc import Sequence
from functools import partial
from itertools import batched

from coord._backends.etcd import kv
from coord._backends.etcd.feed import READ_SECONDS, FeedContext, WatchFeed
from coord._backends.etcd.gateway import Gateway, Json
from coord._backends.etcd.workers import Lane, Workers
from coord._client.loop import Loop
from coord.errors import CoordError
from coord.transports.poller import Poller

#: Seconds between two checks. Each covers the feeds that have been silent for half of that time.
CHECK_SECONDS = 30.0
#: etcd allows 128 operations in a transaction by default.
_FEEDS_PER_REQUEST = 64
#: How many feeds may list their keys or connect at a time. With two, one long listing does not delay a lock's waiter.
_CONNECTING_MAX = 2


class WatchFeeds:
    def __init__(self, gateway: Gateway, loop: Loop, poller: Poller, workers: Workers) -> None:
        self.context = FeedContext(gateway, loop, poller, Lane(workers, _CONNECTING_MAX))
        self._gateway, self._loop, self._checks = gateway, loop, Lane(workers)
        self._feeds: list[WatchFeed] = []
        loop.later(CHECK_SECONDS, self._check)

    @property
    def open(self) -> list[WatchFeed]:
        return [feed for feed in self._feeds if not feed.closed]

    def start(self, feed: WatchFeed) -> None:
        self._feeds.append(feed)
        feed.start()

    def forget_closed(self) -> None:
        self._feeds = self.open

    def end(self, error: CoordError) -> None:
        self._checks.close()
        for feed in self._feeds:
            feed.end(error)

    def _check(self) -> None:
        self._loop.later(CHECK_SECONDS, self._check)
        now = self._loop.clock()
        since = now - CHECK_SECONDS / 2
        silent = [] if self._checks.busy else [feed for feed in self.open if feed.is_silent(since)]
        for feeds in batched(silent, _FEEDS_PER_REQUEST):
            request = kv.txn((), [{"request_range": feed.missed_changes_query()} for feed in feeds])
            task = partial(self._gateway.call, "kv/txn", request, now + READ_SECONDS)
            self._checks.begin(task, partial(self._checked, feeds, since))

    def _checked(self, feeds: Sequence[WatchFeed], since: float, answer: Json | Exception) -> None:
        if isinstance(answer, CoordError):
            return  # the next check retries, and renewals report what is wrong with etcd
        if isinstance(answer, Exception):
            raise answer
        for feed, response in zip(feeds, answer["responses"], strict=True):
            if feed.is_silent(since):
                feed.reconnect_if_behind(response["response_range"])
