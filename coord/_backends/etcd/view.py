"""Implements reads for a group in etcd. They run on the caller's thread and are always linearizable.

A read therefore never returns older data than a previous read, regardless of which server responds.
"""

import json
import time
from base64 import b64decode
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import groupby
from typing import Any
from urllib.parse import unquote
from weakref import WeakKeyDictionary

from coord._backends.etcd import kv
from coord._backends.etcd.engine import EtcdEngine
from coord._backends.etcd.feed import WatchFeed
from coord._backends.etcd.gateway import Gateway, Json
from coord._backends.etcd.layout import Layout, from_etcd, record_of, session_of
from coord._backends.etcd.lock_state import EXCLUSIVE, TAKEN, ClaimKey, LockClaim, LockState
from coord._client.loop import Loop
from coord._client.remote.subscriptions import KeyMirror, WatchSink
from coord._client.view import (
    UNKNOWN,
    ConfigReader,
    HoldName,
    LeaderInfo,
    LockFacts,
    PrefixCopy,
    SessionRow,
    timeout_error,
)
from coord._client.watches import Watch
from coord._concurrency.threads import copy_error
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.lock_table import Delay, HoldRecord, Waiting
from coord._consensus.machine.records import DELETE, PUT, KeyChange, KeyRecord
from coord._consensus.wire.owner_names import shown
from coord._features.calls.caller import Caller
from coord._features.calls.remote_view import is_valid_key_text
from coord._features.running import lost_terms
from coord._records.leader_function import function_value
from coord._reporting.sessions import count_locks, served_work
from coord._reporting.state_report import LockView
from coord.errors import CoordError, IdentityError, Unavailable

#: Maximum seconds between polls while waiting for etcd to reach a revision.
_POLL_SECONDS = 0.1


class EtcdView:
    """Implements `coord._client.view.GroupView`."""

    is_sole_copy = False
    awaits_group = False
    has_moved = False

    def __init__(self, caller: Caller, loop: Loop, gateway: Gateway, layout: Layout) -> None:
        self._caller, self._loop = caller, loop
        self.gateway, self.layout = gateway, layout
        gateway.attempt_deadline = partial(lost_terms.attempt_deadline, loop)
        self.config: ConfigReader = EtcdReader(self, None, 0)
        self._feeds: WeakKeyDictionary[Watch, WatchFeed] = WeakKeyDictionary()

    @property
    def engine(self) -> EtcdEngine:
        engine: Any = self._loop.engine
        assert isinstance(engine, EtcdEngine)
        return engine

    @contextmanager
    def reading(self, timeout: float | None, min_revision: int = 0) -> Iterator[float]:
        """Wait for etcd to reach `min_revision`, then yield the deadline for the requests of one API call."""
        loop = self._caller.running_loop()
        loop.check()
        loop.waiter()  # which raises on a thread that must not wait
        deadline = self._caller.deadline(loop, timeout)
        try:
            while self.gateway.revision < min_revision and kv.revision_of(self.probe(deadline)) < min_revision:
                loop.back_off(min(_POLL_SECONDS, deadline - loop.clock()))
            yield deadline
        except Unavailable:
            if loop.clock() < deadline and lost_terms.is_trapped(loop, is_unwinding=True):
                raise self._caller.cut_short(True) from None
            if self.gateway.revision < min_revision and not self.gateway.all_failed:
                raise Unavailable(f"etcd did not reach revision {min_revision} in time. Nothing was read.") from None
            raise self._caller.no_answer(True, timeout) from None

    def probe(self, deadline: float) -> Json:
        """Make a linearizable read to get a response header with the current revision and term."""
        return self.gateway.call("kv/range", kv.one(self.layout.epoch), deadline)

    # -- the config map

    def config_as_of(
        self, linearizable: bool, timeout: float | None, max_age: float | None, min_revision: int | None
    ) -> ConfigReader:
        return EtcdReader(self, timeout, min_revision or 0)

    def copy_in_memory(self, max_age: float | None) -> None:
        self._loop.check()

    def value_from_memory(self, key: str, max_age: float | None = None) -> bytes | None:
        return UNKNOWN

    def has_data(self) -> bool:
        return False

    def await_data(self, timeout: float | None) -> None:
        """Do nothing, because there is no copy."""

    def is_cached(self, text: str) -> bool:
        return False

    def is_down(self, needs_quorum: bool) -> bool:
        return self.gateway.all_failed

    def destination(self) -> str:
        return ""

    def age(self) -> float:
        return self._loop.clock() - self.engine.leader_confirmed_at

    def group_time(self) -> int:
        """Return the local clock's time in nanoseconds.

        No shared clock is needed, because etcd reports only durations and never timestamps.
        """
        return int(self._loop.clock() * NANOSECONDS)

    def local_member(self) -> None:
        """Return None, because a group in etcd has no coord members."""

    def saw(self, revision: int) -> None:
        """Do nothing. Reads are linearizable, so they already include this revision."""

    def watch(self, watch: Watch, from_revision: int | None, initial: bool) -> None:
        loop, waiter = self._loop, self._loop.waiter()
        loop.check()
        if not is_valid_key_text(watch.prefix):
            return  # no valid key has this prefix
        loop.post(partial(self.engine.start_feed, self._make_feed(watch, from_revision, initial, waiter.done)))
        if not lost_terms.wait(loop, waiter, self._caller.default_timeout):
            raise self._caller.no_answer(True, None)
        if isinstance(waiter.answer, CoordError):
            raise copy_error(waiter.answer)

    def detach(self, watch: Watch) -> tuple[int, WatchFeed] | None:
        """Detach `watch` from the parent's client in a forked child. Return its position, or None if it has none."""
        feed = self._feeds.pop(watch, None)
        if feed is None or feed.closed:
            return None
        feed.closed = True  # `close` would touch the parent's connection
        return self.gateway.cluster_id, feed

    def resume(self, watch: Watch, position: tuple[int, WatchFeed]) -> None:
        """Resume `watch` from the result of `detach`. Does not block."""
        cluster_id, previous = position
        if cluster_id != self.gateway.cluster_id:
            watch.end(IdentityError("The etcd cluster has been recreated since this process forked. Open a new watch."))
            return

        def begin() -> None:
            feed = self._make_feed(watch, None, False, None)
            feed.continue_from(previous)
            self.engine.start_feed(feed)

        self._loop.post(begin)

    def _make_feed(
        self, watch: Watch, first: int | None, initial: bool, on_started: Callable[[Any], None] | None
    ) -> WatchFeed:
        """Create the feed for `watch`. If `on_started` is None, the watch has already started in the parent."""
        layout = self.layout
        sink = WatchSink(watch, initial, watch.conflates, on_started, lambda: feed.close())
        notify = sink.changed if on_started is None else sink.begin

        def changed(pairs: list[kv.Pair], revision: int) -> None:
            nonlocal notify
            notify(_changes(layout, pairs), revision)
            notify = sink.changed

        span = (kv.one if watch.exact else kv.under)(layout.key(watch.prefix))
        context = self.engine.feeds.context
        feed: WatchFeed = WatchFeed(
            context, span, changed, sink.end, first=first, skips_compacted=watch.conflates, initial=initial
        )
        self._feeds[watch] = feed
        return feed

    def unwatch(self, watch: Watch) -> None:
        feed = self._feeds.pop(watch, None)
        if feed is not None:
            feed.close()

    def follow(self, prefix: str, changed: Callable[[], None], ended: Callable[[CoordError], None]) -> PrefixCopy:
        return _PrefixMirror(self.engine, prefix, changed, ended)

    def peek(self, keys: Sequence[str], done: Callable[[dict[str, KeyRecord | None]], None]) -> None:
        self._loop.post(partial(done, dict.fromkeys(keys)))  # every read of etcd blocks a thread

    # -- locks

    def lock(self, name: str, timeout: float | None = None) -> LockFacts:
        with self.reading(timeout) as deadline:
            return self._facts(name, self._lock(name, b"", deadline), deadline)

    def _facts(self, name: str, state: LockState, deadline: float) -> LockFacts:
        delays: dict[int, Delay] = {}
        now = time.time_ns()
        for claim, pair in state.delays.values():
            until = now + (kv.lifetime(self.gateway, pair.lease, deadline)[0] + 1) * NANOSECONDS
            delay = until, 0 if claim.shared else until, claim.owner
            delays[claim.slot] = max(delay, delays.get(claim.slot, delay))
        holders = [_hold(name, one) for one in state.holders.values()]
        queue = [_waiting(name, one) for one in state.queue.values()]
        return LockFacts(now, True, state.permits, holders, queue, delays)

    def sessions(self, timeout: float) -> list[SessionRow]:
        layout = self.layout
        requests: defaultdict[int, list[HoldRecord | Waiting]] = defaultdict(list)
        rows = []
        with self.reading(timeout) as deadline:
            pairs = kv.scan(self.gateway, kv.under(layout.sessions), deadline)[1]
            owners = {pair.lease: json.loads(pair.value)["owner"] for pair in pairs if session_of(pair)}
            for lock in self.all_locks(deadline)[1]:
                claims: list[HoldRecord | Waiting] = [*lock.holders, *lock.queue]
                for request in claims:
                    requests[request.session].append(request)
                    owners[request.session] = request.owner  # a session that is being ended has no key
            for id, owner in owners.items():
                lease = self.gateway.call("lease/timetolive", {"ID": str(id), "keys": True}, deadline)
                attached = map(b64decode, lease.get("keys", ()))
                keys = [layout.name(key) for key in attached if key.startswith(layout.config)]
                held = sorted(one.name for one in requests[id] if isinstance(one, HoldRecord))
                serves = served_work([one.name for one in requests[id]], keys)
                if ttl := float(lease.get("grantedTTL", 0)):
                    waiting = count_locks(one.name for one in requests[id]) - count_locks(held)
                    rows.append(SessionRow(id, shown(owner), ttl, held, waiting, len(keys), serves))
        return rows

    def lock_names(self, prefix: str) -> list[str]:
        with self.reading(None) as deadline:
            span = {**kv.under(self.layout.lock(prefix)[:-1]), "keys_only": True}
            pairs = kv.scan(self.gateway, span, deadline)[1]
        return sorted(set(map(self._lock_name, pairs)))

    def locks(self, names: Sequence[str], timeout: float | None = None) -> list[tuple[str, LockFacts]]:
        if not (prefixes := {name: self.layout.lock(name) for name in names}):
            return []
        # Callers pass neighbouring names, so a single scan reads few other locks.
        span = kv.under(max(prefixes.values())) | kv.one(min(prefixes.values()))
        with self.reading(timeout) as deadline:
            revision, pairs = kv.scan(self.gateway, span, deadline)
            keys = {name: list(own) for name, own in groupby(pairs, self._lock_name)}
            states = ((name, LockState(prefixes[name], revision, keys.get(name, []))) for name in names)
            return [(name, self._facts(name, state, deadline)) for name, state in states]

    def all_locks(self, deadline: float) -> tuple[int, list[LockView]]:
        """Return the time as in `LockFacts`, and every lock that is in use, from a single scan."""
        revision, pairs = kv.scan(self.gateway, kv.under(self.layout.locks), deadline)
        locks = []
        for name, own in groupby(pairs, self._lock_name):
            state = LockState(self.layout.lock(name), revision, list(own))
            holders = [_hold(name, one) for one in state.holders.values()]
            if (queue := [_waiting(name, one) for one in state.queue.values()]) or holders:
                locks.append(LockView(name, state.permits, holders, queue))
        return time.time_ns(), locks

    def _lock_name(self, pair: kv.Pair) -> str:
        return unquote(pair.key[len(self.layout.locks) :].partition(b"/")[0])

    def leader_info(self, name: str) -> LeaderInfo | None:
        with self.reading(None) as deadline:
            return _leader_info(self._lock(name, EXCLUSIVE, deadline))

    def observe(
        self, name: str, on_change: Callable[[LeaderInfo | None], None], ended: Callable[[CoordError], None]
    ) -> Callable[[], None]:
        return self.engine.follow_lock(name, EXCLUSIVE, lambda state: on_change(_leader_info(state)), ended).close

    def is_held(self, hold: HoldName, linearizable: bool, timeout: float | None) -> bool:
        if not is_valid_key_text(hold.name) or hold.cluster != self.engine.identity.cluster_id:
            return False
        with self.reading(timeout) as deadline:
            found = self._lock(hold.name, TAKEN, deadline).holders.get((hold.session, hold.request))
        return found is not None and (found.token, found.claim.shared) == (hold.token, hold.shared)

    def pins(self, name: str) -> Sequence[tuple[str, int, bool]]:
        return ()

    def _lock(self, name: str, part: bytes, deadline: float) -> LockState:
        prefix = self.layout.lock(name)
        return LockState(prefix, *kv.scan(self.gateway, kv.under(prefix + part), deadline))

    # -- the cluster

    def leader(self) -> str | None:
        return None

    def is_ready(self) -> bool:
        return self.engine.is_ready()

    def lacks_majority(self) -> bool:
        return False

    def no_answer(self, unsent: bool, seconds: float) -> CoordError:
        return timeout_error(unsent, seconds, self.why_no_answer(), None)

    def why_no_answer(self) -> str:
        return self.gateway.report()


class EtcdReader:
    """Implements `coord._client.view.ConfigReader`."""

    def __init__(self, view: EtcdView, timeout: float | None, min_revision: int) -> None:
        self._view, self._gateway, self._layout = view, view.gateway, view.layout
        self._reading = partial(view.reading, timeout, min_revision)

    @property
    def revision(self) -> int:
        with self._reading() as deadline:
            return kv.revision_of(self._view.probe(deadline))

    def __len__(self) -> int:
        return self.count("")

    def count(self, prefix: str) -> int:
        """Return the number of keys that start with `prefix`."""
        with self._reading() as deadline:
            request = {**kv.under(self._layout.key(prefix)), "count_only": True}
            return int(self._gateway.call("kv/range", request, deadline).get("count", 0))

    def count_except(self, prefix: str) -> int:
        spans = self._layout.config, self._layout.key(prefix)
        request = {"success": [{"request_range": {**kv.under(span), "count_only": True}} for span in spans]}
        with self._reading() as deadline:
            responses = self._gateway.call("kv/txn", request, deadline)["responses"]
        total, omitted = (int(response["response_range"].get("count", 0)) for response in responses)
        return total - omitted

    def value(self, key: str) -> bytes | None:
        with self._reading() as deadline:
            return next((from_etcd(pair.value) for pair in self._find(key, deadline)), None)

    def get(self, key: str) -> KeyRecord | None:
        with self._reading() as deadline:
            return next((self._with_expiry(pair, deadline) for pair in self._find(key, deadline)), None)

    def range_with_expiries(self, prefix: str, omitted: tuple[str, ...]) -> list[tuple[str, KeyRecord]]:
        """Return the records of `range` with their expiry times, which costs a request for each key with a TTL."""
        with self._reading() as deadline:
            named = ((self._layout.name(pair.key), pair) for pair in self._scan(prefix, keys_only=False)[1])
            return [(key, self._with_expiry(pair, deadline)) for key, pair in named if not key.startswith(omitted)]

    def range(self, prefix: str = "") -> tuple[int, list[tuple[str, KeyRecord]]]:
        revision, pairs = self._scan(prefix, keys_only=False)
        return revision, [(self._layout.name(pair.key), record_of(pair)) for pair in pairs]

    def range_with_leases(self, prefix: str) -> list[tuple[str, KeyRecord]]:
        """Return the records of `range`, with `expires_at` set to 1 if the key has a lease. Needs no extra request."""
        return [
            (self._layout.name(pair.key), record_of(pair)._replace(expires_at=int(pair.lease != 0)))
            for pair in self._scan(prefix, keys_only=False)[1]
        ]

    def last_written(self, prefix: str, limit: int) -> list[tuple[str, KeyRecord]]:
        """Return the `limit` most recently written records of `range`. Raises QuotaExceeded if they are too large."""
        if not is_valid_key_text(prefix):
            return []
        request = {**kv.under(self._layout.key(prefix)), "sort_target": "MOD", "sort_order": "DESCEND", "limit": limit}
        with self._reading() as deadline:
            pairs = kv.pairs_of(self._gateway.call("kv/range", request, deadline))
        return sorted((self._layout.name(pair.key), record_of(pair)) for pair in pairs)

    def keys(self, prefix: str = "") -> list[str]:
        return [self._layout.name(pair.key) for pair in self._scan(prefix, keys_only=True)[1]]

    def _with_expiry(self, pair: kv.Pair, deadline: float) -> KeyRecord:
        if not pair.lease or session_of(pair):
            return record_of(pair)
        now, left = self._view.group_time(), kv.lifetime(self._gateway, pair.lease, deadline)[0]
        return record_of(pair)._replace(expires_at=now + left * NANOSECONDS)

    def _find(self, key: str, deadline: float) -> list[kv.Pair]:
        if not is_valid_key_text(key):
            return []
        return kv.pairs_of(self._gateway.call("kv/range", kv.one(self._layout.key(key)), deadline))

    def _scan(self, prefix: str, *, keys_only: bool) -> tuple[int, list[kv.Pair]]:
        if not is_valid_key_text(prefix):
            return self.revision, []
        with self._reading() as deadline:
            return kv.scan(self._gateway, {**kv.under(self._layout.key(prefix)), "keys_only": keys_only}, deadline)


class _PrefixMirror(KeyMirror):
    """A local copy of the keys that a recipe watches. Runs on the loop thread."""

    def __init__(
        self, engine: EtcdEngine, prefix: str, changed: Callable[[], None], ended: Callable[[CoordError], None]
    ) -> None:
        super().__init__(lambda: engine.defer(changed), ended)
        layout = engine.layout
        self._feed = engine.follow(
            kv.under(layout.key(prefix)),
            lambda pairs, revision: self.changed(_changes(layout, pairs), revision),
            self.end,
        )

    def close(self) -> None:
        self._feed.close()


def _changes(layout: Layout, pairs: list[kv.Pair]) -> list[KeyChange]:
    return [
        KeyChange(PUT, layout.name(pair.key), record_of(pair), pair.revision, False)
        if pair.version
        else KeyChange(DELETE, layout.name(pair.key), None, pair.revision, False)
        for pair in pairs
    ]


def _published(claim: LockClaim) -> bytes:
    if claim.function:
        return function_value(claim.function)
    return from_etcd(claim.value.encode(errors="replace")) if claim.value else b""


def _hold(name: str, found: ClaimKey) -> HoldRecord:
    claim, pair = found
    rest = claim.delay * NANOSECONDS, _published(claim), claim.since, pair.created
    return HoldRecord(name, claim.session, claim.request, claim.owner, claim.shared, claim.slot, found.token, *rest)


def _waiting(name: str, found: ClaimKey) -> Waiting:
    claim, pair = found
    rest = claim.delay * NANOSECONDS, _published(claim), claim.since, pair.created
    return Waiting(name, claim.session, claim.request, claim.owner, claim.shared, claim.priority, *rest)


def _leader_info(state: LockState) -> LeaderInfo | None:
    for found in state.holders.values():
        since = max(0.0, (time.time_ns() - found.claim.since) / NANOSECONDS)
        return LeaderInfo(shown(found.claim.owner), found.token, _published(found.claim), since)
    return None
