"""A client's local caches of key prefixes. Tracks when each cache may be read and how stale it may be.

Each copy receives its changes separately from the other copies and from the answers to calls, so it may lag behind
them. A plain read must not return an older state than an earlier read did, whichever keys the two read. So no copy is
read until it includes the *floor*: the newest revision that a read has shown. Some answers, such as "absent", name no
revision and hold as of a log index. A copy may never reach that index, because not every entry changes the map, so the
attached member is queried for the map's revision at that index. Until it responds, the copies are *in doubt*.
"""

import math
from collections.abc import Callable, Sequence
from functools import partial

from coord._client.age import Age
from coord._client.prefixes import PrefixIndex
from coord._client.proposals import Proposal
from coord._client.remote.engine import Remote
from coord._client.remote.queries import Query
from coord._client.remote.subscriptions import BEGINNING, KeyMirror, KeySubscription
from coord._concurrency.threads import AtomicMax
from coord._consensus.machine import commands, fields, replies
from coord._consensus.wire.client_messages import OK, QueryResponse
from coord.errors import CoordError


class Cache:
    """The cached copy of the keys under one prefix. Only the loop thread modifies it."""

    def __init__(self, prefix: str) -> None:
        self.prefix = prefix
        self.age = Age()
        self.mirror: KeyMirror = KeyMirror(self._changed, self._ended)
        self.subscription: KeySubscription | None = None
        #: The revision at which the copy was first complete; below 0 until then.
        self._loaded_at = -1

    @property
    def is_blank(self) -> bool:
        """Whether the cache may have been loaded from a member that has no data yet.

        Reads then go to that member, which decides whether it can answer them.
        """
        return self._loaded_at <= 0 and self.age.fresh_at == -math.inf

    def _changed(self) -> None:
        if self._loaded_at < 0:
            self._loaded_at = self.mirror.applied_revision
        self.age.advance(self.mirror.applied_revision)

    def _ended(self, error: CoordError) -> None:
        """Exclude this cache from the staleness bound, because its subscription has ended.

        Later reads query the attached member, or raise an error.
        """
        self.age.confirm(math.inf)


class Caches:
    """All caches of one client. Any thread may call its public methods, except `begin`."""

    _remote: Remote

    def __init__(self, prefixes: Sequence[str], post: Callable[[Callable[[], None]], None]) -> None:
        """Create a cache for each prefix. `post` schedules a function on the loop thread."""
        self._caches = [Cache(prefix) for prefix in dict.fromkeys(prefixes)]
        self._index: PrefixIndex[Cache] = PrefixIndex()
        for cache in self._caches:
            self._index.add(cache.prefix, cache)
        self._post = post
        self._has_started = False
        self._floor = AtomicMax()
        #: The log index of the newest answer that named no revision.
        self._answered_at = AtomicMax()
        #: `_floor` covers the answers without a revision up to this log index.
        self._dated_to = 0
        self._is_querying = False

    def begin(self, remote: Remote) -> None:
        """Start keeping the caches up to date. Called once, on the loop thread."""
        if not self._caches:
            return
        self._remote, self._has_started = remote, True
        remote.replied, remote.connection.confirmed = self._replied, self._confirmed
        # The new holder of a lock must see what the last holder wrote.
        remote.granted, remote.group_changed = self.doubt, self._forget_revisions
        for cache in self._caches:
            cache.subscription = remote.subscriptions.watch(cache.prefix, BEGINNING, cache.mirror)

    def _forget_revisions(self) -> None:
        """Discard the revisions and staleness bounds recorded for a group that this client has left."""
        self._floor.reset()
        self._answered_at.reset()
        self._dated_to = 0
        for cache in self._caches:
            cache.age = Age()

    def covers(self, text: str) -> bool:
        return bool(self._caches and self._index.matching(text))

    def copy_of(self, text: str, revision: int) -> KeyMirror | None:
        """Return a readable cache for the prefix `text`, or None.

        The cache must be up to date with at least `revision`.

        After reading from the cache, the caller must pass its `changed_at` to `saw`.
        """
        for cache in self._index.matching(text):
            mirror = cache.mirror
            # Check for doubt before reading the floor, because `_on_revision` raises the floor before it ends a doubt.
            if self._answered_at.value > max(self._dated_to, mirror.applied_revision) or cache.is_blank:
                continue
            if mirror.includes(max(revision, self._floor.value)):
                return mirror
            if self._may_lag_silently(cache, self._floor.value):
                self._post(partial(self._catch_up, cache, self._floor.value))
        return None

    def fresh_at(self) -> float:
        """Return the latest time at which all caches are known to have been current.

        Every cache includes all writes that were committed before that time.
        """
        return min([cache.age.fresh_at for cache in self._caches], default=math.inf)

    def saw(self, revision: int) -> None:
        """Record that a caller has seen the state at `revision`."""
        if revision > self._floor.value:
            self._floor.raise_to(revision)
            # Catch up now, because the members may be unreachable by the time of the next read.
            for cache in self._caches:
                if self._may_lag_silently(cache, revision):
                    self._post(partial(self._catch_up, cache, revision))

    def doubt(self) -> None:
        """Record that a caller has received a response with an unknown revision.

        The response may be newer than the caches.
        """
        if not self._has_started:
            return  # a copy that starts later includes the answer
        self._answered_at.raise_to(self._remote.seen.value)
        if self._is_in_doubt():
            self._post(self._query_revision)

    def _is_in_doubt(self) -> bool:
        index = self._answered_at.value
        return index > self._dated_to and any(cache.mirror.applied_revision < index for cache in self._caches)

    def _query_revision(self) -> None:
        """Query the current config revision, so that the caches can be read again.

        Only one such query is in flight at a time.
        """
        if self._is_in_doubt() and not self._is_querying:
            self._is_querying = True
            self._remote.queries.add(Query("revision", (), self._on_revision, min_index=self._answered_at.value))

    def _on_revision(self, answer: QueryResponse | CoordError) -> None:
        self._is_querying = False
        if isinstance(answer, CoordError) or answer.status != OK:
            return  # the doubt lasts until a change takes the copy past the index
        self._floor.raise_to(answer.value[0])
        self._dated_to = answer.index
        for cache in self._caches:
            self._catch_up(cache, answer.value[0])
        self._query_revision()

    def _confirmed(self, revision: int, time: float) -> None:
        """Record that `revision` includes every write that was committed before `time`."""
        for cache in self._caches:
            cache.age.expect(revision, time, cache.mirror.applied_revision)
            self._catch_up(cache, revision)

    def _may_lag_silently(self, cache: Cache, revision: int) -> bool:
        """Return whether the cache is behind `revision` and may never catch up without a new request.

        This can happen because the member does not send changes to keys outside the cache's prefix.
        """
        subscription = cache.subscription
        is_idle = subscription is not None and subscription.is_answered
        return is_idle and bool(cache.prefix) and 0 <= cache.mirror.applied_revision < revision

    def _catch_up(self, cache: Cache, revision: int) -> None:
        if cache.subscription is not None and self._may_lag_silently(cache, revision):
            self._remote.subscriptions.resend(cache.subscription)

    def _replied(self, proposal: Proposal, reply: replies.Reply) -> None:
        status = reply[0]
        if status == replies.CONFLICT and reply[fields.CONFLICT_ROW] is not None:
            self.saw(reply[fields.CONFLICT_ROW][fields.ROW_REVISION])
        elif status in (replies.CONFLICT, replies.OWNED_BY_OTHER):
            self.doubt()
        elif status == replies.OK:
            self._succeeded(proposal, reply)

    def _succeeded(self, proposal: Proposal, reply: replies.Reply) -> None:
        """Record a successful write. The caches stay readable if the write involves no cached key."""
        kind, arguments, index = proposal.kind, proposal.arguments, self._index
        compares = arguments[0] if kind == commands.TRANSACTION else ()
        if kind == commands.RENEW_KEY:
            for cache in index.matching(arguments[0]):
                *_, revision, expires_at = reply
                self.saw(revision)
                cache.mirror.renewed(arguments[0], revision, expires_at)
        elif index.is_written_by(proposal) or any(index.matching(compare[fields.KEY]) for compare in compares):
            if reply[fields.OK_CHANGED]:
                self.saw(reply[fields.OK_REVISION])
            else:
                self.doubt()
