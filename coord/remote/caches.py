"""A client's caches: copies of the keys with some prefixes, and when they may be read.

A copy hears of changes apart from the answers to calls, and may hear later. A plain read must not go back behind any
answer, so a copy is not read until it includes all that this client was told about its keys. If an answer names the
revision of a change, the copy has to reach that. Others, such as "absent", hold as of a log index. The copy may never
reach that index, since few entries change its keys, so the home is asked for the map's revision at that time.

What must not live here: keeping a copy up to date (`coord.remote.subscriptions`), reading it (`coord.api.remote_view`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from coord.engine.proposals import Proposal
from coord.errors import CoordError
from coord.machine import commands, replies
from coord.machine.config_store import ConfigStore
from coord.remote.engine import Remote
from coord.remote.queries import Queries, Query
from coord.remote.subscriptions import BEGINNING, Mirror, Subscription
from coord.system.threads import Highest
from coord.wire.client_messages import OK, Answer


class Cache:
    """The copy of one prefix. Any thread may raise a `Highest`; all else changes on the loop's thread."""

    def __init__(self, prefix: str) -> None:
        self.prefix = prefix
        self.mirror = Mirror(_nothing, _ignored)
        self.subscription: Subscription | None = None
        #: The revision that the copy has to include.
        self.must_see = Highest()
        #: The log index of the newest answer about its keys that named no revision.
        self.answered_at = Highest()
        #: Answers up to this log index are included in `must_see`.
        self.dated_to = 0
        self._is_asking = False

    def covers(self, text: str) -> bool:
        return text.startswith(self.prefix)

    def overlaps(self, prefix: str) -> bool:
        return prefix.startswith(self.prefix) or self.prefix.startswith(prefix)

    @property
    def is_in_doubt(self) -> bool:
        """Whether there was an answer that the copy may lack, at a revision that is not known."""
        return self.answered_at.value > max(self.dated_to, self.mirror.told)

    def includes(self, revision: int) -> bool:
        """Whether the copy includes `revision`, and all that the client was told."""
        # In this order, since `must_see` rises before a doubt ends.
        return not self.is_in_doubt and self.mirror.includes(max(revision, self.must_see.value))

    def ask_revision(self, queries: Queries) -> None:
        """End a doubt, with one question at a time."""
        if self.is_in_doubt and not self._is_asking:
            self._is_asking = True
            queries.add(Query("revision", (), partial(self._on_revision, queries), min_index=self.answered_at.value))

    def _on_revision(self, queries: Queries, answer: Answer | CoordError) -> None:
        self._is_asking = False
        if isinstance(answer, CoordError) or answer.status != OK:
            return  # the doubt lasts until a change takes the copy past the index
        revision = answer.value[0]
        self.must_see.raise_to(revision)
        self.dated_to = answer.index
        if self.prefix and self.subscription is not None and not self.mirror.includes(revision):
            # If only other keys have changed, the home would not say so for up to `session_ttl` seconds.
            self.subscription.ask_again()
        self.ask_revision(queries)


class Caches:
    """All caches of one client. Any thread may call its methods, except `begin`."""

    def __init__(self, prefixes: Sequence[str], post: Callable[[Callable[[], None]], None]) -> None:
        """post: runs a function on the loop's thread."""
        self._caches = [Cache(prefix) for prefix in prefixes]
        self._post = post
        self._remote: Remote | None = None

    def begin(self, remote: Remote) -> None:
        """Begin to keep the copies. Called once, on the loop's thread."""
        self._remote = remote
        if self._caches:
            remote.replied = self._replied
            # Whoever gets a lock goes on from what its last holder wrote.
            remote.granted = partial(self.learned_of, "")
        for cache in self._caches:
            cache.subscription = remote.subscriptions.watch(cache.prefix, BEGINNING, cache.mirror)

    def copy_of(self, text: str, revision: int) -> ConfigStore | None:
        """The copy that has all keys that start with `text`, if it may be read and includes `revision`."""
        for cache in self._caches:
            if cache.covers(text) and cache.includes(revision):
                return cache.mirror.copy
        return None

    def saw(self, key: str, revision: int) -> None:
        """This client was told that `key` changed at `revision`."""
        for cache in self._caches:
            if cache.covers(key):
                cache.must_see.raise_to(revision)

    def learned_of(self, prefix: str) -> None:
        """This client was just told something else about keys that start with `prefix`."""
        for cache in self._caches:
            if cache.overlaps(prefix):
                self._doubt(cache)

    def _replied(self, proposal: Proposal, reply: replies.Reply) -> None:
        status = reply[0]
        if status == replies.CONFLICT and reply[2] is not None:
            self.saw(reply[1], reply[2][1])
        elif status in (replies.CONFLICT, replies.OWNED_BY_OTHER):
            self.learned_of(reply[1])
        elif status == replies.OK:
            for cache in self._caches:
                self._succeeded(cache, proposal, reply)

    def _succeeded(self, cache: Cache, proposal: Proposal, reply: replies.Reply) -> None:
        kind, arguments, writes = proposal.kind, proposal.arguments, proposal.writes_under(cache.prefix)
        if kind == commands.RENEW_KEY and cache.covers(arguments[0]):
            cache.must_see.raise_to(reply[3])
            cache.mirror.renewed(arguments[0], *reply[3:])
        elif writes and reply[2]:
            cache.must_see.raise_to(reply[1])
        elif writes or (kind == commands.TRANSACTION and any(cache.covers(compare[1]) for compare in arguments[0])):
            self._doubt(cache)

    def _doubt(self, cache: Cache) -> None:
        """The copy may be older than the answer that has just come."""
        if self._remote is None:
            return  # a copy that begins later includes the answer
        cache.answered_at.raise_to(self._remote.seen.value)
        if cache.is_in_doubt:
            self._post(partial(cache.ask_revision, self._remote.queries))


def _nothing() -> None:
    """Readers look at the copy themselves, so nobody is told."""


def _ignored(error: CoordError) -> None:
    """Ignore the error: the loop raises it to readers."""
