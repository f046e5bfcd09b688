"""Executes one session's lock commands in etcd. Runs on the writer thread.

Each client acquires a lock itself, with a transaction that fails if another client has acquired it since the last read.

An etcd key has only one lease. A hold whose TTL is shorter than the session's therefore gets a separate lease. In
either case, this process ends the hold when its TTL expires.
"""

import math
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

from coord._backends.etcd import kv
from coord._backends.etcd.gateway import Json
from coord._backends.etcd.layout import OTHER, new_lease, to_etcd
from coord._backends.etcd.lock_reads import read_for
from coord._backends.etcd.lock_state import DELAY, EXCLUSIVE, SHARED, TAKEN, WAITING, ClaimKey, LockClaim, LockState
from coord._backends.etcd.session import NO_DEADLINE, EtcdSession, SessionEnded
from coord._consensus.machine import fields, replies
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.commands import Command
from coord._consensus.machine.replies import Reply
from coord._consensus.names import is_shard_lock, parse_lock, shard_locks_prefix
from coord._consensus.wire.owner_names import shown
from coord._platform.clock import clock
from coord._records.leader_function import function_in
from coord.errors import IdentityError, QuotaExceeded, Unavailable

#: A blocking request joins the queue after losing this many races for a free lock.
_RACES_MAX = 3


class LockRequestState(NamedTuple):
    """The current state of one of this session's lock requests."""

    name: str
    claim: LockClaim
    #: 0 while the request is waiting.
    token: int
    #: The hold's TTL in seconds, and its expiry time on `clock`.
    ttl: float
    ends_at: float = math.inf
    #: For a waiting request, the revision that created its key, and the result of `_watched`.
    created: int = 0
    watched: Mapping[bytes, Sequence[kv.Pair]] = {}


class SessionLocks:
    def __init__(self, session: EtcdSession) -> None:
        self._session = session
        self._requests: dict[int, LockRequestState] = {}
        self._updates: dict[int, LockRequestState | None] = {}

    def take_updates(self) -> dict[int, LockRequestState | None]:
        """Return the requests that have changed since the last call. A request that has ended maps to None."""
        updates, self._updates = self._updates, {}
        return updates

    def acquire(self, command: Command) -> Reply:
        _, id, request, _, name, shared, permits, priority, wait, delay, reclaim, value, *hold_ttl = command
        session, ttl = self._session, hold_ttl[0] / NANOSECONDS if hold_ttl else math.inf
        seconds = -(-delay // NANOSECONDS)
        claim = LockClaim(session.owner, id, request, shared, permits, priority, seconds, since=time.time_ns())
        claim = _with_value(claim, value)
        # Most locks are free. Assuming so saves a read.
        state = LockState(session.layout.lock(name), 0, ())
        retries, races = session.gateway.retries(f"acquire {name!r}"), 0
        while state.permits in (0, permits):
            lifted = state.reclaimable(claim.owner) if reclaim else []
            slot = lifted[0].claim.slot if lifted else state.slot_for(claim)
            if slot >= 0 and (lifted or not wait or races < _RACES_MAX):
                if token := self._take(name, state, claim._replace(slot=slot), lifted, ttl):
                    return replies.GRANTED, token, slot
                races += 1
            elif not wait:
                return replies.DENIED, next((one.claim.owner for one in state.holders.values()), "")
            elif self._count_waiters(state) >= session.options.max_waiters:
                return replies.QUEUE_FULL, session.options.max_waiters
            elif self._enqueue(name, state, claim, ttl):
                return replies.WAITING_REPLY
            retries.failed()
            state = self._read_for(name, claim, 0)
        return replies.PERMITS_DIFFER, state.permits

    def serve(self, request: int) -> None:
        """Try to acquire the lock for a waiting request. If the request is still blocked, record the keys that block
        it. End the request if its key was deleted or its TTL has expired."""
        request_state = self._requests.get(request)
        if request_state is None:
            return
        name, claim = request_state.name, request_state.claim
        if request_state.token:
            if clock() >= request_state.ends_at or claim.id not in self._read(name, TAKEN).holders:
                self._lose(name, claim)
            return
        retries = self._session.gateway.retries(f"acquire {name!r}")
        while claim.id in (state := self._read_for(name, claim, request_state.created)).queue:
            if (slot := state.slot_for(claim)) < 0:
                self._record(request, request_state._replace(watched=self._watched(name, state, claim)))
                return
            if self._take(name, state, claim._replace(slot=slot), [state.queue[claim.id]], request_state.ttl):
                return
            retries.failed()
        self._lose(name, claim)

    def release(self, command: Command) -> Reply:
        name, request, _, successor = command[fields.ARGUMENTS :]
        if successor and request in self._requests:
            with suppress(QuotaExceeded, IdentityError, Unavailable):
                self._name_successor(name, successor)
        reply = self.cancel(command)
        return reply if reply[fields.OK_CHANGED] else replies.NOT_HELD_REPLY

    def cancel(self, command: Command) -> Reply:
        return self._delete(command[fields.NAME], command[fields.REQUEST])

    def close(self, command: Command) -> Reply:
        """End the session. Locks that are held with a TTL are released first, because they may use separate leases."""
        for request, request_state in list(self._requests.items()):
            if request_state.ends_at < math.inf:
                self._delete(request_state.name, request)
        self._session.close()
        return replies.OK, self._session.revision, 0

    def renew(self, command: Command) -> Reply:
        name, request, nanoseconds = command[fields.ARGUMENTS :]
        ttl = nanoseconds / NANOSECONDS
        id, retries = (self._session.id, request), self._session.gateway.retries(f"renew lock {name!r}")
        while (hold := self._read(name, TAKEN).holders.get(id)) and request in self._requests:
            if revision := self._session.commit([still_exists(hold)], self._puts(name, hold.claim, ttl)):
                self._record(request, LockRequestState(name, hold.claim, hold.token, ttl, clock() + ttl))
                return replies.OK, revision, 1
            retries.failed()
        return replies.NOT_HELD_REPLY

    def set_value(self, command: Command) -> Reply:
        def write(state: LockState, hold: ClaimKey) -> Reply | None:
            put = kv.put(hold.pair.key, _with_value(hold.claim, command[fields.LOCK_VALUE]).encode(), hold.pair.lease)
            revision = self._session.commit([still_exists(hold)], [put])
            return (replies.OK, revision, 1) if revision else None

        return self._while_held(command, write)

    def downgrade(self, command: Command) -> Reply:
        def write(state: LockState, hold: ClaimKey) -> Reply | None:
            if hold.claim.shared or hold.claim.permits != 1:
                return replies.NOT_HELD_REPLY
            left = max(0.0, self._requests[hold.claim.request].ends_at - clock())
            token = self._take(command[fields.NAME], state, hold.claim._replace(shared=True), [hold], left)
            return (replies.GRANTED, token, 0) if token else None

        return self._while_held(command, write)

    def _delete(self, name: str, request: int) -> Reply:
        """Delete the keys of a lock request.

        This is idempotent, because the keys are never recreated. It works even if etcd's storage is full.
        """
        session = self._session
        prefix, claim = session.layout.lock(name), LockClaim(session=session.id, request=request)
        deletes = [kv.delete(kv.one(claim.key(prefix, kind))) for kind in (DELAY, WAITING, EXCLUSIVE, SHARED)]
        session.claim()
        answer = session.gateway.call("kv/txn", kv.txn((), deletes), NO_DEADLINE)
        self._record(request, None)
        found = sum(int(one["response_delete_range"].get("deleted", 0)) for one in answer["responses"][1:])
        return replies.OK, kv.revision_of(answer), found

    def _while_held(self, command: Command, write: Callable[[LockState, ClaimKey], Reply | None]) -> Reply:
        name, request, token, *_ = command[fields.ARGUMENTS :]
        retries = self._session.gateway.retries(f"update the held lock {name!r}")
        while True:
            state = self._read(name, TAKEN)
            hold = state.holders.get((self._session.id, request))
            if hold is None or hold.token != token or request not in self._requests:
                return replies.NOT_HELD_REPLY
            if (reply := write(state, hold)) is not None:
                return reply
            retries.failed()

    def _count_waiters(self, state: LockState) -> int:
        request = {**kv.under(state.prefix + WAITING), "count_only": True}
        return int(self._session.gateway.call("kv/range", request, NO_DEADLINE).get("count", 0))

    def _enqueue(self, name: str, state: LockState, claim: LockClaim, ttl: float) -> bool:
        key, value = claim.key(state.prefix, WAITING), claim.encode()
        if created := self._session.commit((), [kv.put(key, value, claim.session)]):
            # Keys that block the request in an older state still do, or their watches report that they have changed.
            watched = self._watched(
                name, state.with_key(kv.Pair(key, value, created, created, 1, claim.session)), claim
            )
            self._record(claim.request, LockRequestState(name, claim, 0, ttl, created=created, watched=watched))
        return bool(created)

    def _watched(self, name: str, state: LockState, claim: LockClaim) -> Mapping[bytes, Sequence[kv.Pair]]:
        """Return the keys that the waiter must watch, grouped by prefix.

        Each watched prefix needs its own connection, and a worker may wait for a thousand items of a shard set. All
        items of a shard set therefore share one prefix.
        """
        watched = state.watched(claim)
        if not (watched and is_shard_lock(name)):
            return watched
        prefix = shard_locks_prefix(parse_lock(name).name)
        return {self._session.layout.lock(prefix)[:-1]: [pair for pairs in watched.values() for pair in pairs]}

    def _take(self, name: str, state: LockState, claim: LockClaim, replaced: Sequence[ClaimKey], ttl: float) -> int:
        """Acquire the lock for `claim`, and delete the keys in `replaced`. Return the fencing token, or 0 if `state` is
        stale."""
        session, prefix = self._session, state.prefix
        joined = [one for one in state.holders.values() if one.claim.shared][:1]
        claim = claim._replace(epoch=session.epoch.number, joined=joined[0].token if joined else 0)
        claim = claim._replace(since=time.time_ns())
        # While the joined hold exists, only shared holds can be added, so these need not conflict with each other.
        # Only a newcomer must yield to requests that were queued after its read.
        unchanged = ([] if replaced else [WAITING]) if joined else [TAKEN if replaced else b""]
        compares = [
            *(kv.compare(kv.under(prefix + part), "MOD", state.revision + 1, "LESS") for part in unchanged),
            kv.compare(kv.one(session.layout.epoch), "MOD", session.epoch.revision),
            # If the joined hold had ended, an exclusive hold with a higher token could have existed in the meantime.
            *map(still_exists, (*replaced, *joined)),
        ]
        writes = [kv.delete(kv.one(one.pair.key)) for one in replaced]
        writes += self._puts(name, claim, ttl)
        revision = session.commit(compares, writes)
        if not revision:
            return 0
        self._record(claim.request, LockRequestState(name, claim, claim.token(revision), ttl, clock() + ttl))
        return claim.token(revision)

    def _puts(self, name: str, claim: LockClaim, ttl: float) -> list[Json]:
        """Return the put operations that record `claim` as a holder of the lock."""
        session, prefix = self._session, self._session.layout.lock(name)
        is_short = ttl < session.options.session_ttl
        puts = [kv.put(claim.held_key(prefix), claim.encode(), self._lease(ttl) if is_short else session.id)]
        if claim.delay:
            lease = self._lease(ttl + claim.delay) if is_short else session.delay_lease(claim.delay)
            puts.append(kv.put(claim.key(prefix, DELAY), claim.encode(), lease))
        return puts

    def _lease(self, seconds: float) -> int:
        return kv.grant(self._session.gateway, new_lease(OTHER), math.ceil(seconds), NO_DEADLINE)

    def _name_successor(self, name: str, owner: str) -> None:
        retries = self._session.gateway.retries(f"name a successor for {name!r}")
        while True:
            state = self._read(name, WAITING)
            first = next((one for one in state.queue.values() if shown(one.claim.owner) == shown(owner)), None)
            if first is None:
                return
            put = kv.put(first.pair.key, first.claim._replace(named=state.revision).encode(), first.pair.lease)
            if self._session.commit([still_exists(first)], [put]):
                return
            retries.failed()

    def _lose(self, name: str, claim: LockClaim) -> None:
        """Clean up after a request that has lost its lock without releasing it.

        The lock-delay key is attached to a new lease, so that the delay starts now. Its current lease might never
        expire, because it may be renewed indefinitely.
        """
        retries = self._session.gateway.retries(f"clean up the lost lock {name!r}")
        while claim.id in (state := self._read(name, TAKEN)).holders or claim.id in state.delays:
            writes = [kv.delete(kv.one(claim.held_key(state.prefix)))]
            if claim.delay:
                writes.append(kv.put(claim.key(state.prefix, DELAY), claim.encode(), self._lease(claim.delay)))
            if self._session.commit((), writes):
                break
            retries.failed()
        self._record(claim.request, None)

    def _read(self, name: str, part: bytes) -> LockState:
        prefix = self._session.layout.lock(name)
        revision, (pairs,) = self._read_spans([kv.under(prefix + part)])
        return LockState(prefix, revision, pairs)

    def _read_for(self, name: str, claim: LockClaim, created: int) -> LockState:
        """Read the part of the lock's state that determines whether `claim` can acquire the lock.

        The result includes this session's previous waiting request, because `LockState.watched` prefers to watch the
        key of that request.
        """
        prefix = self._session.layout.lock(name)
        earlier = (
            one.claim.key(prefix, WAITING)
            for one in reversed(self._requests.values())
            if one.name == name
            and not one.token
            and one.claim.request < claim.request
            and one.claim.priority >= claim.priority
        )
        return read_for(self._read_spans, prefix, claim, created, list(islice(earlier, 1)))

    def _read_spans(self, spans: Sequence[Json]) -> tuple[int, list[list[kv.Pair]]]:
        session, layout = self._session, self._session.layout
        revision, (epoch, own, *found) = session.read(kv.one(layout.epoch), kv.one(layout.session(session.id)), *spans)
        if not own or session.over:
            raise SessionEnded
        if not epoch or epoch[0].revision != session.epoch.revision:
            session.read_epoch()
        return revision, found

    def _record(self, request: int, request_state: LockRequestState | None) -> None:
        self._updates[request] = request_state
        if request_state is None:
            self._requests.pop(request, None)
        else:
            self._requests[request] = request_state


def still_exists(found: ClaimKey) -> Json:
    return kv.compare(kv.one(found.pair.key), "CREATE", found.pair.created)


def _with_value(claim: LockClaim, value: bytes) -> LockClaim:
    function = function_in(value)
    return claim._replace(value=to_etcd(value).decode() if value and not function else "", function=function)
